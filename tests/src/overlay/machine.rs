//! A host that can lose its power or its disk, and move to another address.

use std::time::Duration;

use anyhow::{Context, ensure};
use netlink::{Mac, link};
use nix::sys::signal::{SIGKILL, SIGTERM};

use super::{Member, PROGRAM};
use crate::inspect::sh;
use crate::network::{get, next_mac};
use crate::{Disk, Fabric, Node, Plugins, Result, Trust, find};

/// The directories that a disk image of a node contains.
const IMAGE: &str = "etc/heddle etc/cni var/lib/heddle var/lib/cni";
/// `tar` exits with 1 if a file has changed meanwhile.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(20);

/// Where a machine is connected to the fabric.
#[derive(Clone, Copy, Debug)]
pub struct Place {
    pub switch: u8,
    /// The host number in the subnets of the switch.
    pub number: u8,
}

/// A host without a configuration, whose files survive its boots. Each boot has new namespaces, an
/// empty `/run` and another boot id.
#[derive(Debug)]
pub struct Machine {
    name: String,
    fabric: Fabric,
    place: Place,
    mac: Mac,
    trust: Trust,
    /// `None` until the first boot with a new disk.
    disk: Option<Disk>,
    /// `None` without power.
    member: Option<Member>,
    /// The logs of the daemons that have ended.
    earlier_logs: String,
}

impl Machine {
    /// A machine that is switched off.
    pub fn new(fabric: &Fabric, name: &str, place: Place) -> Machine {
        Machine {
            name: name.to_owned(),
            fabric: fabric.clone(),
            place,
            mac: next_mac(),
            trust: Trust::default(),
            disk: None,
            member: None,
            earlier_logs: String::new(),
        }
    }

    /// Sets the machine's [`Trust`]. It takes effect at the next boot.
    pub fn set_trust(&mut self, trust: Trust) {
        self.trust = trust;
    }

    /// Its name, also that of its port on the switch.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Where it is connected.
    pub fn place(&self) -> Place {
        self.place
    }

    pub fn is_on(&self) -> bool {
        self.member.is_some()
    }

    /// Whether a daemon was started in this boot, and not stopped.
    pub fn has_daemon(&self) -> bool {
        self.member().is_ok_and(|member| member.daemon.is_some())
    }

    /// The node of the current boot.
    pub fn member(&self) -> Result<&Member> {
        let member = self.member.as_ref();
        member.with_context(|| format!("{} is switched off", self.name))
    }

    /// The same, to start its daemon.
    pub fn member_mut(&mut self) -> Result<&mut Member> {
        let member = self.member.as_mut();
        member.with_context(|| format!("{} is switched off", self.name))
    }

    /// Runs a shell script on it.
    pub fn sh(&self, script: &str) -> Result<String> {
        sh(self.member()?.node.space(), script)
    }

    /// Switches it on, with today's programs. The daemon is not started.
    pub fn boot(&mut self) -> Result {
        let is_new = self.disk.is_none();
        let disk = self.disk.take().map_or_else(Disk::new, Ok)?;
        let node = Node::on_disk(&self.name, self.disk.insert(disk))?;
        node.space().set_trust(self.trust);
        if is_new {
            let script = "rm -rf /etc/heddle /var/lib/heddle /etc/resolv.conf
                echo nameserver 127.0.0.1 >/etc/resolv.conf";
            sh(node.space(), script)?;
        }
        let script = "cat /proc/sys/kernel/random/uuid >/run/boot_id
            mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
            rm -f /opt/cni/bin/* /opt/cni/heddle";
        sh(node.space(), script)?;
        self.connect(&node)?;
        node.add_program(&find::heddle()?, PROGRAM)?;
        self.member = Some(Member {
            plugins: Plugins::heddle(&node)?,
            node,
            daemon: None,
            busy: None,
        });
        Ok(())
    }

    fn connect(&self, node: &Node) -> Result {
        let Place { switch, number } = self.place;
        let bridge = format!("sw{switch}");
        let router = self.fabric.space();
        router.connect(&self.name, Some(&bridge), node.space(), "eth0")?;
        let mut netlink = node.space().netlink()?;
        let uplink = get(&mut netlink, "eth0")?.index;
        netlink.execute(vec![link::set_mac(uplink, self.mac)])?;
        self.fabric.address(node, switch, number)
    }

    /// As [`Member::stop`], and keeps the log.
    pub fn stop(&mut self, kill: bool) -> Result {
        let signal = if kill { SIGKILL } else { SIGTERM };
        let daemon = self.member_mut()?.daemon.as_mut();
        let daemon = daemon.context("the daemon was not started")?;
        ensure!(daemon.is_running(), "the daemon has exited by itself");
        daemon.signal(signal)?;
        daemon.wait();
        self.release_daemon()
    }

    /// Keeps the log of a daemon that a command has stopped, so that another one can start.
    pub fn release_daemon(&mut self) -> Result {
        let log = self.member()?.log();
        self.earlier_logs += &log;
        self.earlier_logs += "--- the daemon has ended\n";
        self.member_mut()?.daemon = None;
        Ok(())
    }

    /// Cuts the power: no peer is told, and no runtime calls DEL.
    pub fn power_off(&mut self) -> Result {
        let mut netlink = self.fabric.space().netlink()?;
        let port = get(&mut netlink, &self.name)?.index;
        netlink.execute(vec![link::delete(port)])?;
        if self.has_daemon() {
            self.stop(true)?;
        }
        self.member = None;
        Ok(())
    }

    /// Gives a machine without power an empty disk.
    pub fn replace_disk(&mut self) {
        self.disk = None;
    }

    /// Copies the configuration and the state of another machine, as a disk image does.
    pub fn copy_disk_of(&self, original: &Machine) -> Result {
        let image = tempfile::NamedTempFile::new()?;
        let path = image.path().display();
        crate::wait::until(IMAGE_TIMEOUT, "consistent image", || {
            original.sh(&format!("tar -cf {path} -C / {IMAGE}"))
        })?;
        self.sh(&format!("tar -xf {path} -C /")).map(drop)
    }

    /// Gives it other addresses: at once if it has power, otherwise at its next boot.
    pub fn move_to(&mut self, place: Place) -> Result {
        self.place = place;
        let Some(member) = &self.member else {
            return Ok(());
        };
        self.sh("ip address flush dev eth0 scope global")?;
        let script = format!("ip link set {} master sw{}", self.name, place.switch);
        sh(self.fabric.space(), &script)?;
        self.fabric
            .address(&member.node, place.switch, place.number)
    }

    pub fn log(&self) -> String {
        let current = self.member().map(Member::log).unwrap_or_default();
        self.earlier_logs.clone() + &current
    }
}
