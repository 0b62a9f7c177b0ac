//! Runs a credential plugin: the program in `exec` of a kubeconfig. Its arguments, environment and
//! output can be secret, so no message contains them.

use std::io::{self, IsTerminal};
use std::process::{Command, Stdio};

use base::Problem;
use jiff::Timestamp;
use serde::Deserialize;
use serde_json::json;

use crate::documents;
use crate::kubeconfig::{CredentialPlugin, InteractiveMode};
use crate::subprocess::{self, Error, Supervision};

#[derive(Deserialize)]
struct ExecCredential {
    status: Issued,
}

/// The credentials from one run of a plugin or an `auth-provider`: the `status` of an
/// `ExecCredential`.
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

pub async fn run(plugin: &CredentialPlugin, supervision: Supervision) -> Result<Issued, Problem> {
    let program = plugin.command.as_deref().unwrap_or_default();
    let subject = format!("the credential plugin {program:?}");
    let output = subprocess::output(command(program, plugin, supervision), supervision).await;
    let output = output.map_err(|error| {
        let remedy = match error {
            Error::Io(_) => plugin.install_hint.as_deref().unwrap_or("install it"),
            Error::Failed(_) => "log in again",
            Error::TimedOut => "run it in a terminal to see what it waits for",
        };
        Problem::new(&subject, error).with_remedy(remedy.trim())
    })?;
    // The parser's error is not passed on, because it can quote the secret output.
    let invalid = || {
        Problem::new(
            &subject,
            "its output is not an ExecCredential with a status",
        )
    };
    let documents = documents::parse(&output).map_err(|_| invalid())?;
    let first = documents.first().ok_or_else(invalid)?;
    let credential = ExecCredential::deserialize(first).map_err(|_| invalid())?;
    Ok(credential.status)
}

/// Builds the plugin's command line and environment. The plugin inherits stdin only if a person is
/// there to answer its prompts.
fn command(program: &str, plugin: &CredentialPlugin, supervision: Supervision) -> Command {
    let is_interactive = supervision == Supervision::Person
        && plugin.interactive_mode != Some(InteractiveMode::Never)
        && io::stdin().is_terminal();
    let request = json!({
        "apiVersion": plugin.api_version,
        "kind": "ExecCredential",
        "spec": {"interactive": is_interactive, "cluster": plugin.cluster},
    });
    #[allow(clippy::disallowed_methods, reason = "the kubeconfig asks for it")]
    let mut command = Command::new(program);
    command.args(plugin.args.iter().flatten());
    for variable in plugin.env.iter().flatten() {
        if let Some(name) = &variable.name {
            command.env(name, variable.value.as_deref().unwrap_or_default());
        }
    }
    command.env("KUBERNETES_EXEC_INFO", request.to_string());
    if !is_interactive {
        command.stdin(Stdio::null());
    }
    command
}
