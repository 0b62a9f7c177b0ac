//! The name servers of the host, and the `resolv.conf` of containers on a host with a local resolver, such as systemd-resolved.
//!
//! dockerd sends queries for a loopback address from the namespace of the host, where they cannot be told from others. On such a host,
//! the driver replaces Docker's resolver in the container's file. Docker writes it last while the runtime creates the container, some
//! milliseconds before the program starts, and without a call to the driver.

use std::fs::File;
use std::io::Write;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use cni::files;
use model::host::resolver_files::parse_servers;
use serde_json::Value;
use tokio::time::sleep;

use super::api;
use super::endpoint::Endpoint;
use super::error::Error;

const DOCKER_RESOLVER: &str = "nameserver 127.0.0.11";
const HEADER: &str = "# Heddle's DNS server replaces those of Docker.";
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const START_TIMEOUT: Duration = Duration::from_secs(30);

pub fn servers_of_host() -> Vec<IpAddr> {
    let text = files::read_text(Path::new("/etc/resolv.conf")).unwrap_or_default();
    parse_servers(&text).iter().map(SocketAddr::ip).collect()
}

/// Makes a starting or running container use the daemon, if the redirection does not reach its queries.
pub async fn adapt(endpoint: &Endpoint, container: &str) -> Result<(), Error> {
    let resolvers = &endpoint.details.resolvers;
    let first = resolvers.iter().find(|resolver| resolver.is_ipv4());
    if first.is_some_and(|resolver| !resolver.is_loopback()) {
        return Ok(());
    }
    let Some(server) = endpoint.ips().find_map(|ip| endpoint.name_server(ip)) else {
        return Ok(());
    };
    let Some(path) = replaceable_file(container).await? else {
        return Ok(());
    };
    let start = Instant::now();
    while start.elapsed() < START_TIMEOUT {
        let Ok(text) = files::read_text(&path) else {
            break;
        };
        if text.starts_with(HEADER) {
            break;
        }
        if text.contains(DOCKER_RESOLVER) {
            // The file is mounted in the container, so it is overwritten. The new text is longer, and no reader sees an empty file.
            // Docker lists Google's IPv6 servers after its own, and musl would ask all of them.
            let others = text.replace("nameserver ", "#nameserver ");
            let text = format!("{HEADER}\nnameserver {server}\n{others}");
            let file = File::options().write(true).open(&path);
            return file
                .and_then(|mut file| file.write_all(text.as_bytes()))
                .map_err(Error::io(format!("write {}", path.display())));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// The container's file, unless it has `--dns`, or needs Docker's resolver for another network. The inspection of the container has all
/// of this, but would wait until the program runs.
async fn replaceable_file(container: &str) -> Result<Option<PathBuf>, Error> {
    // `filters={"id":["CONTAINER"]}`
    let query = format!("/containers/json?all=1&filters=%7B%22id%22:%5B%22{container}%22%5D%7D");
    let listed: Value = api::get(&query).await?.unwrap_or_default();
    let networks = listed[0]["NetworkSettings"]["Networks"].as_object();
    if networks.is_none_or(|networks| networks.len() > 1) {
        return Ok(None);
    }
    let directory = containers_directory().await?.join(container);
    let settings = files::read(&directory.join("hostconfig.json"));
    let settings = settings.map_err(Error::io(format!("read {}", directory.display())))?;
    let settings: Value = serde_json::from_slice(&settings)?;
    Ok(settings["Dns"][0]
        .is_null()
        .then(|| directory.join("resolv.conf")))
}

async fn containers_directory() -> Result<PathBuf, Error> {
    let info: Value = api::get("/info").await?.unwrap_or_default();
    let root = info["DockerRootDir"].as_str().unwrap_or("/var/lib/docker");
    Ok(Path::new(root).join("containers"))
}
