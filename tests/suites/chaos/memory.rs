//! A daemon that runs out of memory. It dies and is restarted, as by systemd. Until it has enough
//! memory, no route to its peers is lost or wrong.
use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, Placed};
use lab::probe::ping;
use lab::wait::TIMEOUT;
use lab::{MemoryCgroup, Result, wait};

/// The number of peers that are added after the limit is set.
const NEW_PEERS: usize = 5_000;
/// The memory above its current use that the daemon can allocate.
const HEADROOM_KB: usize = 2_000;
/// `RestartSec` of the systemd unit.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// With a limit on the address space (`RLIMIT_AS` of getrlimit(2)), allocations and the start of
/// threads fail.
pub fn address_space_limit_loses_no_route() -> Result {
    let mut scenario = Scenario::new()?;
    // glibc reserves 64 MiB for each thread. If the limit prevents that, the rest of it would be
    // free.
    let one_arena = ["env", "MALLOC_ARENA_MAX=1"];
    let first = &mut scenario.cluster.members[0];
    first.stop(false)?;
    first.start_by(&one_arena)?;
    first.wait_ready(2)?;
    let limit = (scenario.memory_kb("VmSize:")? + HEADROOM_KB) * 1024;
    scenario.run(&one_arena, |member| {
        let prlimit = format!("prlimit --pid {} --as={limit}", member.pid()?);
        sh(member.node.space(), &prlimit).map(drop)
    })
}

/// With a limit on its cgroup, of version 1 or 2, the kernel kills the daemon.
pub fn cgroup_limit_loses_no_route() -> Result {
    let cgroup = MemoryCgroup::new()?;
    let mut scenario = Scenario::new()?;
    let anonymous = scenario.memory_kb("RssAnon:")?;
    cgroup.set_limit((anonymous + HEADROOM_KB) * 1024)?;
    scenario.run(&[], |member| cgroup.add(member.pid()?))
}

/// A cluster in which n1 gets many new peers while its memory is limited.
struct Scenario {
    cluster: Cluster,
    pods: Vec<Placed>,
    initial_nodes_file: String,
}

impl Scenario {
    fn new() -> Result<Scenario> {
        let cluster = Cluster::fixed("")?;
        let nodes_file = || fs::read_to_string("/etc/heddle/nodes.toml");
        Ok(Scenario {
            pods: cluster.pods()?,
            initial_nodes_file: cluster.members[0].node.run(nodes_file)?,
            cluster,
        })
    }

    /// A value of the daemon on n1 from proc_pid_status(5).
    fn memory_kb(&self, key: &str) -> Result<usize> {
        let pid = self.cluster.members[0].pid()?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        let number = line.and_then(|line| line.split_whitespace().next());
        Ok(number.context(key.to_owned())?.parse()?)
    }

    /// Restarts the daemon with the command prefix `wrapper`, calls `limit` after each start, and
    /// adds the peers.
    fn run(&mut self, wrapper: &[&str], limit: impl Fn(&Member) -> Result) -> Result {
        let initial = destinations(&self.cluster.members[0])?;
        self.cluster.members[0].stop(false)?;
        self.cluster.members[0].start_by(wrapper)?;
        // After the start, whose needs vary with the threads that overlap. A cgroup also counts the
        // kernel's memory for the fast path.
        self.cluster.members[0].wait_ready(2)?;
        limit(&self.cluster.members[0])?;
        let new_peers: String = (0..NEW_PEERS).map(nodes_file_entry).collect();
        self.write_nodes_file(&format!("{}{new_peers}", self.initial_nodes_file))?;
        let complete = with_new_peers(&initial);
        wait::until(TIMEOUT, "end of the daemon by the limit", || {
            ensure!(
                !self.cluster.members[0].running()?.is_running(),
                "the daemon is running"
            );
            Ok(())
        })?;
        let mut deaths = 0;
        for _ in 0..crate::chaos::seconds(4) {
            std::thread::sleep(RESTART_INTERVAL);
            let first = &mut self.cluster.members[0];
            if first.pid().is_err() {
                deaths += 1;
                // Errors are expected here: the daemon can already be dead, or die again at once.
                drop(first.stop(true));
                first.start_by(wrapper)?;
                drop(limit(first));
            }
            let now = destinations(first)?;
            let lost: Vec<_> = initial.difference(&now).collect();
            let wrong: Vec<_> = now.difference(&complete).collect();
            ensure!(
                lost.is_empty() && wrong.is_empty(),
                "lost: {lost:?}, wrong: {wrong:?}"
            );
            ping(self.pods[0].pod.space(), self.pods[2].addresses[0])?;
        }
        self.remove_limit(deaths, &complete)
    }

    /// Starts the daemon without a limit, and waits for all peers.
    fn remove_limit(&mut self, deaths: usize, complete: &BTreeSet<String>) -> Result {
        let start = Instant::now();
        let first = &mut self.cluster.members[0];
        drop(first.stop(true));
        first.start()?;
        wait::until(TIMEOUT, "routes to all peers", || {
            let now = destinations(first)?;
            ensure!(
                now == *complete,
                "{} of {} destinations",
                now.len(),
                complete.len()
            );
            Ok(())
        })?;
        println!(
            "out of memory {deaths} times in {} s, no route lost or wrong; all {NEW_PEERS} new peers {:.1} s after the limit was removed",
            crate::chaos::seconds(4),
            start.elapsed().as_secs_f64()
        );
        Ok(())
    }

    fn write_nodes_file(&self, text: &str) -> Result {
        self.cluster.members[0].node.run(|| -> Result {
            fs::write("/etc/heddle/nodes.new", text)?;
            Ok(fs::rename(
                "/etc/heddle/nodes.new",
                "/etc/heddle/nodes.toml",
            )?)
        })
    }
}

/// The pod CIDR and the endpoint of a new peer.
fn new_peer(number: usize) -> (String, String) {
    let (offset, high, low) = (number * 4, number >> 8, number & 255);
    (
        format!("10.32.{}.{}/30", 64 + (offset >> 8), offset & 255),
        format!("198.18.{high}.{low}"),
    )
}

fn nodes_file_entry(number: usize) -> String {
    let (cidr, endpoint) = new_peer(number);
    format!(
        "[[node]]\nname = \"p{number}\"\nendpoints = [\"{endpoint}\"]\npod_cidrs = [\"{cidr}\"]\n"
    )
}

/// The destinations of the daemon's routes, and, with the prefix `to `, of its FDB entries.
fn destinations(member: &Member) -> Result<BTreeSet<String>> {
    let text = sh(
        member.node.space(),
        "ip route show protocol 176 type unicast; ip -6 route show protocol 176 type unicast; bridge fdb show dev vxlan.heddle",
    )?;
    let destinations = text.lines().map(|line| match line.split_once(" dst ") {
        Some((_, to)) => format!("to {}", to.split(' ').next().unwrap_or_default()),
        None => line.split(' ').next().unwrap_or_default().to_owned(),
    });
    Ok(destinations.collect())
}

/// The same with those of all new peers.
fn with_new_peers(initial: &BTreeSet<String>) -> BTreeSet<String> {
    let new = (0..NEW_PEERS).map(new_peer);
    let new = new.flat_map(|(cidr, endpoint)| [cidr, format!("to {endpoint}")]);
    initial.iter().cloned().chain(new).collect()
}
