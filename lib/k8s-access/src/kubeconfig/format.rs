//! The fields of a kubeconfig that select a server and a user. Other fields are ignored.

use std::collections::BTreeMap;

use secrecy::SecretString;
use serde::Deserialize;
use serde_json::Value;

/// One kubeconfig file, or several merged together. If entries share a name, the first wins.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct Kubeconfig {
    pub(super) clusters: Vec<NamedCluster>,
    pub(super) users: Vec<NamedUser>,
    pub(super) contexts: Vec<NamedContext>,
    pub(crate) current_context: Option<String>,
}

#[derive(Debug, Deserialize)]
pub(super) struct NamedCluster {
    pub name: String,
    pub cluster: Option<Cluster>,
}

#[derive(Debug, Deserialize)]
pub(super) struct NamedUser {
    pub name: String,
    /// Boxed, so that an entry without a user takes little memory.
    pub user: Option<Box<User>>,
}

#[derive(Debug, Deserialize)]
pub(super) struct NamedContext {
    pub name: Option<String>,
    pub context: Option<Context>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Context {
    pub cluster: Option<String>,
    pub user: Option<String>,
    pub namespace: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) struct Cluster {
    pub server: Option<String>,
    pub insecure_skip_tls_verify: Option<bool>,
    pub certificate_authority: Option<String>,
    pub certificate_authority_data: Option<String>,
    pub proxy_url: Option<String>,
    pub disable_compression: Option<bool>,
    pub tls_server_name: Option<String>,
    pub extensions: Option<Vec<Extension>>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Extension {
    pub name: String,
    pub extension: Option<Value>,
}

/// The credentials of a user, and the user that it impersonates.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub struct User {
    pub(crate) username: Option<String>,
    pub(crate) password: Option<SecretString>,
    pub(crate) token: Option<SecretString>,
    #[serde(rename = "tokenFile")]
    pub token_file: Option<String>,
    pub(crate) client_certificate: Option<String>,
    pub(crate) client_certificate_data: Option<String>,
    pub(crate) client_key: Option<String>,
    pub(crate) client_key_data: Option<SecretString>,
    #[serde(rename = "as")]
    pub(crate) impersonate: Option<String>,
    #[serde(rename = "as-uid")]
    pub(crate) impersonate_uid: Option<String>,
    #[serde(rename = "as-groups")]
    pub(crate) impersonate_groups: Option<Vec<String>>,
    #[serde(rename = "as-user-extra")]
    pub(crate) impersonate_extra: Option<BTreeMap<String, Vec<String>>>,
    pub(crate) auth_provider: Option<AuthProvider>,
    pub(crate) exec: Option<CredentialPlugin>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct AuthProvider {
    pub name: String,
    #[serde(default)]
    pub config: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct CredentialPlugin {
    pub api_version: Option<String>,
    pub command: Option<String>,
    pub args: Option<Vec<String>>,
    pub env: Option<Vec<Variable>>,
    pub install_hint: Option<String>,
    pub interactive_mode: Option<InteractiveMode>,
    pub provide_cluster_info: Option<bool>,
    /// The field `spec.cluster` of the request to the plugin. It is not part of the file.
    #[serde(skip)]
    pub cluster: Option<Value>,
}

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct Variable {
    pub name: Option<String>,
    pub value: Option<String>,
}

#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq)]
pub(crate) enum InteractiveMode {
    Never,
    IfAvailable,
    Always,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::documents;

    #[test]
    fn null_lists_unquoted_numbers_and_quoted_booleans_are_read_together() {
        let text = "contexts: null\n\
                    users:\n\
                    clusters:\n\
                    - name: 2027\n  cluster: {insecure-skip-tls-verify: \"true\"}\n";
        let files: Vec<Kubeconfig> = documents::parse_yaml(text).unwrap();
        let named = &files[0].clusters[0];
        assert_eq!(named.name, "2027");
        assert_eq!(
            named.cluster.as_ref().unwrap().insecure_skip_tls_verify,
            Some(true)
        );
        assert!(files[0].contexts.is_empty() && files[0].users.is_empty());
    }

    #[test]
    fn strings_keep_their_spelling_and_extensions_their_types() {
        let text = "users: [{name: a, name: 1.10, user: {as: 0123, as-groups: [no]}}]\n\
                    clusters: [{name: a, cluster: {extensions: [{name: a, extension: {a: 1, b: null}}]}}]";
        let files: Vec<Kubeconfig> = documents::parse_yaml(text).unwrap();
        let named = &files[0].users[0];
        let user = named.user.as_ref().unwrap();
        assert_eq!(named.name, "1.10");
        assert_eq!(user.impersonate.as_deref(), Some("0123"));
        assert_eq!(user.impersonate_groups, Some(vec!["no".to_owned()]));
        let cluster = files[0].clusters[0].cluster.as_ref().unwrap();
        let extension = &cluster.extensions.as_ref().unwrap()[0].extension;
        assert_eq!(*extension, Some(serde_json::json!({"a": 1, "b": null})));
    }

    #[test]
    fn wrong_type_is_reported_with_line_and_key_but_without_the_value() {
        for (user, expected) in [
            ("SECRET", r#""user" must be a mapping"#),
            ("{token: [SECRET]}", r#""token" must be a string"#),
            ("{exec: {args: SECRET}}", r#""args" must be a list"#),
            (
                "{exec: {provideClusterInfo: SECRET}}",
                r#""provideClusterInfo" must be true or false"#,
            ),
            (
                "{exec: {interactiveMode: SECRET}}",
                r#""interactiveMode" must be one of Never, IfAvailable, Always"#,
            ),
            (
                "{auth-provider: {config: {a: SECRET}}}",
                r#""auth-provider" has an entry without "name""#,
            ),
        ] {
            let text = format!("users:\n- name: a\n  user: {user}\n");
            let error = documents::parse_yaml::<Kubeconfig>(&text).unwrap_err();
            assert_eq!(error.to_string(), format!("line 3: {expected}"));
        }
    }
}
