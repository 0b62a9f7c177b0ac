//! Gets a token from an `auth-provider`, the predecessor of credential plugins. Its settings can be
//! secret, so they never appear in messages.

use std::process::{Command, Stdio};

use base::Problem;
use jiff::{SignedDuration, Timestamp};
use serde_json::Value;

use crate::credential_plugin::Issued;
use crate::kubeconfig::AuthProvider;
use crate::subprocess::{self, Supervision};

/// A stored `gcp` token is not used if it expires within this time.
const MARGIN: SignedDuration = SignedDuration::from_secs(60);

/// Returns the token that kubectl stored in the kubeconfig. For the `gcp` provider, falls back to
/// running the provider's command.
pub async fn issue(provider: &AuthProvider, supervision: Supervision) -> Result<Issued, Problem> {
    let issued = match provider.config.get("id-token") {
        Some(token) => Some(Issued::token(token, None)),
        None if provider.name == "gcp" => match stored(provider) {
            Some(token) => Some(token),
            None => run_command(provider, supervision).await,
        },
        None => None,
    };
    issued.ok_or_else(|| {
        Problem::new("auth-provider", "it supplies no token")
            .with_remedy("run any command of kubectl first, or use a credential plugin")
    })
}

/// The `gcp` token stored in the kubeconfig. `None` if it expires soon, or if its expiry
/// is missing or invalid: the command then issues a new one.
fn stored(provider: &AuthProvider) -> Option<Issued> {
    let token = provider.config.get("access-token")?;
    let expiry: Timestamp = provider.config.get("expiry")?.parse().ok()?;
    let is_valid = expiry.duration_since(Timestamp::now()) > MARGIN;
    is_valid.then(|| Issued::token(token, Some(expiry)))
}

/// Runs the command of the provider `gcp`. `None` if it is not configured, fails, or prints no
/// token; [`issue`] reports that.
async fn run_command(provider: &AuthProvider, supervision: Supervision) -> Option<Issued> {
    let setting = |key: &str| provider.config.get(key).map(String::as_str);
    let words = |key: &str| setting(key).unwrap_or_default().split_whitespace();
    let token_key = setting("token-key")?;
    #[allow(clippy::disallowed_methods, reason = "the kubeconfig asks for it")]
    let mut command = Command::new(setting("cmd-path")?);
    for variable in words("cmd-drop-env") {
        command.env_remove(variable);
    }
    command.args(words("cmd-args"));
    command.stdin(Stdio::null()).stderr(Stdio::null());
    match subprocess::output(command, supervision).await {
        Ok(output) => parse_output(&output, token_key, setting("expiry-key")),
        Err(error) => {
            tracing::debug!(%error, "the command of the auth-provider supplies no token");
            None
        }
    }
}

/// Extracts the token from the command's JSON output; the keys are JSONPaths. Parse errors are
/// discarded because they can quote the secret output.
fn parse_output(output: &[u8], token_key: &str, expiry_key: Option<&str>) -> Option<Issued> {
    let document: Value = serde_json::from_slice(output).ok()?;
    let expiry = match expiry_key {
        Some(key) => Some(text_at(&document, key)?.parse().ok()?),
        None => None,
    };
    Some(Issued::token(text_at(&document, token_key)?, expiry))
}

/// The string at a JSONPath of keys and indexes, such as `{.credential.access_token}`.
fn text_at<'a>(document: &'a Value, path: &str) -> Option<&'a str> {
    let path = path.trim_matches(['"', '{', '}']).trim_start_matches('$');
    let steps = path.split(['.', '[', ']', '\'']);
    // `.credential.tokens[0]` becomes the JSON pointer `/credential/tokens/0`.
    let pointer: String = steps
        .filter(|step| !step.is_empty())
        .flat_map(|step| ["/", step])
        .collect();
    document.pointer(&pointer)?.as_str()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    async fn token_of(name: &str, config: Value) -> Option<String> {
        let provider = serde_json::from_value(json!({"name": name, "config": config})).unwrap();
        issue(&provider, Supervision::Timer).await.ok()?.token
    }

    #[tokio::test]
    async fn stored_token_is_used_until_it_expires() {
        let gcp = |expiry: &str| {
            json!({
                "access-token": "stored", "expiry": expiry, "cmd-path": "echo",
                "cmd-args": r#"{"credential": {"tokens": ["new"]}}"#, "token-key": "{.credential.tokens[0]}",
            })
        };
        let token = token_of("gcp", gcp("2999-01-01T00:00:00Z")).await;
        assert_eq!(token.unwrap(), "stored");
        let token = token_of("gcp", gcp("2000-01-01T00:00:00Z")).await;
        assert_eq!(token.unwrap(), "new");
        assert_eq!(token_of("azure", gcp("2999-01-01T00:00:00Z")).await, None);
        assert_eq!(
            token_of("oidc", json!({"id-token": "id"})).await.unwrap(),
            "id"
        );
    }
}
