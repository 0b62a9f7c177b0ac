//! A kubeconfig, with the liberties of client-go (`tools/clientcmd`).

use std::path::{Path, is_separator};

use base::{Problem, error_chain};
use kube::config::{
    AuthInfo, Cluster, Context, KubeConfigOptions, Kubeconfig, NamedAuthInfo, NamedCluster,
    NamedContext,
};
use secrecy::ExposeSecret;
use serde::Deserialize;
use serde_json::Value;

use crate::documents::{self, Error};

/// The crate `kube` would reject the whole file for an unused context without a cluster.
#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Document {
    clusters: Option<Vec<NamedCluster>>,
    users: Option<Vec<NamedAuthInfo>>,
    contexts: Option<Vec<NamedChoice>>,
    current_context: Option<String>,
}

#[derive(Deserialize)]
struct NamedChoice {
    name: Option<String>,
    context: Option<Choice>,
}

#[derive(Deserialize)]
struct Choice {
    cluster: Option<String>,
    user: Option<String>,
    namespace: Option<String>,
}

impl From<Document> for Kubeconfig {
    fn from(document: Document) -> Self {
        let contexts =
            document
                .contexts
                .into_iter()
                .flatten()
                .map(|NamedChoice { name, context }| NamedContext {
                    name: name.unwrap_or_default(),
                    context: context.map(|choice| Context {
                        cluster: choice.cluster.unwrap_or_default(),
                        user: choice.user,
                        namespace: choice.namespace.filter(|name| !name.is_empty()),
                        ..Context::default()
                    }),
                    ..NamedContext::default()
                });
        Self {
            clusters: document.clusters.unwrap_or_default(),
            auth_infos: document.users.unwrap_or_default(),
            contexts: contexts.collect(),
            current_context: document.current_context.filter(|name| !name.is_empty()),
            ..Self::default()
        }
    }
}

/// Reads a file. An empty text counts as absent, and paths are relative to the file.
pub fn read(path: &Path) -> Result<Kubeconfig, Problem> {
    let parts = documents::load(path)
        .and_then(|bytes| {
            documents::parse::<Document>(&bytes).or_else(|error| as_json(&bytes).ok_or(error))
        })
        .map_err(|error| match error {
            Error::Syntax(line, _) => Problem::new(
                path.display(),
                format!("line {line} is not valid in a kubeconfig"),
            )
            .with_remedy("`kubectl config view` names the mistake"),
            error => Problem::new(path.display(), error),
        })?;
    let (mut file, directory) = (
        merge(parts.into_iter().map(Into::into).collect())?,
        path.parent().unwrap_or(path),
    );
    for cluster in file
        .clusters
        .iter_mut()
        .filter_map(|named| named.cluster.as_mut())
    {
        locate(&mut cluster.certificate_authority, directory);
        for text in [
            &mut cluster.certificate_authority_data,
            &mut cluster.tls_server_name,
            &mut cluster.server,
        ] {
            *text = text.as_deref().and_then(without_spaces);
        }
    }
    for user in file
        .auth_infos
        .iter_mut()
        .filter_map(|named| named.auth_info.as_mut())
    {
        normalise_user(user, directory);
    }
    Ok(file)
}

/// kubectl converts the file to JSON first, which leaves one of equal keys, and reads `null` as absent.
fn as_json(bytes: &[u8]) -> Option<Vec<Document>> {
    fn remove_nulls(value: &mut Value) {
        match value {
            Value::Object(fields) => {
                fields.retain(|key, value| !value.is_null() || key == "extension");
                fields.values_mut().for_each(remove_nulls);
            }
            Value::Array(items) => items.iter_mut().for_each(remove_nulls),
            _ => {}
        }
    }
    let mut parts = Value::Array(documents::parse(bytes).ok()?);
    remove_nulls(&mut parts);
    serde_json::from_value(parts).ok()
}

/// The first value of each name counts.
pub(crate) fn merge(files: Vec<Kubeconfig>) -> Result<Kubeconfig, Problem> {
    files
        .into_iter()
        .try_fold(Kubeconfig::default(), Kubeconfig::merge)
        .map_err(|error| invalid(&error))
}

fn normalise_user(user: &mut AuthInfo, directory: &Path) {
    let program = user
        .exec
        .as_mut()
        .map(|plugin| &mut plugin.command)
        .filter(|program| {
            program
                .as_ref()
                .is_some_and(|name| name.contains(is_separator))
        });
    for file in [
        &mut user.client_certificate,
        &mut user.client_key,
        &mut user.token_file,
    ]
    .into_iter()
    .chain(program)
    {
        locate(file, directory);
    }
    for text in [
        &mut user.username,
        &mut user.impersonate,
        &mut user.impersonate_uid,
    ] {
        text.take_if(|text| text.is_empty());
    }
    user.token.take_if(|token| token.expose_secret().is_empty());
    user.client_certificate_data = user
        .client_certificate_data
        .as_deref()
        .and_then(without_spaces);
    user.client_key_data = user
        .client_key_data
        .as_ref()
        .and_then(|key| without_spaces(key.expose_secret()))
        .map(Into::into);
}

fn locate(file: &mut Option<String>, directory: &Path) {
    *file = file
        .take()
        .filter(|file| !file.is_empty())
        .map(|file| directory.join(file).to_string_lossy().into_owned());
}

fn without_spaces(text: &str) -> Option<String> {
    Some(text.split_whitespace().collect::<String>()).filter(|text| !text.is_empty())
}

/// The settings of the current context, and its `proxy-url`.
pub async fn select(mut file: Kubeconfig) -> Result<(kube::Config, Option<String>), Problem> {
    let mut proxy_url = None;
    if let Some(cluster) = current_cluster(&mut file) {
        // Without a value, the crate `kube` would parse HTTPS_PROXY, and fail on it even if NO_PROXY excludes the server.
        proxy_url = cluster.proxy_url.replace("unused".into());
        if let Some(server) = cluster
            .server
            .as_mut()
            .filter(|server| !server.contains("://"))
        {
            server.insert_str(0, "http://");
            // kubectl sends no credentials to such a server.
            file.auth_infos.clear();
        }
    }
    let mut config = kube::Config::from_custom_kubeconfig(file, &KubeConfigOptions::default())
        .await
        .map_err(|error| invalid(&error))?;
    if let Some(cluster) = config
        .auth_info
        .exec
        .as_mut()
        .and_then(|plugin| plugin.cluster.as_mut())
    {
        cluster.proxy_url.clone_from(&proxy_url);
    }
    Ok((config, proxy_url))
}

/// `None` if the file lacks it.
pub fn current_context(file: &Kubeconfig) -> Option<&Context> {
    file.contexts
        .iter()
        .find(|named| Some(&named.name) == file.current_context.as_ref())?
        .context
        .as_ref()
}

/// The cluster of the current context.
pub fn current_cluster(file: &mut Kubeconfig) -> Option<&mut Cluster> {
    let name = current_context(file)?.cluster.clone();
    file.clusters
        .iter_mut()
        .find(|named| named.name == name)?
        .cluster
        .as_mut()
}

pub(crate) fn invalid(error: &dyn std::error::Error) -> Problem {
    Problem::new("kubeconfig", error_chain(error))
}
