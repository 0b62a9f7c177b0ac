//! A network driver for podman 5, which doesn't support CNI. It is a netavark plugin that runs the
//! CNI plugins in a conflist.
//!
//! netavark and podman execute it with `info`, `create`, `setup NETNS` or `teardown NETNS`, and
//! exchange JSON on stdin and stdout (`plugin-API.md` in github.com/containers/netavark). Results
//! are cached just as a CNI runtime would cache them, so GC and `heddle pods` see the containers.

mod chosen_servers;
mod network;
mod precedence;
mod request;
mod settings;
mod siblings;
mod sqlite;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::{Value, json};

pub use self::chosen_servers::CHOSEN_SERVERS;
pub(crate) use self::network::create;
pub use self::network::{CONFLIST_OPTION, DRIVER, NETWORKS_DIR, network_file, networks};
pub use self::precedence::{EARLY_ALL, EARLY_IPV4, EARLY_PORTS};
pub(crate) use self::request::Request;

use crate::files::{self, Limit};
use crate::runtime::{CACHE_DIR, Conflist, Runtime, RuntimeConf, cache};
use crate::serve::write_stdout;
use crate::{AddResult, Code, Error, Result, format_json, warn};

/// Where to look for plugins that aren't next to this binary.
const PLUGIN_DIRS: [&str; 3] = ["/opt/cni/bin", "/usr/lib/cni", "/usr/libexec/cni"];

/// Has an entry for each link in our network namespace. We avoid `/sys`, which may have been
/// mounted in another namespace.
const LINKS: &str = "/proc/sys/net/ipv4/conf";

/// How long a container waits for the node to become ready. Stays below systemd's 90 s start
/// timeout for units.
const NODE_TIMEOUT: Duration = Duration::from_secs(60);
const NODE_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The driver's entry point. `args` are the arguments after the driver's name.
pub fn run(args: &[String]) -> ExitCode {
    let (document, code) = match execute(args) {
        Ok(None) => return ExitCode::SUCCESS,
        Ok(Some(document)) => (document, ExitCode::SUCCESS),
        Err(error) => (json!({"error": error.to_string()}), ExitCode::FAILURE),
    };
    match write_stdout(&format_json(&document)) {
        Ok(()) => code,
        Err(error) => {
            warn(format_args!("cannot write the result to stdout: {error}"));
            ExitCode::FAILURE
        }
    }
}

/// Runs the command in `args`, and returns the document to print, if the command has one.
fn execute(args: &[String]) -> Result<Option<Value>> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args[..] {
        ["info"] => Ok(Some(
            json!({"version": env!("CARGO_PKG_VERSION"), "api_version": "1.0.0"}),
        )),
        ["create"] => create(read_stdin()?).map(Some),
        ["setup", netns] => setup(&Request::new(&read_stdin()?, netns)?).map(Some),
        ["teardown", netns] => teardown(&Request::new(&read_stdin()?, netns)?).map(|()| None),
        _ => Err(Error::new(
            Code::InvalidEnvironment,
            "this is the network driver for podman: its arguments are info, create, setup NETNS or teardown NETNS",
        )),
    }
}

fn read_stdin() -> Result<Value> {
    let invalid = |why: String| Error::new(Code::Decode, format!("cannot read the request: {why}"));
    let mut bytes = Vec::new();
    files::read_stream(io::stdin().lock(), Limit::Call, &mut bytes)
        .map_err(|error| invalid(error.to_string()))?;
    serde_json::from_slice(&bytes).map_err(|error| invalid(error.to_string()))
}

/// The `setup` command: runs ADD on the conflist's plugins and returns the result in netavark's
/// format.
fn setup(request: &Request) -> Result<Value> {
    wait_for_first_status(&load(&request.conflist)?);
    // The daemon may have written another conflist during the wait.
    let list = load(&request.conflist)?;
    let runtime = runtime();
    let mut conf = request.runtime_conf(&list.name)?;
    precedence::mark(&mut conf);
    siblings::adapt(&runtime, &list, &mut conf);
    let servers = servers_of_user(&list, &conf)?;
    if !servers.is_empty() {
        let servers: Vec<_> = servers.iter().map(ToString::to_string).collect();
        conf.args.push((CHOSEN_SERVERS.into(), servers.join(",")));
    }
    delete_previous_attachment(&runtime, &list, &conf)?;
    let mut result = add_despite_orphans(&runtime, &list, &conf)?;
    // If a sibling already uses the result's name servers, `adapt` may have picked a replacement.
    // That is an IPv4 address, so a container without IPv4 can't use it.
    if let Some(server) = siblings::name_server(&conf)
        && result.ips.iter().any(|ip| ip.address.is_ipv4())
    {
        result.dns.nameservers = vec![server.clone()];
    }
    // The daemon cannot reach a server on the container's loopback address. It then refuses all but
    // the cluster's names, and the C library asks the next of its three servers.
    if servers.iter().any(IpAddr::is_loopback) {
        let chosen = Vec::from_iter(servers.iter().map(IpAddr::to_string));
        let own = &mut result.dns.nameservers;
        // A user who lists the daemon too has chosen its place.
        let is_listed = own.iter().any(|server| chosen.contains(server));
        own.truncate(usize::from(!is_listed));
        own.extend(chosen);
    }
    Ok(status(&result))
}

/// The name servers that the user has chosen. If the daemon is not the container's name server,
/// podman applies them itself, so the result is empty.
fn servers_of_user(list: &Conflist, conf: &RuntimeConf) -> Result<Vec<IpAddr>> {
    let first_plugin = list.plugins.first();
    if first_plugin.is_none_or(|plugin| plugin.string("networkSocket").is_none()) {
        return Ok(Vec::new());
    }
    chosen_servers::find(&conf.attachment.container_id)
}

/// Runs DEL if this attachment is still cached. netavark skips the teardown when the namespace is
/// gone, and podman then restarts the container with the same id.
fn delete_previous_attachment(
    runtime: &Runtime,
    list: &Conflist,
    conf: &RuntimeConf,
) -> Result<()> {
    // An invalid cached result also shows that there was an ADD.
    let is_new = matches!(runtime.cached_result(list, conf), Ok(None));
    if is_new {
        return Ok(());
    }
    let without_netns = RuntimeConf {
        netns: None,
        ..conf.clone()
    };
    runtime.del(list, &without_netns)
}

/// Runs ADD. On failure, cleans up after containers that were removed without a teardown, since
/// they may still hold the address or a port, and then retries once.
fn add_despite_orphans(
    runtime: &Runtime,
    list: &Conflist,
    conf: &RuntimeConf,
) -> Result<AddResult> {
    let error = match add(runtime, list, conf) {
        Ok(result) => return Ok(result),
        Err(error) => error,
    };
    let deleted = delete_orphans(runtime, list);
    if deleted == 0 {
        return Err(error);
    }
    add(runtime, list, conf)
}

/// Waits for the daemon's first report since boot that the node is ready. systemd starts podman's
/// units at the same time as the daemon, and podman doesn't retry a failed setup. If the wait times
/// out, ADD reports the cause.
fn wait_for_first_status(list: &Conflist) {
    // Only the daemon's conflist names a status file. The file is below `/run`, so it is missing
    // after a boot.
    let first_plugin = list.plugins.first();
    let Some(file) = first_plugin.and_then(|plugin| plugin.string("statusFile")) else {
        return;
    };
    let start = Instant::now();
    while !Path::new(file).exists() && start.elapsed() < NODE_TIMEOUT {
        sleep(NODE_POLL_INTERVAL);
    }
}

/// Runs ADD, and undoes it with DEL if it fails: no teardown follows a failed setup.
fn add(runtime: &Runtime, list: &Conflist, conf: &RuntimeConf) -> Result<AddResult> {
    runtime.add(list, conf).inspect_err(|_| {
        if let Err(error) = runtime.del(list, conf) {
            warn(format_args!("cannot revert the setup: {error}"));
        }
    })
}

/// Deletes the attachments of containers that were removed without a teardown. Returns how many
/// were deleted.
fn delete_orphans(runtime: &Runtime, list: &Conflist) -> usize {
    let mut deleted = 0;
    for conf in runtime.attachments(&list.name) {
        if !is_orphan(runtime, list, &conf) {
            continue;
        }
        match runtime.del(list, &conf) {
            Ok(()) => deleted += 1,
            Err(error) => warn(format_args!(
                "cannot delete the attachment of the removed container {}: {error}",
                conf.attachment.container_id
            )),
        }
    }
    deleted
}

/// Whether an attachment has lost both its namespace and a host link. A missing path alone proves
/// nothing: it may exist in another mount namespace.
fn is_orphan(runtime: &Runtime, list: &Conflist, conf: &RuntimeConf) -> bool {
    // Without a valid result, the host links are unknown, so the attachment is kept.
    let Ok(Some(result)) = runtime.cached_result(list, conf) else {
        return false;
    };
    let has_lost_netns = conf.netns.as_ref().is_some_and(|netns| !netns.exists());
    // An interface without a sandbox is on the host.
    let mut host_links = result
        .interfaces
        .iter()
        .filter(|interface| interface.sandbox.is_none());
    has_lost_netns && host_links.any(|link| !Path::new(LINKS).join(&link.name).exists())
}

/// The `teardown` command: runs DEL on the conflist's plugins.
fn teardown(request: &Request) -> Result<()> {
    let runtime = runtime();
    let list = match Conflist::load(&request.conflist) {
        Ok(list) => Some(list),
        // The daemon removes the conflist while the node must not assign addresses. Fall back to
        // the copy that ADD cached.
        Err(_) => cache::conflist(&runtime.cache_dir, &request.attachment),
    };
    // Without a copy in the cache, no setup has succeeded, so there is nothing to delete.
    let Some(list) = list else {
        return Ok(());
    };
    let conf = request.runtime_conf(&list.name)?;
    runtime.del(&list, &conf)?;
    if let Err(error) = siblings::hand_over_ports(&runtime, &list, &conf) {
        warn(format_args!(
            "cannot publish the ports through the container's other network: {error}"
        ));
    }
    Ok(())
}

/// Loads a conflist; code 50 with a remedy if it does not exist.
fn load(conflist: &Path) -> Result<Conflist> {
    if conflist.exists() {
        return Conflist::load(conflist);
    }
    Err(Error::new(
        Code::NotAvailable,
        format!(
            "this node is not ready, because {} does not exist: run `heddle init` or `heddle join`, or see `heddle status`",
            conflist.display()
        ),
    ))
}

/// A runtime that looks for plugins next to this binary, and then in [`PLUGIN_DIRS`].
fn runtime() -> Runtime {
    // If we can't find our own path, search only the standard directories. A missing plugin is
    // reported later.
    let program = std::env::current_exe().ok();
    let own = program.as_deref().and_then(Path::parent);
    let dirs = own.into_iter().chain(PLUGIN_DIRS.map(Path::new));
    Runtime {
        path: dirs.map(PathBuf::from).collect(),
        cache_dir: CACHE_DIR.into(),
    }
}

/// netavark's `StatusBlock`: the interfaces in the container, and the content of its resolv.conf.
fn status(result: &AddResult) -> Value {
    let mut interfaces = json!({});
    for (index, interface) in result.interfaces.iter().enumerate() {
        // An interface without a sandbox is on the host.
        if interface.sandbox.is_none() {
            continue;
        }
        let ips = result.ips.iter().filter(|ip| ip.interface == Some(index));
        let subnets: Value = ips
            .map(|ip| {
                let gateway = ip.gateway.map(|gateway| gateway.to_string());
                json!({"ipnet": ip.address.to_string(), "gateway": gateway})
            })
            .collect();
        let mac = interface.mac.as_deref().unwrap_or_default();
        interfaces[&interface.name] = json!({"mac_address": mac, "subnets": subnets});
    }
    json!({
        "dns_search_domains": result.dns.search,
        "dns_server_ips": result.dns.nameservers,
        "interfaces": interfaces,
    })
}
