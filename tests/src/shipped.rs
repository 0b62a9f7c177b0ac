//! The daemon as it is installed: with the capabilities of the shipped systemd unit, and with a
//! fast path that works with them.
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use serde_json::Value;

use crate::probe::{LossMeter, UdpEcho};
use crate::{Daemon, Result, Space, wait};

const UNIT: &str = include_str!("../../conf/heddle.service");
/// A new pod gets the programs after about 5 s.
const FAST_PATH_TIMEOUT: Duration = Duration::from_secs(60);

/// The capabilities of the daemon without the prefix `CAP_`, as Kubernetes names them.
pub fn capabilities() -> Vec<&'static str> {
    let lists = UNIT
        .lines()
        .filter_map(|line| line.strip_prefix("CapabilityBoundingSet="));
    lists
        .flat_map(str::split_whitespace)
        .map(|name| name.trim_start_matches("CAP_"))
        .collect()
}

/// Calls `start` with the command line that runs `program daemon` as root with only these
/// capabilities, in one process.
pub fn start_daemon(
    program: &str,
    capabilities: &[&str],
    start: impl FnOnce(&[&str]) -> Result<Daemon>,
) -> Result<Daemon> {
    let mut kept = String::from("--bounding-set=-all");
    kept.extend(
        capabilities
            .iter()
            .map(|name| format!(",+{}", name.to_lowercase())),
    );
    start(&[
        "setpriv",
        &kept,
        "--inh-caps=-all",
        "--no-new-privs",
        program,
        "daemon",
    ])
}

/// Sends datagrams from one pod to the address of another, until a counter of the fast path rises
/// in the `status` of a node: that of busy connections, or that of open pairs.
pub fn wait_for_fast_path(
    client: &Space,
    server: &Space,
    address: IpAddr,
    status: impl Fn() -> Result<Value>,
) -> Result {
    let packets = || -> Result<u64> {
        let fast_path = &status()?["fast_path"];
        ensure!(fast_path["problem"].is_null(), "{fast_path:#}");
        let busy = fast_path["packets"].as_u64();
        let open = fast_path["open_packets"].as_u64().unwrap_or_default();
        Ok(busy.with_context(|| format!("{fast_path:#}"))? + open)
    };
    let before = wait::until(FAST_PATH_TIMEOUT, "fast path", packets)?;
    let echo = UdpEcho::start(server, SocketAddr::new(address, 0))?;
    let _flow = LossMeter::start(client, echo.address())?;
    wait::until(FAST_PATH_TIMEOUT, "packet on the fast path", || {
        ensure!(packets()? > before, "the counter stays at {before}");
        Ok(())
    })
}
