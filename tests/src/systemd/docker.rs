//! Docker on a machine.
use super::Machine;
use crate::{Fabric, Result};

/// The root directory of the containers.
pub const IMAGE: &str = "mkdir -p /root/image/bin /root/image/www; cp /bin/busybox /root/image/bin; ln -s busybox /root/image/bin/sh";
/// A machine's files are on an overlay, and it has no cgroup controllers.
pub const DOCKER: &str = r#"
echo '{"storage-driver": "vfs", "exec-opts": ["native.cgroupdriver=cgroupfs"]}' >/etc/docker/daemon.json
systemctl enable --now docker
tar -C /root/image -c . | docker import - busybox"#;
/// No registry is reachable, so the image `busybox` is made here. sudo complains if it cannot
/// resolve the host's name.
const PREPARATION: &str = r#"
systemctl enable --now dbus.socket systemd-resolved
ln -s busybox /root/image/bin/wget
echo "127.0.1.1 $(hostname)" >>/etc/hosts"#;

/// A machine as the tutorial for hosts expects it.
pub fn docker_machine(
    system: &str,
    fabric: &Fabric,
    name: &str,
    switch: u8,
    host: u8,
) -> Result<Machine> {
    let machine = Machine::with_system(system, fabric, name, switch, host)?;
    machine.sh(&[IMAGE, PREPARATION, DOCKER].join("\n"))?;
    Ok(machine)
}
