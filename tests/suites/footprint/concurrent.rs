//! The work of an ADD does not grow with the number of concurrent ones.
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::{process, thread};

use anyhow::{Context, ensure};
use lab::inspect::{conntrack, sh};
use lab::wait::{self, TIMEOUT};
use lab::{Call, Effect, Fault, Node, Plugins, Reply, Result, conf, send_all};
use serde_json::json;

/// All pods have their leases before the first of them walks through the conntrack entries.
pub fn concurrent_adds_share_one_conntrack_scan() -> Result {
    const PODS: usize = 8;
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    // With `ipMasq`, ADD saves a record between its lease and the walk.
    let conf = conf::bridge(json!({"ipMasq": true, "ipam": conf::dual_stack()}));
    sh(
        node.space(),
        "entry='conntrack -I -t 600 -p udp --sport 1 --dport 2'
         for source in 192.0.2.2 10.88.0.4; do $entry -s $source -d 192.0.2.1; done
         $entry -s fd88::6 -d 2001:db8::1",
    )?;
    let mut pods = Vec::new();
    for number in 0..PODS {
        pods.push(node.pod(&format!("pod{number}"))?);
    }
    let calls: Vec<_> = pods
        .iter()
        .map(|pod| plugins.call("ADD", &conf).pod(pod).traced())
        .collect();
    let notes = (0..16).map(|digit| format!("/run/heddle-cni/clean-addresses-{digit:x}"));
    let locks = notes
        .map(|path| lock(&node, &path))
        .collect::<Result<Vec<_>>>()?;
    let replies = send_while_locked(&calls, &locks, || {
        let records = node.run(|| fs::read_dir("/run/heddle-cni/rules").map(Iterator::count))?;
        ensure!(records == PODS, "{records} records");
        Ok(())
    })?;

    let with = |text| replies.iter().filter(|reply| has(reply, text)).count();
    let sweeps = with(r#""/run/heddle-cni/rules", O_RDONLY"#);
    ensure!(sweeps == 1, "{sweeps} calls have listed the records");
    // The two pods whose addresses have entries delete them.
    let listings = with("IPCTNL_MSG_CT_GET");
    ensure!(listings <= 3, "{listings} calls have listed the entries");
    let left = conntrack(node.space())?;
    let entries = left.lines().filter(|line| line.contains("dport=2 "));
    ensure!(entries.count() == 1 && left.contains("192.0.2.2"), "{left}");
    Ok(())
}

pub fn add_polls_briefly_and_then_blocks_on_a_lock() -> Result {
    for path in [
        "/run/heddle-cni/host.lock",
        "/var/lib/cni/networks/lab/lock",
    ] {
        let node = Node::new("node")?;
        let plugins = Plugins::heddle(&node)?;
        let pod = node.pod("pod")?;
        let call = plugins.call("ADD", &conf::bridge(json!({}))).pod(&pod);
        let file = lock(&node, path)?;
        let inode = file.metadata()?.ino();
        let replies = send_while_locked(&[call.traced()], &[file], || expect_waiter(inode))?;
        let sleeps = replies[0].trace.count(&["nanosleep", "clock_nanosleep"]);
        ensure!((1..30).contains(&sleeps), "{sleeps} sleeps for {path}");
    }
    Ok(())
}

/// A runtime's limit on processes also counts threads.
pub fn add_polls_for_a_lock_if_no_thread_can_start() -> Result {
    let mut refusals = 0;
    // musl uses the first call, and glibc the second.
    for syscall in ["clone", "clone3"] {
        let node = Node::new("node")?;
        let plugins = Plugins::heddle(&node)?;
        let pod = node.pod("pod")?;
        let fault = Fault {
            syscall: syscall.to_owned(),
            effect: Effect::Fails("EAGAIN"),
            nth: 1,
        };
        let call = plugins.call("ADD", &conf::bridge(json!({}))).pod(&pod);
        let file = lock(&node, "/run/heddle-cni/host.lock")?;
        let inode = file.metadata()?.ino();
        let replies = send_while_locked(&[call.fault(fault)], &[file], || {
            let refused = sh(node.space(), "grep -q INJECTED /run/lab-strace.*");
            refused.map(drop).or_else(|_| expect_waiter(inode))
        })?;
        refusals += usize::from(has(&replies[0], "INJECTED"));
    }
    ensure!(refusals > 0, "each call has started its thread");
    Ok(())
}

/// Each concurrent ADD would make the repair read the rules of all pods again.
pub fn first_add_repairs_only_tables_of_an_earlier_boot() -> Result {
    let node = Node::new("node")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(json!({"ipMasq": true}));
    let repairs_in_add = |name: &str| -> Result<bool> {
        let pod = node.pod(name)?;
        let reply = plugins.call("ADD", &conf).pod(&pod).traced().send()?;
        reply.done()?;
        // Only the repair reads rules.
        Ok(has(&reply, "NFT_MSG_GETRULE"))
    };
    ensure!(!repairs_in_add("first")?, "a repair without tables");
    sh(node.space(), "rm -r /run/heddle-cni")?;
    ensure!(repairs_in_add("second")?, "no repair of existing tables");
    Ok(())
}

/// Creates a file of the node, and locks it exclusively.
fn lock(node: &Node, path: &str) -> Result<File> {
    let (directory, _) = path.rsplit_once('/').context("no directory")?;
    node.run(|| {
        fs::create_dir_all(directory)?;
        let file = File::create(path)?;
        file.lock()?;
        Ok(file)
    })
}

/// Fails unless a process is blocked on this case's lock of the file with this inode.
///
/// `/proc/locks` also lists the locks of other cases, whose nodes use the same inode numbers. A
/// waiter's line follows the holder's, and each case is a process.
fn expect_waiter(inode: u64) -> Result {
    let locks = fs::read_to_string("/proc/locks")?;
    let (holder, file) = (format!(" WRITE {} ", process::id()), format!(":{inode} "));
    let is_ours = |line: &&str| line.contains(&holder) && line.contains(&file);
    let next = locks.lines().skip_while(|line| !is_ours(line)).nth(1);
    let has_waiter = next.is_some_and(|line| line.contains("->"));
    ensure!(has_waiter, "nobody waits: {locks}");
    Ok(())
}

/// Makes the calls, which must succeed, and releases the locks as soon as `are_waiting` succeeds.
fn send_while_locked(
    calls: &[Call],
    locks: &[File],
    are_waiting: impl Fn() -> Result,
) -> Result<Vec<Reply>> {
    let replies = thread::scope(|scope| {
        let sender = scope.spawn(|| send_all(calls));
        let waited = wait::until(TIMEOUT, "waiting calls", are_waiting);
        locks.iter().try_for_each(File::unlock)?;
        let replies = sender.join().ok().context("the sender has panicked")?;
        waited.and(replies)
    })?;
    replies.iter().try_for_each(Reply::done)?;
    Ok(replies)
}

/// Whether a system call of the plugin contains `text`.
fn has(reply: &Reply, text: &str) -> bool {
    reply.trace.lines().iter().any(|line| line.contains(text))
}
