//! Sets up Docker and a test image on a machine.
use super::Machine;
use crate::{Fabric, Result};

/// A script that creates the containers' root directory.
pub const IMAGE: &str = "mkdir -p /root/image/bin /root/image/www; cp /bin/busybox /root/image/bin; ln -s busybox /root/image/bin/sh";
/// A script that starts Docker and imports the image. A machine keeps its files on an overlayfs and
/// has no cgroup controllers, so the script selects the vfs and cgroupfs drivers.
pub const DOCKER: &str = r#"
echo '{"storage-driver": "vfs", "exec-opts": ["native.cgroupdriver=cgroupfs"]}' >/etc/docker/daemon.json
systemctl enable --now docker
tar -C /root/image -c . | docker import - busybox"#;
/// Prepares the machine and the `busybox` image, which is built locally because no registry is
/// reachable. The entry in /etc/hosts keeps sudo from complaining about the hostname.
const PREPARATION: &str = r#"
systemctl enable --now dbus.socket systemd-resolved
ln -s busybox /root/image/bin/wget
echo "127.0.1.1 $(hostname)" >>/etc/hosts"#;

/// Boots a machine with Docker, set up as the tutorial for hosts expects.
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
