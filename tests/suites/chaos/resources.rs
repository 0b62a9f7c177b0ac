//! No disk space, no file descriptors, and too many connections.
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use anyhow::ensure;
use lab::inspect::sh;
use lab::overlay::{Cluster, Member, REPAIR_TIMEOUT};
use lab::probe::ping;
use lab::wait::TIMEOUT;
use lab::{Result, wait};
use nix::unistd::Pid;

use crate::chaos::one_elector;

/// The elector runs out of disk space in its state directory, then in the runtime's configuration
/// directory, then in its run directory. It reports each, keeps running, and recovers when there is
/// space.
pub fn full_disk_is_reported_and_survived() -> Result {
    let mut cluster = Cluster::new(&one_elector())?;
    for directory in ["/var/lib/heddle", "/run/heddle", "/etc/cni/net.d"] {
        sh(
            cluster.members[0].node.space(),
            &format!("mkdir -p {directory}; mount -t tmpfs -o size=64k tmpfs {directory}"),
        )?;
    }
    cluster.start()?;
    cluster.ready()?;
    let fourth = Member::new(&cluster.fabric, "n4", 2, 14, &one_elector())?;
    cluster.members.push(fourth);
    full_state_directory(&mut cluster)?;
    full_configuration_directory(&cluster.members[0])?;
    full_run_directory(&cluster.members[0])
}

/// The elector cannot record new claims, so it grants none to n4, which is started here. Everything
/// that exists is kept, also over a restart.
fn full_state_directory(cluster: &mut Cluster) -> Result {
    let pods = cluster.members[..3]
        .iter()
        .map(|member| member.add_pod("pod"));
    let pods = pods.collect::<Result<Vec<_>>>()?;
    let cidrs = cluster.members[0].status()?["pod_cidrs"].clone();
    fill(&cluster.members[0], "/var/lib/heddle")?;
    wait_for_problem(&cluster.members[0], "No space left on device")?;
    cluster.members[0].pid()?;
    ping(pods[0].pod.space(), pods[2].addresses[0])?;
    cluster.members[2].wait_for("an established elector", |status| {
        status["peers"]["n1"]["state"] == "established"
    })?;
    let fourth = &mut cluster.members[3];
    fourth.start()?;
    wait_for_problem(fourth, "no subnet")?;
    std::thread::sleep(Duration::from_secs(3));
    ensure!(
        fourth.status()?["pod_cidrs"] == serde_json::json!([]),
        "{:#}",
        fourth.status()?
    );
    cluster.members[0].stop(true)?;
    cluster.members[0].start()?;
    wait_for_problem(&cluster.members[0], "No space left on device")?;
    let status = cluster.members[0].status()?;
    ensure!(status["pod_cidrs"] == cidrs, "{status:#}");
    ping(pods[2].pod.space(), pods[0].addresses[0])?;
    free(&cluster.members[0], "/var/lib/heddle")?;
    let start = Instant::now();
    cluster.ready()?;
    println!(
        "disk space available again: elector ready and new node with a CIDR after {:.1} s",
        start.elapsed().as_secs_f64()
    );
    ping(pods[0].pod.space(), pods[1].addresses[0]).map(drop)
}

fn full_configuration_directory(member: &Member) -> Result {
    delete_and_fill(member, "/etc/cni/net.d", "10-heddle.conflist")?;
    wait_for_problem(member, "10-heddle.conflist: cannot write the conflist")?;
    free(member, "/etc/cni/net.d")?;
    member.wait_ready(3).map(drop)
}

fn full_run_directory(member: &Member) -> Result {
    delete_and_fill(member, "/run/heddle", "cni-status")?;
    wait::until(TIMEOUT, "event about /run/heddle/cni-status", || {
        let events = member.heddle("events --json").ok()?;
        ensure!(
            events.contains("cannot write the response to the CNI command STATUS"),
            "{events}"
        );
        Ok(())
    })?;
    free(member, "/run/heddle")?;
    wait::until(TIMEOUT, "/run/heddle/cni-status", || {
        let text = sh(member.node.space(), "cat /run/heddle/cni-status")?;
        let status: serde_json::Value = text.parse()?;
        ensure!(status["code"].is_null(), "{text}");
        Ok(())
    })
}

/// Deletes a file and fills its file system. The daemon is suspended meanwhile, because it would
/// write the file again.
fn delete_and_fill(member: &Member, directory: &str, file: &str) -> Result {
    member.pause(true)?;
    sh(member.node.space(), &format!("rm {directory}/{file}"))?;
    fill(member, directory)?;
    member.pause(false)
}

/// Fills the file system of a directory, first in blocks, then to the last byte.
fn fill(member: &Member, directory: &str) -> Result {
    let script = format!(
        "dd if=/dev/zero of={directory}/filler-$$ bs=4k 2>/dev/null || dd if=/dev/zero of={directory}/filler-$$-bytes bs=1 2>/dev/null || true"
    );
    sh(member.node.space(), &script).map(drop)
}

fn free(member: &Member, directory: &str) -> Result {
    sh(member.node.space(), &format!("rm -f {directory}/filler-*")).map(drop)
}

fn wait_for_problem(member: &Member, text: &str) -> Result {
    member
        .wait_for(text, |status| status["problems"].to_string().contains(text))
        .map(drop)
}

/// A truncated state file: the daemon reports it, does not overwrite it, and uses it once it is
/// complete again.
pub fn damaged_state_file_is_reported_and_kept() -> Result {
    let mut cluster = Cluster::new(&one_elector())?;
    cluster.start()?;
    cluster.ready()?;
    let pods = cluster.pods()?;
    let third = &mut cluster.members[2];
    let cidrs = third.status()?["pod_cidrs"].clone();
    third.stop(false)?;
    sh(
        third.node.space(),
        "cd /var/lib/heddle; cp gossip.json complete; head -c 100 complete >gossip.json",
    )?;
    third.start()?;
    wait_for_problem(third, "gossip.json: the file is damaged")?;
    third.pid()?;
    ping(pods[2].pod.space(), pods[0].addresses[0])?;
    sh(
        third.node.space(),
        "cd /var/lib/heddle; mv complete gossip.json",
    )?;
    let status = third.wait_ready(2)?;
    ensure!(status["pod_cidrs"] == cidrs, "{status:#}");
    Ok(())
}

/// The limit on open files is below the number of files that the daemon has open.
pub fn routes_are_repaired_without_free_descriptors() -> Result {
    let cluster = Cluster::fixed("")?;
    let pods = cluster.pods()?;
    let third = &cluster.members[2];
    let pid = third.pid()?;
    let set_limit = |limit: usize| {
        sh(
            third.node.space(),
            &format!("prlimit --pid {pid} --nofile={limit}:4096"),
        )
    };
    let routes = || sh(third.node.space(), "ip route show protocol 176 | sort");
    let before = routes()?;
    set_limit(open_files(pid)?.saturating_sub(1))?;
    // The flush fails if the daemon replaces a nexthop at the same time.
    sh(
        third.node.space(),
        "ip nexthop flush protocol 176 || true; nft flush ruleset",
    )?;
    let start = Instant::now();
    wait::until(REPAIR_TIMEOUT, "repaired routes", || {
        let now = routes()?;
        ensure!(now == before, "{now}");
        Ok(())
    })?;
    let repair = start.elapsed();
    std::thread::sleep(Duration::from_secs(2));
    third.pid()?;
    ping(pods[2].pod.space(), pods[0].addresses[0])?;
    set_limit(1024)?;
    third.wait_ready(2)?;
    println!(
        "without free descriptors, routes were repaired after {} ms",
        repair.as_millis()
    );
    Ok(())
}

fn open_files(pid: Pid) -> Result<usize> {
    Ok(std::fs::read_dir(format!("/proc/{pid}/fd"))?.count())
}

/// Hundreds of connections without a complete request, on the socket and on the TCP port. The
/// daemon limits their number, still answers, and closes them.
pub fn idle_connections_do_not_block_the_status_api() -> Result {
    const CONNECTIONS: usize = 300;
    let cluster = Cluster::fixed("http = \"127.0.0.1:9946\"")?;
    let first = &cluster.members[0];
    let pid = first.pid()?;
    let initial = open_files(pid)?;
    let start = Instant::now();
    let mut connections: Vec<(UnixStream, TcpStream)> = first.node.run(|| -> Result<_> {
        let connect = |number: usize| -> Result<_> {
            let mut unix = UnixStream::connect("/run/heddle/heddle.sock")?;
            let mut tcp = TcpStream::connect("127.0.0.1:9946")?;
            if number.is_multiple_of(2) {
                // These fail if the daemon has already closed the connection.
                drop(unix.write_all(b"GET /status HT"));
                drop(tcp.write_all(b"GET /status HTTP/1.1\r\nHost: localhost\r\nX: "));
            }
            Ok((unix, tcp))
        };
        (0..CONNECTIONS).map(connect).collect()
    })?;
    let status = first.status()?;
    ensure!(status["ready"] == true, "{status:#}");
    let response_time = start.elapsed();
    let open = open_files(pid)?;
    ensure!(
        open < initial + 150,
        "{open} open files, at first {initial}"
    );
    // The daemon closes connections without a complete request after 10 s.
    wait::until(TIMEOUT, "closed idle connections", || {
        let open = open_files(pid)?;
        ensure!(open < initial + 10, "{open} open files, at first {initial}");
        Ok(())
    })?;
    let (_, last) = connections.last_mut().unwrap();
    last.set_read_timeout(Some(TIMEOUT))?;
    ensure!(
        last.read_to_end(&mut Vec::new()).is_ok(),
        "an idle connection is still open"
    );
    println!(
        "{} idle connections: {open} open files, status after {} ms",
        2 * CONNECTIONS,
        response_time.as_millis()
    );
    Ok(())
}
