//! Reads and merges kubeconfigs, with the liberties of client-go (`tools/clientcmd`).

mod format;
mod selection;

use std::path::{Path, is_separator};

use base::{Problem, error_chain};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use secrecy::ExposeSecret;
use serde_json::Value;

pub(crate) use self::format::{AuthProvider, CredentialPlugin, InteractiveMode};
pub use self::format::{Kubeconfig, User};
use crate::documents::{self, Error};

/// The subject of problems with the content of a kubeconfig.
pub(crate) const SUBJECT: &str = "kubeconfig";

/// Reads a file. An empty text counts as absent, and paths are relative to the file.
pub fn read(path: &Path) -> Result<Kubeconfig, Problem> {
    let parts = documents::load(path)
        .and_then(|bytes| {
            documents::parse::<Kubeconfig>(&bytes).or_else(|error| as_json(&bytes).ok_or(error))
        })
        .map_err(|error| match error {
            Error::Syntax(line, _) => Problem::new(
                path.display(),
                format!("line {line} is not valid in a kubeconfig"),
            )
            .with_remedy("`kubectl config view` names the mistake"),
            error => Problem::new(path.display(), error),
        })?;
    let mut file = merge(parts);
    let directory = path.parent().unwrap_or(path);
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
        .users
        .iter_mut()
        .filter_map(|named| named.user.as_mut())
    {
        normalise_user(user, directory);
    }
    Ok(file)
}

/// kubectl converts the file to JSON first, which leaves one of equal keys, and reads `null` as absent.
fn as_json(bytes: &[u8]) -> Option<Vec<Kubeconfig>> {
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

fn normalise_user(user: &mut User, directory: &Path) {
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

/// The content of a field that has the two forms `FIELD-data` and `FIELD`, which names a file.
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
