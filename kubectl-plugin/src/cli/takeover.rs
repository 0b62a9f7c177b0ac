//! `heddle check-takeover`, which is also available in the kubectl plugin.

use std::path::PathBuf;

use base::Severity;
use clap::Args;
use cli_common::output::{Failure, Format, Result, exit_code, label, wrapped};
use k8s_access::Login;
use services::Settings;

use crate::cluster::Api;
use crate::takeover::{self, KubeProxy, Report};

/// The options of `check-takeover`.
#[derive(Debug, Args)]
pub struct CheckTakeover {
    /// KubeProxyConfiguration file [default: the one that the kube-system/kube-proxy DaemonSet
    /// uses]
    #[arg(long, value_name = "FILE")]
    proxy_config: Option<PathBuf>,
    #[command(flatten)]
    format: Format,
}

impl CheckTakeover {
    /// Runs the check for `heddle check-takeover`. `config` is this host's configuration, if it has
    /// one.
    pub async fn run(&self, config: Option<Settings>, kubeconfig: Option<PathBuf>) -> Result {
        let login = Login {
            kubeconfig,
            ..Login::default()
        };
        let api = Api::new(login.client().await.map_err(Failure::configuration)?);
        self.check(&api, None, config).await
    }

    /// Runs the check and prints its report. If `config` is `None`, the settings are read from the
    /// ConfigMap in `namespace`. The exit code is 0 if none of the differences is an error.
    pub(super) async fn check(
        &self,
        api: &Api,
        namespace: Option<&str>,
        config: Option<Settings>,
    ) -> Result {
        let proxy = self.read_proxy_config()?;
        let report = takeover::check(api, namespace, config, proxy).await;
        self.format.print(&report, text)?;
        if !report.unknown.is_empty() {
            return Err(Failure::unavailable("the check is incomplete"));
        }
        let is_acceptable = report
            .differences
            .iter()
            .all(|difference| difference.severity != Severity::Error);
        Ok(exit_code(is_acceptable))
    }

    /// Reads the `--proxy-config` file, if one was given.
    fn read_proxy_config(&self) -> Result<Option<KubeProxy>> {
        let Some(path) = &self.proxy_config else {
            return Ok(None);
        };
        let text = k8s_access::documents::load(path).map_err(|error| {
            Failure::invalid_input(format!("--proxy-config {}: {error}", path.display()))
        })?;
        KubeProxy::parse(&text)
            .map(Some)
            .map_err(Failure::invalid_input)
    }
}

/// Formats the report for a terminal `columns` wide: each difference with its remedy, followed by
/// whatever could not be checked.
fn text(report: &Report, columns: usize) -> String {
    const LABEL_WIDTH: usize = 9;
    let line = |head: &str, text: &str| wrapped(columns, &format!("{head:LABEL_WIDTH$}"), text);
    let mut lines = Vec::new();
    for difference in &report.differences {
        lines.push(line(
            label(difference.severity),
            &format!("{}: {}", difference.subject, difference.effect),
        ));
        lines.push(line("", &format!("remedy: {}", difference.remedy)));
    }
    lines.extend(
        report
            .unknown
            .iter()
            .map(|problem| line("unknown", problem)),
    );
    if lines.is_empty() {
        lines.push("no setting of kube-proxy and no Service needs a change".into());
    }
    lines.join("\n")
}
