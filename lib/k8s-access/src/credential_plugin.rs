//! Runs the program in `exec` of a kubeconfig. Its arguments, environment and output can be secret, so no message contains them.

use std::io::{self, IsTerminal};
use std::process::{Command, Stdio};

use base::Problem;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use crate::documents;
use crate::kubeconfig::{CredentialPlugin, InteractiveMode};

#[derive(Deserialize)]
struct ExecCredential {
    status: Issued,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Issued {
    pub token: Option<String>,
    pub client_certificate_data: Option<String>,
    pub client_key_data: Option<String>,
    pub expiration_timestamp: Option<Timestamp>,
}

impl Issued {
    /// A token without a certificate.
    pub fn token(token: &str, expiry: Option<Timestamp>) -> Self {
        Self {
            token: Some(token.to_owned()),
            client_certificate_data: None,
            client_key_data: None,
            expiration_timestamp: expiry,
        }
    }
}

pub fn run(plugin: &CredentialPlugin) -> Result<Issued, Problem> {
    let program = plugin.command.as_deref().unwrap_or_default();
    let failed = |cause: String| Problem::new(format!("the credential plugin {program:?}"), cause);
    let is_interactive =
        plugin.interactive_mode != Some(InteractiveMode::Never) && io::stdin().is_terminal();
    let request = json!({"apiVersion": plugin.api_version, "kind": "ExecCredential", "spec": {"interactive": is_interactive, "cluster": plugin.cluster}});
    #[allow(clippy::disallowed_methods, reason = "the kubeconfig asks for it")]
    let output = Command::new(program)
        .args(plugin.args.iter().flatten())
        .envs(plugin.env.iter().flatten().filter_map(|variable| {
            Some((
                variable.name.as_ref()?,
                variable.value.as_deref().unwrap_or_default(),
            ))
        }))
        .env("KUBERNETES_EXEC_INFO", request.to_string())
        .stdin(if is_interactive {
            Stdio::inherit()
        } else {
            Stdio::null()
        })
        .stderr(Stdio::inherit())
        .output()
        .map_err(|error| {
            failed(format!("cannot run it: {error}")).with_remedy(
                plugin
                    .install_hint
                    .as_deref()
                    .unwrap_or("install it")
                    .trim(),
            )
        })?;
    if !output.status.success() {
        return Err(
            failed(format!("it has failed ({})", output.status)).with_remedy("log in again")
        );
    }
    let credential = documents::parse::<ExecCredential>(&output.stdout)
        .ok()
        .and_then(|all| all.into_iter().next());
    credential
        .map(|credential| credential.status)
        .ok_or_else(|| failed("its output is no ExecCredential with a status".into()))
}
