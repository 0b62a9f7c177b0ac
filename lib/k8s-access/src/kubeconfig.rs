//! Reads and merges kubeconfigs as leniently as client-go does (`tools/clientcmd`).

mod format;
mod selection;

use std::path::{Path, is_separator};

use base::{Problem, error_chain};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use secrecy::ExposeSecret;

use self::format::Cluster;
pub(crate) use self::format::{AuthProvider, CredentialPlugin, InteractiveMode};
pub use self::format::{Kubeconfig, User};
use crate::documents::{self, Error};

/// The subject of problems with the content of a kubeconfig.
pub(crate) const SUBJECT: &str = "kubeconfig";

/// Reads a file. An empty value counts as absent, and paths are relative to the file.
pub fn read(path: &Path) -> Result<Kubeconfig, Problem> {
    let parts = read_documents(path).map_err(|error| Problem::new(path.display(), error))?;
    let mut file = merge(parts);
    let directory = path.parent().unwrap_or(path);
    for named in &mut file.clusters {
        if let Some(cluster) = &mut named.cluster {
            normalise_cluster(cluster, directory);
        }
    }
    for named in &mut file.users {
        if let Some(user) = &mut named.user {
            normalise_user(user, directory);
        }
    }
    Ok(file)
}

/// The YAML documents of a file, each of which is a kubeconfig.
fn read_documents(path: &Path) -> Result<Vec<Kubeconfig>, Error> {
    let bytes = documents::load(path)?;
    documents::parse_yaml(&documents::decode(&bytes)?)
}

/// Merges kubeconfigs. The first `current-context` wins, and so does the first entry with a given
/// name.
pub(crate) fn merge(files: Vec<Kubeconfig>) -> Kubeconfig {
    let mut merged = Kubeconfig::default();
    for file in files {
        merged.clusters.extend(file.clusters);
        merged.users.extend(file.users);
        merged.contexts.extend(file.contexts);
        if merged.current_context.is_none() {
            merged.current_context = file.current_context.filter(|name| !name.is_empty());
        }
    }
    merged
}

/// Resolves the path of the certificate authority, and removes white space and empty values.
fn normalise_cluster(cluster: &mut Cluster, directory: &Path) {
    resolve_path(&mut cluster.certificate_authority, directory);
    for text in [
        &mut cluster.certificate_authority_data,
        &mut cluster.tls_server_name,
        &mut cluster.server,
    ] {
        *text = text.as_deref().and_then(without_spaces);
    }
}

/// Resolves the paths of a user, and removes empty values and the white space in base64.
fn normalise_user(user: &mut User, directory: &Path) {
    resolve_path(&mut user.client_certificate, directory);
    resolve_path(&mut user.client_key, directory);
    resolve_path(&mut user.token_file, directory);
    // A command without a separator is looked up in `PATH`.
    if let Some(plugin) = &mut user.exec
        && plugin
            .command
            .as_ref()
            .is_some_and(|name| name.contains(is_separator))
    {
        resolve_path(&mut plugin.command, directory);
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

/// Resolves a relative path against the kubeconfig's `directory`. An empty path becomes `None`.
fn resolve_path(file: &mut Option<String>, directory: &Path) {
    *file = file
        .take()
        .filter(|file| !file.is_empty())
        .map(|file| directory.join(file).to_string_lossy().into_owned());
}

/// The text without any white space; `None` if nothing is left.
fn without_spaces(text: &str) -> Option<String> {
    Some(text.split_whitespace().collect::<String>()).filter(|text| !text.is_empty())
}

/// Reads a field that is given either inline (`FIELD-data`) or as a file path (`FIELD`).
pub(crate) fn data_or_file(
    field: &str,
    data: Option<&str>,
    file: Option<&str>,
) -> Result<Option<Vec<u8>>, Problem> {
    match (data, file) {
        (Some(data), _) => STANDARD
            .decode(data)
            .map(Some)
            .map_err(|_| Problem::new(format!("{field}-data"), "it is not base64")),
        (None, Some(file)) => documents::load(file.as_ref())
            .map(Some)
            .map_err(|error| Problem::new(file, error)),
        (None, None) => Ok(None),
    }
}

pub(crate) fn invalid(error: &dyn std::error::Error) -> Problem {
    Problem::new(SUBJECT, error_chain(error))
}
