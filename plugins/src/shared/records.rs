//! Records each ADD that writes rules, so that [`crate::repair`] can reconstruct them. Like the
//! rules, records don't survive a reboot.
//!
//! ADD saves the record before writing the rules, and DEL removes it before deleting them. The only
//! rules without a record are the provisional guards added before an external IPAM plugin runs. A
//! repair keeps those as long as the pod's link exists.
//!
//! The file name is the attachment's label with each `/` replaced by `:`, followed by a dot and the
//! [`RulePlugin`]. The content is a JSON object with `containerId`, `ifname`, `netns`, `args`
//! (`CNI_ARGS`), `conf` (the plugin's configuration) and `result` (in CNI 1.1.0 format).

use std::fs::{self, DirBuilder};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use cni::runtime::CACHE_DIR;
use cni::{AddResult, Attachment, Call, CniArgs, Error, Result, Version, files, identity};
use netlink::nft;
use serde::Serialize;
use serde_json::Value;

use crate::shared::error::{io_error, remove_file};
use crate::shared::host_links::{HostLinks, has_own_veth};
use crate::shared::shared_table::{BRIDGE_TABLE, TABLE, owner_comment};
use crate::shared::undo::Undo;
use crate::shared::{lock, stale};

const DIRECTORY: &str = "/run/heddle-cni/rules";

/// See [`needs_repair`].
static NEEDS_REPAIR: AtomicBool = AtomicBool::new(false);

/// The repair command to suggest in messages. It includes the full path, because the plugin
/// directory is not on the PATH.
pub fn repair_command() -> String {
    let plugin = std::env::current_exe().unwrap_or_default();
    format!("{} repair", plugin.with_file_name("heddle-cni").display())
}

/// The plugins that write rules.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RulePlugin {
    Bridge,
    Ptp,
    Portmap,
    Firewall,
}

impl RulePlugin {
    pub const ALL: [Self; 4] = [Self::Bridge, Self::Ptp, Self::Portmap, Self::Firewall];

    /// The standard name of the plugin.
    pub fn name(self) -> &'static str {
        match self {
            Self::Bridge => "bridge",
            Self::Ptp => "ptp",
            Self::Portmap => "portmap",
            Self::Firewall => "firewall",
        }
    }
}

#[derive(Debug)]
pub struct AddRecord {
    /// The attachment's label.
    pub owner: String,
    pub kind: RulePlugin,
}

/// The content of a record file. Borrows its values to avoid copying them on every ADD.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Content<'a> {
    container_id: &'a str,
    ifname: &'a str,
    netns: Option<&'a str>,
    args: &'a str,
    conf: &'a Value,
    result: &'a Value,
}

/// Saves the record of an ADD with this result. The pod works without it, so a failure is only a
/// warning.
pub fn save<'a>(call: &'a Call, kind: RulePlugin, result: &AddResult, undo: &mut Undo<'a>) {
    save_with_args(call, call.args.raw(), kind, result, undo);
}

/// Like [`save`], but records `args` in place of the call's `CNI_ARGS`.
pub fn save_with_args<'a>(
    call: &'a Call,
    args: &str,
    kind: RulePlugin,
    result: &AddResult,
    undo: &mut Undo<'a>,
) {
    undo.push("the record of the rules", move || remove(call, kind));
    let path = path(&owner_comment(call), kind);
    if let Err(error) = write(&path, call, args, result) {
        cni::warn(format_args!(
            "heddle: a reload of the firewall will remove the rules of this pod for good: cannot write {}: {error}",
            path.display()
        ));
    }
}

/// Writes the record, and creates the directory if it is missing.
fn write(path: &Path, call: &Call, args: &str, result: &AddResult) -> io::Result<()> {
    let result = result.to_json(Version::LATEST).map_err(io::Error::other)?;
    let content = Content {
        container_id: &call.attachment.container_id,
        ifname: &call.attachment.ifname,
        netns: call.netns.as_deref().and_then(Path::to_str),
        args,
        conf: call.conf.raw(),
        result: &result,
    };
    let mut file = match files::create(path, 0o600) {
        Err(error) if error.kind() == ErrorKind::NotFound => {
            create_directory()?;
            files::create(path, 0o600)?
        }
        file => file?,
    };
    file.write_all(&serde_json::to_vec(&content)?)
}

/// Creates the records directory under `/run`. If several calls race, only one creates it.
fn create_directory() -> io::Result<()> {
    // Look first: no ADD writes rules before the directory exists, so any table we find now is left
    // over from earlier.
    let has_tables = may_have_tables();
    lock::create_directory()?;
    match DirBuilder::new().mode(0o700).create(DIRECTORY) {
        Ok(()) => NEEDS_REPAIR.store(has_tables, Ordering::Relaxed),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        Err(error) => return Err(error),
    }
    Ok(())
}

/// Whether any of the plugins' tables exists. Assumes so if the query fails.
fn may_have_tables() -> bool {
    let tables = nft::Handle::new().and_then(|mut nft| nft.tables_among(&[TABLE, BRIDGE_TABLE]));
    !tables.is_ok_and(|tables| tables.is_empty())
}

/// Whether this process saved the first record since boot and found that the plugins' tables
/// already existed. Their rules are then left over from an earlier boot.
pub fn needs_repair() -> bool {
    NEEDS_REPAIR.load(Ordering::Relaxed)
}

/// Whether this plugin has saved a record for the attachment.
pub fn exists(call: &Call, kind: RulePlugin) -> bool {
    path(&owner_comment(call), kind).exists()
}

/// The keys of the call's configuration that its plugin lacked during ADD. For `bridge`, the record
/// is more reliable than the runtime's cache, which can have an outdated copy or no entry.
pub fn gained_keys(call: &Call) -> Vec<String> {
    let conf = &call.conf;
    let record = AddRecord {
        owner: owner_comment(call),
        kind: RulePlugin::Bridge,
    };
    if conf.plugin_type.ends_with(record.kind.name())
        && let Ok(Some(added)) = record.read()
    {
        return cni::keys_missing_in(added.conf.raw(), conf.raw());
    }
    cni::gained_keys(CACHE_DIR.as_ref(), &conf.name, &call.attachment, conf.raw())
}

/// Removes the record of the attachment, if there is one.
///
/// # Errors
/// Code 5 if it exists, but cannot be removed.
pub fn remove(call: &Call, kind: RulePlugin) -> Result<()> {
    remove_file(&path(&owner_comment(call), kind))
}

/// Removes the records of the network's stale attachments.
///
/// # Errors
/// Code 5 if one cannot be removed.
pub fn gc(call: &Call, kind: RulePlugin) -> Result<()> {
    let is_stale = stale::mark_filter(call, identity::COMMENT_MAX);
    let records = match read_directory() {
        // A process without access to the directory has saved no records either.
        Err(error) if error.kind() == ErrorKind::PermissionDenied => return Ok(()),
        records => records.map_err(unreadable)?,
    };
    records
        .into_iter()
        .filter(|record| record.kind == kind && is_stale(&record.owner))
        .try_for_each(|record| remove_file(&record.path()))
}

/// All records, sorted by the attachment.
///
/// # Errors
/// Code 5 if the directory cannot be read.
pub fn list() -> Result<Vec<AddRecord>> {
    read_directory().map_err(unreadable)
}

fn unreadable(error: io::Error) -> Error {
    io_error("read", Path::new(DIRECTORY), &error)
}

fn read_directory() -> io::Result<Vec<AddRecord>> {
    let entries = match fs::read_dir(DIRECTORY) {
        Err(error) if files::is_missing(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let parse = |entry: fs::DirEntry| {
        let name = entry.file_name();
        let (owner, kind) = name.to_str()?.rsplit_once('.')?;
        Some(AddRecord {
            owner: owner.replace(':', "/"),
            kind: RulePlugin::ALL
                .into_iter()
                .find(|known| known.name() == kind)?,
        })
    };
    let mut records = Vec::new();
    for entry in entries {
        // Ignore files whose names don't match the record format.
        records.extend(parse(entry?));
    }
    records.sort_by(|one, other| one.owner.cmp(&other.owner));
    Ok(records)
}

impl AddRecord {
    /// Reads the recorded call. Returns `None` if ADD is still writing the file or DEL has removed
    /// it.
    ///
    /// # Errors
    /// If the file cannot be read, or is invalid.
    pub fn read(&self) -> Result<Option<Call>> {
        let path = self.path();
        let bytes = match files::read_own(&path) {
            Err(error) if files::is_missing(&error) => return Ok(None),
            bytes => bytes.map_err(|error| io_error("read", &path, &error))?,
        };
        let mut content: Value = match serde_json::from_slice(&bytes) {
            Err(error) if error.is_eof() => return Ok(None),
            content => content.map_err(|error| io_error("read", &path, &error.into()))?,
        };
        let text = |key: &str| content[key].as_str().unwrap_or_default().to_owned();
        let attachment = Attachment {
            container_id: text("containerId"),
            ifname: text("ifname"),
        };
        let args = CniArgs::new(text("args"));
        let result = AddResult::from_json(&content["result"], Version::LATEST)?;
        let conf = content.get_mut("conf").map(Value::take).unwrap_or_default();
        let mut call = Call::recorded(attachment, args, conf, result)?;
        call.netns = content["netns"].as_str().map(PathBuf::from);
        Ok(Some(call))
    }

    /// Whether we created a veth pair for the pod and it is missing from `links`. Returns false if
    /// the record is unreadable.
    pub fn has_lost_its_link(&self, links: &HostLinks) -> bool {
        if links.has_attachment(&self.owner) {
            return false;
        }
        matches!(self.read(), Ok(Some(call)) if has_own_veth(&call) && !links.has_all_of(&call))
    }

    /// Whether the pod went away without a DEL. If another program created its link, the only proof
    /// is that its namespace is gone, which the daemon cannot see from inside its container.
    pub fn has_vanished(&self, links: &HostLinks) -> bool {
        if links.has_attachment(&self.owner) {
            return false;
        }
        let Ok(Some(call)) = self.read() else {
            return false;
        };
        if has_own_veth(&call) {
            return !links.has_all_of(&call);
        }
        !links.has_veth_of(&call)
            && call
                .netns
                .is_some_and(|path| matches!(path.try_exists(), Ok(false)))
    }

    fn path(&self) -> PathBuf {
        path(&self.owner, self.kind)
    }
}

/// Whether the attachment with this label may still exist, judging by its record or its host link.
pub fn is_known(label: &str) -> Result<bool> {
    let record = |kind| AddRecord {
        owner: label.to_owned(),
        kind,
    };
    let record = RulePlugin::ALL
        .map(record)
        .into_iter()
        .find(|record| record.path().exists());
    let links = HostLinks::read()?;
    if let Some(record) = record {
        return Ok(!record.has_vanished(&links));
    }
    Ok(links.has_attachment(label))
}

/// The path of a record file. The label can be recovered from the name, because labels never
/// contain colons.
fn path(owner: &str, kind: RulePlugin) -> PathBuf {
    Path::new(DIRECTORY).join(format!("{}.{}", owner.replace('/', ":"), kind.name()))
}
