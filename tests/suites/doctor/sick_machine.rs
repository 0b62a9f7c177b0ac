//! Faults of the machine itself.

use lab::Result;
use lab::inspect::sh;

use super::wait_for_first_problem;
use crate::host::{single_node, start};

pub fn hung_daemon_and_unwritable_disks_are_reported() -> Result {
    let mut cluster = single_node("")?;
    let node = cluster.members[0].node.space().clone();
    sh(
        &node,
        "for dir in /run/heddle /var/lib/cni/networks; do mkdir -p $dir; mount -t tmpfs -o size=1m,mode=755 lab $dir; done",
    )?;
    start(&mut cluster)?;
    let member = &cluster.members[0];
    member.pause(true)?;
    let reported = wait_for_first_problem(member, "it runs, but hangs");
    member.pause(false)?;
    reported?;
    sh(&node, "! head -c 2M /dev/zero >/run/heddle/filler")?;
    wait_for_first_problem(member, "/run/heddle: the file system is full")?;
    sh(&node, "mount -o remount,ro /var/lib/cni/networks")?;
    wait_for_first_problem(member, "the file system is read-only")
}
