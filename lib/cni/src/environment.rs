//! Validates a plugin's environment and configuration, and builds a [`Call`] from them.

use std::env;
use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde_json::Value;

use crate::{Attachment, Call, CniArgs, Code, Command, Error, NetConf, Result, Version, names};

/// The CNI environment variables (specification, section 2), without the `CNI_` prefix. An empty
/// string counts as unset.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Env {
    pub command: Option<OsString>,
    pub container_id: Option<OsString>,
    pub netns: Option<OsString>,
    pub ifname: Option<OsString>,
    pub args: Option<OsString>,
    pub path: Option<OsString>,
    pub netns_override: Option<OsString>,
}

impl Env {
    pub fn from_process() -> Self {
        Env {
            command: env::var_os("CNI_COMMAND"),
            container_id: env::var_os("CNI_CONTAINERID"),
            netns: env::var_os("CNI_NETNS"),
            ifname: env::var_os("CNI_IFNAME"),
            args: env::var_os("CNI_ARGS"),
            path: env::var_os("CNI_PATH"),
            netns_override: env::var_os("CNI_NETNS_OVERRIDE"),
        }
    }

    /// `CNI_COMMAND`; `None` if it is not set, code 4 if it is unknown.
    pub(crate) fn command(&self) -> Option<Result<Command>> {
        let name = text(&self.command);
        if name.is_empty() {
            return None;
        }
        Some(Command::from_name(&name).ok_or_else(|| {
            Error::new(
                Code::InvalidEnvironment,
                format!("unknown CNI_COMMAND: {name}"),
            )
        }))
    }

    /// The attachment and its network namespace. The error lists all missing variables.
    fn attachment(&self, command: Command) -> Result<(Attachment, Option<PathBuf>)> {
        let attachment = Attachment {
            container_id: text(&self.container_id),
            ifname: text(&self.ifname),
        };
        let netns = self
            .netns
            .clone()
            .filter(|netns| !netns.is_empty())
            .map(PathBuf::from);
        let mut missing = Vec::new();
        if attachment.container_id.is_empty() {
            missing.push("CNI_CONTAINERID");
        } else {
            names::check_container_id(&attachment.container_id)?;
        }
        // DEL must also work after the namespace is gone.
        if netns.is_none() && command != Command::Del {
            missing.push("CNI_NETNS");
        }
        if attachment.ifname.is_empty() {
            missing.push("CNI_IFNAME");
        } else {
            names::check_interface_name(&attachment.ifname)?;
        }
        if !missing.is_empty() {
            return Err(Error::new(
                Code::InvalidEnvironment,
                format!("required env variables [{}] missing", missing.join(",")),
            ));
        }
        Ok((attachment, netns))
    }
}

/// Validates a call to a plugin that supports `versions`. `doc` is the result of decoding stdin.
/// Errors in the attachment's environment variables take precedence over a decoding error.
pub(crate) fn validate(
    command: Command,
    env: &Env,
    doc: Result<Value>,
    versions: &[Version],
) -> Result<Call> {
    let (attachment, netns) = if command.is_for_attachment() {
        env.attachment(command)?
    } else {
        (Attachment::default(), None)
    };
    let conf = NetConf::new(doc?, versions, command)?;
    if conf.version < command.min_version() {
        return Err(Error::new(
            Code::IncompatibleVersion,
            format!("config version does not allow {}", command.as_str()),
        )
        .details(format!(
            "cniVersion is {}, but {} requires {} or newer",
            conf.version,
            command.as_str(),
            command.min_version()
        )));
    }
    let netns_override = matches!(
        text(&env.netns_override).to_ascii_lowercase().as_str(),
        "1" | "true"
    );
    // ADD and DEL in the plugin's own namespace would change the host's interfaces. CHECK changes
    // nothing.
    if let Some(netns) = &netns
        && command != Command::Check
        && !netns_override
        && is_own_netns(netns)
    {
        return Err(Error::new(
            Code::InvalidNetns,
            "plugin's netns and netns from CNI_NETNS should not be the same",
        )
        .details(format!(
            "CNI_NETNS is {}; set CNI_NETNS_OVERRIDE=1 to allow this",
            netns.display()
        )));
    }
    let directories = env.path.iter().flat_map(env::split_paths);
    Ok(Call {
        command,
        attachment,
        netns,
        args: CniArgs::new(text(&env.args)),
        path: directories
            .filter(|dir| !dir.as_os_str().is_empty())
            .collect(),
        netns_override,
        conf,
    })
}

/// Whether `netns` is this process's own network namespace. The reference only checks this after
/// running the plugin, which leaves the host partly configured.
fn is_own_netns(netns: &Path) -> bool {
    // A missing namespace is not ours: DEL must accept it, and ADD fails when it opens the path.
    let Ok(given) = fs::metadata(netns) else {
        return false;
    };
    // Without /proc we can't detect the mistake, but that is no reason to refuse the call.
    let Ok(own) = fs::metadata("/proc/self/ns/net") else {
        return false;
    };
    given.dev() == own.dev() && given.ino() == own.ino()
}

/// Returns a variable's value, or an empty string if it is unset. Invalid UTF-8 becomes U+FFFD,
/// which name validation rejects.
fn text(value: &Option<OsString>) -> String {
    value
        .as_ref()
        .map(|value| value.to_string_lossy().into_owned())
        .unwrap_or_default()
}
