//! The result cache. It is compatible with libcni, so either can delete the other's attachments.
//!
//! `<cache dir>/results/<network>-<container id>-<ifname>` (mode 0600, directories 0700) contains
//! one JSON object of kind `cniCacheV1` (`cachedInfo` in `libcni/api.go`). Unlike libcni, files are
//! replaced atomically and synced before ADD returns, so that a power failure does not leave an
//! empty file.
//!
//! As in libcni, a file that cannot be read counts as absent, and listings skip invalid files. The
//! directory is shared with other runtimes, which add and remove files at any time, and one bad
//! file must not block the other attachments.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{Conflist, RuntimeConf};
use crate::files::{self, Durability};
use crate::{AddResult, Attachment, Code, Error, Result, Version, go_json, names};

const KIND: &str = "cniCacheV1";

/// The content of a cache file. The fields are in the same order as in libcni.
#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
struct CacheFile {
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

/// What the cache records about an attachment's ADD.
pub(super) struct CachedAdd {
    pub list: Conflist,
    pub rt: RuntimeConf,
    pub result: AddResult,
}

/// Stores the configuration, the parameters and the result of an attachment; code 5 if the file
/// cannot be written.
pub(super) fn write(
    cache_dir: &Path,
    list: &Conflist,
    rt: &RuntimeConf,
    result: &AddResult,
) -> Result<()> {
    let cached = CacheFile {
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
    write_file(cache_dir, &file, &cached).map_err(|e| {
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

fn write_file(cache_dir: &Path, file: &Path, content: &CacheFile) -> io::Result<()> {
    let bytes = serde_json::to_vec(content)?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(cache_dir.join("results"))?;
    files::replace(file, &bytes, 0o600, Durability::Fsync)
}

/// The cached result of an attachment; `None` if there is none, code 6 if it is invalid.
pub(super) fn read(
    cache_dir: &Path,
    network: &str,
    attachment: &Attachment,
) -> Result<Option<AddResult>> {
    let file = path(cache_dir, network, attachment);
    // As in libcni, an unreadable file counts as absent: the plugins then run without `prevResult`.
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

/// Returns the configuration that an attachment was added with, or `None` if it isn't cached or the
/// copy is invalid.
pub(crate) fn configuration(
    cache_dir: &Path,
    network: &str,
    attachment: &Attachment,
) -> Option<Value> {
    let cached = read_file(&path(cache_dir, network, attachment))?;
    let bytes = STANDARD.decode(cached.config).ok()?;
    serde_json::from_slice(&bytes).ok()
}

pub(super) fn attachment(
    cache_dir: &Path,
    network: &str,
    attachment: &Attachment,
) -> Option<RuntimeConf> {
    let bytes = files::read_own(&path(cache_dir, network, attachment)).ok()?;
    parse_attachment(&bytes, network)
}

/// Like [`configuration`], but searches all cache files, for when the network's name is unknown.
pub(crate) fn conflist(cache_dir: &Path, attachment: &Attachment) -> Option<Conflist> {
    let cached = list_files(cache_dir)
        .filter_map(|file| read_file(&file.path()))
        .find(|cached| {
            cached.container_id == attachment.container_id && cached.if_name == attachment.ifname
        })?;
    parse_conflist(&cached)
}

/// Returns every cached ADD, across all networks.
pub(super) fn all_adds(cache_dir: &Path) -> Vec<CachedAdd> {
    list_files(cache_dir)
        .filter_map(|file| read_add(&file.path()))
        .collect()
}

/// Returns the cached ADDs for interfaces named `ifname` with their times, newest first. Files are
/// read lazily.
pub(super) fn recent_adds(
    cache_dir: &Path,
    ifname: &str,
) -> impl Iterator<Item = (SystemTime, CachedAdd)> + use<> {
    let suffix = format!("-{ifname}");
    let mut files: Vec<(SystemTime, PathBuf)> = list_files(cache_dir)
        .filter(|file| file.file_name().to_string_lossy().ends_with(&suffix))
        .filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file.path())))
        .collect();
    files.sort();
    files
        .into_iter()
        .rev()
        .filter_map(|(time, file)| Some((time, read_add(&file)?)))
}

/// Lists the cache files. The directory doesn't exist before the first ADD. As in libcni, an
/// unreadable directory counts as empty.
fn list_files(cache_dir: &Path) -> impl Iterator<Item = fs::DirEntry> + use<> {
    let directory = fs::read_dir(cache_dir.join("results")).ok();
    directory.into_iter().flatten().filter_map(io::Result::ok)
}

/// Reads the ADD recorded in `file`. Returns `None` if the file is unreadable or invalid, so that
/// listings skip it.
fn read_add(file: &Path) -> Option<CachedAdd> {
    let bytes = files::read_own(file).ok()?;
    let list = parse_conflist(&parse_file(&bytes)?)?;
    let rt = parse_attachment(&bytes, &list.name)?;
    let result = parse_result(&bytes).ok()?;
    Some(CachedAdd { list, rt, result })
}

/// `None` if the file is missing, unreadable or invalid, all of which count as not cached.
fn read_file(file: &Path) -> Option<CacheFile> {
    let bytes = files::read_own(file).ok()?;
    parse_file(&bytes)
}

/// `None` if the content is invalid, which counts as not cached.
fn parse_file(bytes: &[u8]) -> Option<CacheFile> {
    let doc: Value = serde_json::from_slice(bytes).ok()?;
    go_json::from_value(&doc).ok()
}

/// The copy of the conflist in a file; `None` if it is invalid, which counts as not cached.
fn parse_conflist(cached: &CacheFile) -> Option<Conflist> {
    let bytes = STANDARD.decode(&cached.config).ok()?;
    Conflist::parse(&bytes).ok()
}

/// Parses the result in a cache file. Before `cniCacheV1`, files contained only the result.
pub(crate) fn parse_result(bytes: &[u8]) -> Result<AddResult> {
    let doc: Value =
        serde_json::from_slice(bytes).map_err(|e| Error::new(Code::Decode, e.to_string()))?;
    let result = match go_json::from_value::<CacheFile>(&doc) {
        Ok(cached) if cached.kind == KIND => cached.result,
        // Parse anything else as a bare result; that parser reports what is wrong with it.
        _ => doc,
    };
    // A result without `cniVersion` has the format of 0.1.0.
    AddResult::from_json(&result, Version::V0_1_0)
}

pub(super) fn remove(cache_dir: &Path, network: &str, attachment: &Attachment) {
    // As in libcni, a file that cannot be removed does not fail DEL: the next GC deletes the
    // attachment again.
    let _ = files::remove(&path(cache_dir, network, attachment));
}

/// The cached attachments of one container to `network`. The files of other containers are not
/// read.
pub(crate) fn attachments_of(
    cache_dir: &Path,
    network: &str,
    container_id: &str,
) -> Vec<RuntimeConf> {
    let mut found = attachments_in(cache_dir, network, &format!("{network}-{container_id}-"));
    // The prefix also matches longer ids, such as `a-b` for `a`.
    found.retain(|conf| conf.attachment.container_id == container_id);
    found
}

/// The attachments to `network` in the files whose names start with `file_prefix`, sorted by file
/// name.
pub(super) fn attachments_in(
    cache_dir: &Path,
    network: &str,
    file_prefix: &str,
) -> Vec<RuntimeConf> {
    let mut files: Vec<PathBuf> = list_files(cache_dir)
        .filter(|file| file.file_name().to_string_lossy().starts_with(file_prefix))
        .map(|file| file.path())
        .collect();
    files.sort();
    let mut attachments = Vec::new();
    for file in &files {
        // A concurrent DEL may have removed the file. As in libcni, any unreadable file is skipped.
        let Ok(bytes) = files::read_own(file) else {
            continue;
        };
        if let Some(attachment) = parse_attachment(&bytes, network) {
            attachments.push(attachment);
        }
    }
    attachments
}

/// The attachment in a file; `None` if the file is invalid or belongs to another network.
pub(crate) fn parse_attachment(bytes: &[u8], network: &str) -> Option<RuntimeConf> {
    let cached = parse_file(bytes)?;
    // An invalid name could refer to a file outside the directory.
    let is_valid = cached.kind == KIND
        && cached.network_name == network
        && names::check_container_id(&cached.container_id).is_ok()
        && names::check_interface_name(&cached.if_name).is_ok();
    is_valid.then(|| RuntimeConf {
        attachment: Attachment {
            container_id: cached.container_id,
            ifname: cached.if_name,
        },
        netns: Some(PathBuf::from(cached.netns)).filter(|netns| !netns.as_os_str().is_empty()),
        args: cached.cni_args,
        capability_args: cached.capability_args,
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
