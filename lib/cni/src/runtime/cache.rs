//! Cached results, compatible with libcni: each of the two can delete the attachments of the other.
//!
//! `<cache dir>/results/<network>-<container id>-<ifname>` (mode 0600, directories 0700) contains one JSON object of kind
//! `cniCacheV1` (`cachedInfo` in `libcni/api.go`). Unlike libcni, files are replaced atomically and synced before ADD
//! returns, so that a power failure does not leave an empty file.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Conflist, RuntimeConf};
use crate::files::{self, Durability};
use crate::{AddResult, Attachment, Code, Error, Result, Version, go_json, names};

const KIND: &str = "cniCacheV1";

/// The content of a file. The fields are in the order of libcni.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
struct Entry {
    kind: String,
    container_id: String,
    /// The configuration list, encoded in base64.
    config: String,
    if_name: String,
    network_name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    netns: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    cni_args: Vec<(String, String)>,
    #[serde(skip_serializing_if = "Map::is_empty")]
    capability_args: Map<String, Value>,
    result: Value,
}

pub(super) fn write(
    cache_dir: &Path,
    list: &Conflist,
    rt: &RuntimeConf,
    result: &AddResult,
) -> Result<()> {
    let entry = Entry {
        kind: KIND.into(),
        container_id: rt.attachment.container_id.clone(),
        config: STANDARD.encode(&list.bytes),
        if_name: rt.attachment.ifname.clone(),
        network_name: list.name.clone(),
        netns: rt
            .netns
            .as_ref()
            .map(|netns| netns.to_string_lossy().into_owned())
            .unwrap_or_default(),
        cni_args: rt.args.clone(),
        capability_args: rt.capability_args.clone(),
        result: result.to_json(list.version)?,
    };
    let file = path(cache_dir, &list.name, &rt.attachment);
    serde_json::to_vec(&entry)
        .map_err(io::Error::from)
        .and_then(|bytes| {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(cache_dir.join("results"))?;
            files::replace(&file, &bytes, 0o600, Durability::Fsync)
        })
        .map_err(|e| {
            Error::new(
                Code::Io,
                format!(
                    "failed to set network {:?} cached result: cannot write {}: {e}",
                    list.name,
                    file.display()
                ),
            )
        })
}

/// The cached result of an attachment; `None` if there is none, code 6 if it is invalid.
pub(super) fn read(
    cache_dir: &Path,
    network: &str,
    attachment: &Attachment,
) -> Result<Option<AddResult>> {
    let file = path(cache_dir, network, attachment);
    let Ok(bytes) = files::read_own(&file) else {
        return Ok(None);
    };
    parse_result(&bytes).map(Some).map_err(|error| {
        Error::new(
            Code::Decode,
            format!(
                "failed to get network {network:?} cached result: {}: {error}",
                file.display()
            ),
        )
    })
}

/// The configuration with which an attachment was added; `None` if it is not cached.
pub(crate) fn configuration(
    cache_dir: &Path,
    network: &str,
    attachment: &Attachment,
) -> Option<Value> {
    let entry = read_entry(&path(cache_dir, network, attachment))?;
    serde_json::from_slice(&STANDARD.decode(entry.config).ok()?).ok()
}

/// As [`configuration`], if the name of the network is unknown.
pub(crate) fn conflist(cache_dir: &Path, attachment: &Attachment) -> Option<Conflist> {
    let files = fs::read_dir(cache_dir.join("results")).ok()?.flatten();
    let mut entries = files.filter_map(|file| read_entry(&file.path()));
    let entry = entries.find(|entry| {
        entry.container_id == attachment.container_id && entry.if_name == attachment.ifname
    })?;
    Conflist::parse(&STANDARD.decode(entry.config).ok()?).ok()
}

/// The configuration, the parameters and the result of each attachment to any network. Unreadable files are ignored.
pub(super) fn entries(cache_dir: &Path) -> Vec<(Conflist, RuntimeConf, AddResult)> {
    let parse = |file: fs::DirEntry| {
        let bytes = files::read_own(&file.path()).ok()?;
        let entry: Entry = go_json::from_value(&serde_json::from_slice(&bytes).ok()?).ok()?;
        let list = Conflist::parse(&STANDARD.decode(entry.config).ok()?).ok()?;
        let rt = parse_attachment(&bytes, &list.name)?;
        Some((list, rt, parse_result(&bytes).ok()?))
    };
    let files = fs::read_dir(cache_dir.join("results"))
        .into_iter()
        .flatten();
    files.flatten().filter_map(parse).collect()
}

fn read_entry(file: &Path) -> Option<Entry> {
    let bytes = files::read_own(file).ok()?;
    go_json::from_value(&serde_json::from_slice(&bytes).ok()?).ok()
}

/// The result in a file. Before `cniCacheV1`, files contained only the result.
pub(crate) fn parse_result(bytes: &[u8]) -> Result<AddResult> {
    let doc: Value =
        serde_json::from_slice(bytes).map_err(|e| Error::new(Code::Decode, e.to_string()))?;
    let result = match go_json::from_value::<Entry>(&doc) {
        Ok(entry) if entry.kind == KIND => entry.result,
        _ => doc,
    };
    AddResult::from_json(&result, Version::V0_1_0)
}

pub(super) fn remove(cache_dir: &Path, network: &str, attachment: &Attachment) {
    // As in libcni, a file that cannot be removed does not fail DEL: the next GC deletes the attachment again.
    let _ = files::remove(&path(cache_dir, network, attachment));
}

/// All cached attachments to `network`, sorted by file name. Unreadable files are ignored.
pub(super) fn attachments(cache_dir: &Path, network: &str) -> Vec<RuntimeConf> {
    attachments_in(cache_dir, network, "")
}

/// Those of one container. The files of others are not read.
pub(crate) fn attachments_of(
    cache_dir: &Path,
    network: &str,
    container_id: &str,
) -> Vec<RuntimeConf> {
    let mut found = attachments_in(cache_dir, network, &format!("{network}-{container_id}-"));
    found.retain(|conf| conf.attachment.container_id == container_id);
    found
}

fn attachments_in(cache_dir: &Path, network: &str, file_prefix: &str) -> Vec<RuntimeConf> {
    let Ok(dir) = fs::read_dir(cache_dir.join("results")) else {
        return Vec::new();
    };
    let mut files: Vec<PathBuf> = dir
        .flatten()
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(file_prefix))
        .map(|entry| entry.path())
        .collect();
    files.sort();
    files
        .iter()
        .filter_map(|file| parse_attachment(&files::read_own(file).ok()?, network))
        .collect()
}

/// The attachment in a file; `None` if the file is invalid or belongs to another network.
pub(crate) fn parse_attachment(bytes: &[u8], network: &str) -> Option<RuntimeConf> {
    let doc: Value = serde_json::from_slice(bytes).ok()?;
    let entry: Entry = go_json::from_value(&doc).ok()?;
    // An invalid name could refer to a file outside the directory.
    let is_valid = entry.kind == KIND
        && entry.network_name == network
        && names::check_container_id(&entry.container_id).is_ok()
        && names::check_interface_name(&entry.if_name).is_ok();
    is_valid.then(|| RuntimeConf {
        attachment: Attachment {
            container_id: entry.container_id,
            ifname: entry.if_name,
        },
        netns: Some(PathBuf::from(entry.netns)).filter(|n| !n.as_os_str().is_empty()),
        args: entry.cni_args,
        capability_args: entry.capability_args,
    })
}

pub(crate) fn path(cache_dir: &Path, network: &str, attachment: &Attachment) -> PathBuf {
    let Attachment {
        container_id,
        ifname,
    } = attachment;
    cache_dir
        .join("results")
        .join(format!("{network}-{container_id}-{ifname}"))
}
