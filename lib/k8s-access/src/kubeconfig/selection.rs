//! Follows the current context of a kubeconfig to its cluster and its user.

use std::path::Path;

use base::Problem;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use super::format::{Cluster, Context, Kubeconfig, User};
use super::{SUBJECT, data_or_file};
use crate::config::Config;
use crate::trust::Trust;

/// The name of the cluster extension that is passed to credential plugins.
const PLUGIN_EXTENSION: &str = "client.authentication.k8s.io/exec";

impl Kubeconfig {
    /// Whether the current context leads to a server.
    pub fn has_server(&self) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.server.is_some())
    }

    /// The files that the current context names: certificates, the key and the token.
    pub fn named_files(&self) -> impl Iterator<Item = &Path> {
        let authorities = self.cluster().map(|cluster| &cluster.certificate_authority);
        let credentials = self
            .user()
            .into_iter()
            .flat_map(|user| [&user.client_certificate, &user.client_key, &user.token_file]);
        let files = authorities.into_iter().chain(credentials);
        files.flatten().map(Path::new)
    }

    pub(crate) fn has_current_context(&self) -> bool {
        self.context().is_some()
    }

    /// The settings of the current context. Reads the certificate authorities, but not the user's
    /// credential files.
    ///
    /// # Errors
    /// If the current context or its server is missing, or if the certificate authorities cannot be
    /// read.
    pub fn select(&self) -> Result<Config, Problem> {
        let context = self.context().ok_or_else(|| {
            self.missing_context()
                .with_remedy("select one with `kubectl config use-context`")
        })?;
        let incomplete = |what: &str| {
            let name = context.cluster.as_deref().unwrap_or_default();
            Problem::new(SUBJECT, format!("{what} {name:?}"))
                .with_remedy("add it with `kubectl config set-cluster`")
        };
        let cluster = self
            .cluster()
            .ok_or_else(|| incomplete("there is no cluster"))?;
        let mut server = cluster
            .server
            .clone()
            .ok_or_else(|| incomplete("there is no server in the cluster"))?;
        let mut user = self.user().cloned().unwrap_or_default();
        if !server.contains("://") {
            server.insert_str(0, "http://");
            // kubectl sends no credentials to such a server.
            user = User::default();
        }
        let authorities = data_or_file(
            "certificate-authority",
            cluster.certificate_authority_data.as_deref(),
            cluster.certificate_authority.as_deref(),
        )?;
        if let Some(plugin) = &mut user.exec
            && plugin.provide_cluster_info == Some(true)
        {
            plugin.cluster = Some(describe(cluster, authorities.as_deref()));
        }
        let url = server.parse().map_err(|error| {
            Problem::new(SUBJECT, format!("the server is not a URL ({error})"))
                .with_remedy("use https://HOST:PORT")
        })?;
        let defaults = Config::new(url);
        let namespace = context.namespace.clone().filter(|name| !name.is_empty());
        Ok(Config {
            namespace: namespace.unwrap_or(defaults.namespace),
            trust: trust(cluster, authorities),
            tls_server_name: cluster.tls_server_name.clone(),
            proxy_url: cluster.proxy_url.clone(),
            disable_compression: cluster.disable_compression == Some(true),
            user,
            ..defaults
        })
    }

    /// The error for a current context that is unset or doesn't exist. The caller adds the remedy,
    /// which depends on the binary.
    pub(crate) fn missing_context(&self) -> Problem {
        match self.current_context.as_deref() {
            None | Some("") => Problem::new(SUBJECT, "there is no current context"),
            Some(name) => Problem::new(SUBJECT, format!("there is no context {name:?}")),
        }
    }

    fn context(&self) -> Option<&Context> {
        let name = self.current_context.as_ref()?;
        let mut contexts = self.contexts.iter();
        let named = contexts.find(|named| named.name.as_ref() == Some(name))?;
        named.context.as_ref()
    }

    fn cluster(&self) -> Option<&Cluster> {
        // As in client-go, a context without a cluster selects the cluster with the empty name.
        let name = self.context()?.cluster.as_deref().unwrap_or_default();
        let named = self.clusters.iter().find(|named| named.name == name)?;
        named.cluster.as_ref()
    }

    fn user(&self) -> Option<&User> {
        let name = self.context()?.user.as_ref()?;
        let named = self.users.iter().find(|named| named.name == *name)?;
        named.user.as_deref()
    }
}

/// Decides how to verify the server's certificate. `authorities` is the content of
/// `certificate-authority-data` or, failing that, the `certificate-authority` file.
fn trust(cluster: &Cluster, authorities: Option<Vec<u8>>) -> Trust {
    if cluster.insecure_skip_tls_verify == Some(true) {
        return Trust::Anyone;
    }
    // A regular file is read again for each handshake, so that it can be rotated. A pipe can be
    // read only once.
    if cluster.certificate_authority_data.is_none()
        && let Some(file) = &cluster.certificate_authority
        && Path::new(file).is_file()
    {
        return Trust::File(file.into());
    }
    authorities.map_or(Trust::System, Trust::Authorities)
}

/// The cluster as a credential plugin receives it: the type `Cluster` of
/// `client.authentication.k8s.io`.
fn describe(cluster: &Cluster, authorities: Option<&[u8]>) -> Value {
    let mut extensions = cluster.extensions.iter().flatten();
    let extension = extensions.find(|named| named.name == PLUGIN_EXTENSION);
    let mut description = json!({
        "server": cluster.server,
        "insecure-skip-tls-verify": cluster.insecure_skip_tls_verify,
        "certificate-authority-data": authorities.map(|pem| STANDARD.encode(pem)),
        "proxy-url": cluster.proxy_url,
        "tls-server-name": cluster.tls_server_name,
        "config": extension.map(|named| &named.extension),
    });
    if let Value::Object(fields) = &mut description {
        fields.retain(|_, value| !value.is_null());
    }
    description
}
