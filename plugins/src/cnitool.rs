//! `heddle-cni cnitool`: runs a network configuration from the command line.
//!
//! Compatible with `cnitool` (`cnitool/cnitool.go` in github.com/containernetworking/cni): the same
//! container ids, result cache and environment variables, which are `NETCONFPATH` (default
//! `/etc/cni/net.d`), `CNI_PATH`, `CAP_ARGS` (a JSON object), `CNI_ARGS` and `CNI_IFNAME` (default
//! `eth0`).
//!
//! There is one difference: our `gc` keeps the attachments of pods that still exist, while the
//! original removes them all.

use std::env::{self, VarError};
use std::io::{self, Write as _};
use std::path::{Component, Path, PathBuf};
use std::process::ExitCode;

use cni::runtime::{CACHE_DIR, Conflist, Runtime, RuntimeConf};
use cni::{Attachment, Code, Error, Result, identity};
use netlink::Handle;
use netlink::netns::Netns;
use sha2::{Digest, Sha512};

use crate::shared::error::kernel;

const CONF_DIR: &str = "/etc/cni/net.d";
/// How many bytes of a digest the reference puts into a container id.
const CONTAINER_ID_BYTES: usize = 10;

const USAGE: &str =
    "cnitool: Add, check, remove, gc or status network interfaces from a network namespace
  cnitool add    <net> <netns>
  cnitool check  <net> <netns>
  cnitool del    <net> <netns>
  cnitool gc     <net> <netns>
  cnitool status <net> <netns>
";

/// Runs the command; `args` are the command line arguments after `cnitool`.
pub fn run(args: &[String]) -> ExitCode {
    let [command, network, netns, ..] = args else {
        return fail(USAGE);
    };
    let output = match execute(command, network, netns) {
        Ok(output) => output,
        Err(error) => return fail(&format!("{error}\n")),
    };
    match io::stdout().write_all(&output) {
        Ok(()) => ExitCode::SUCCESS,
        // Usually a broken pipe. The exit code reports the failure.
        Err(_) => ExitCode::FAILURE,
    }
}

fn fail(message: &str) -> ExitCode {
    // Without stderr, the exit code is the only report.
    let _ = io::stderr().write_all(message.as_bytes());
    ExitCode::FAILURE
}

/// Runs a command for the network with this name. Returns the output for stdout.
fn execute(command: &str, network: &str, netns: &str) -> Result<Vec<u8>> {
    let conf_dir = env::var_os("NETCONFPATH").filter(|dir| !dir.is_empty());
    let list = Conflist::load_dir(
        Path::new(&conf_dir.unwrap_or_else(|| CONF_DIR.into())),
        network,
    )?;
    let runtime = Runtime {
        path: env::split_paths(&env::var_os("CNI_PATH").unwrap_or_default())
            .filter(|dir| !dir.as_os_str().is_empty())
            .collect(),
        cache_dir: CACHE_DIR.into(),
    };
    let netns = normalized_path(netns)?;
    let rt = RuntimeConf {
        attachment: Attachment {
            container_id: container_id(&netns),
            ifname: variable("CNI_IFNAME")?.unwrap_or_else(|| "eth0".into()),
        },
        netns: Some(netns),
        args: cni_args(&variable("CNI_ARGS")?.unwrap_or_default())?,
        capability_args: match variable("CAP_ARGS")?.unwrap_or_default().as_str() {
            "" => Default::default(),
            json => serde_json::from_str(json)
                .map_err(|e| invalid(format!("CAP_ARGS must be a JSON object: {e}")))?,
        },
    };
    match command {
        "add" => Ok(cni::format_json(
            &runtime.add(&list, &rt)?.to_json(list.version)?,
        )),
        "check" => runtime.check(&list, &rt).map(|()| Vec::new()),
        "del" => runtime.del(&list, &rt).map(|()| Vec::new()),
        "gc" => {
            let existing = existing_attachments(&runtime, network)?;
            runtime.gc(&list, Some(&existing)).map(|()| Vec::new())
        }
        "status" => runtime.status(&list).map(|()| Vec::new()),
        other => Err(invalid(format!("unknown command {other:?}\n{USAGE}"))),
    }
}

/// The value of an environment variable; `None` if it is not set.
fn variable(name: &str) -> Result<Option<String>> {
    match env::var(name) {
        Ok(value) => Ok(Some(value)),
        Err(VarError::NotPresent) => Ok(None),
        Err(VarError::NotUnicode(_)) => Err(invalid(format!("{name} is not valid UTF-8"))),
    }
}

/// Returns the attachments whose network namespace still exists. They come from the result cache
/// and from the host links, which the kernel deletes along with the namespace. Cache entries
/// written by libcni before 1.2 lack the namespace path, so they are always kept.
fn existing_attachments(runtime: &Runtime, network: &str) -> Result<Vec<Attachment>> {
    let cached = runtime.attachments(network).into_iter();
    // If opening fails for any other reason, the namespace may still exist, so keep its attachment.
    let is_gone = |path: &PathBuf| Netns::open(path).is_err_and(|error| error.is_not_netns());
    let cached = cached.filter(|rt| !rt.netns.as_ref().is_some_and(is_gone));
    let links = Handle::new().and_then(|mut handle| handle.links());
    let linked = links.map_err(kernel)?.into_iter().filter_map(|link| {
        let (found, attachment) = identity::parse_label(link.alias.as_deref()?)?;
        // An `ifb` device has the attachment's label as its alias too, but outlives the namespace.
        let is_host_link = identity::host_link_name(&attachment) == link.name;
        (found == network && is_host_link).then_some(attachment)
    });
    Ok(cached.map(|rt| rt.attachment).chain(linked).collect())
}

/// The container id, which is derived from the path of the namespace, so that `del` uses the same
/// id as `add`.
fn container_id(netns: &Path) -> String {
    let digest = Sha512::digest(netns.as_os_str().as_encoded_bytes());
    format!("cnitool-{}", hex::encode(&digest[..CONTAINER_ID_BYTES]))
}

/// The absolute path without `.` and `..`. Symbolic links are not resolved, as in Go's
/// `filepath.Abs`.
fn normalized_path(path: &str) -> Result<PathBuf> {
    let path = std::path::absolute(path).map_err(|e| {
        Error::new(
            Code::Io,
            format!("cannot make {path:?} an absolute path: {e}"),
        )
    })?;
    let mut normalized = PathBuf::new();
    for component in path.components() {
        if component == Component::ParentDir {
            normalized.pop();
        } else {
            normalized.push(component);
        }
    }
    Ok(normalized)
}

/// Parses `K=V;K=V`. Unlike plugins, cnitool rejects empty keys and values.
fn cni_args(raw: &str) -> Result<Vec<(String, String)>> {
    if raw.is_empty() {
        return Ok(Vec::new());
    }
    raw.split(';')
        .map(|pair| match pair.split_once('=') {
            Some((key, value)) if !key.is_empty() && !value.is_empty() && !value.contains('=') => {
                Ok((key.to_owned(), value.to_owned()))
            }
            _ => Err(invalid(format!("invalid CNI_ARGS pair {pair:?}"))),
        })
        .collect()
}

fn invalid(msg: String) -> Error {
    Error::new(Code::InvalidEnvironment, msg)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_ids_match_cnitool() {
        // Compared with cnitool: printf %s /var/run/netns/testing | sha512sum
        let netns = normalized_path("/var/run/../run//netns/./testing/").unwrap();
        assert_eq!(netns, Path::new("/var/run/netns/testing"));
        assert_eq!(container_id(&netns), "cnitool-77383ca0a0715733ca6f");
    }

    #[test]
    fn cni_args_with_an_empty_key_or_value_are_rejected() {
        assert_eq!(cni_args("").unwrap(), []);
        assert_eq!(
            cni_args("IP=10.0.0.1;A=b").unwrap(),
            [
                ("IP".to_owned(), "10.0.0.1".to_owned()),
                ("A".to_owned(), "b".to_owned())
            ]
        );
        for bad in ["IP", "IP=", "=x", "IP=a=b", "IP=a;"] {
            assert!(cni_args(bad).is_err(), "{bad}");
        }
    }
}
