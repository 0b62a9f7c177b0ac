//! The requirements of a test case that a machine may lack. Kernel features are probed in a network
//! namespace, never derived from the version.
use std::collections::HashMap;
use std::{env, fs};

use anyhow::ensure;
use netlink::features::has_limited_log;
use netlink::link::Bridge;
use netlink::tap::Tap;
use netlink::tc::TokenBucket;
use parking_lot::Mutex;

use crate::inspect::sh;
use crate::network::has_ipv6;
use crate::probe::sctp_socket;
use crate::space::LOOPBACK;
use crate::{Disk, MemoryCgroup, Result, Space, find, releases};

/// One requirement of a case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Need {
    /// Root, with the right to create namespaces.
    Root,
    /// `heddle-cni`: see [`find::heddle_cni`].
    HeddleCni,
    /// `heddle`: see [`find::heddle`].
    Heddle,
    /// A program in `dist/`, by name: see [`find::shipped`].
    Shipped(&'static str),
    /// The programs of one of the [`releases`].
    Release(&'static str),
    /// The Kubernetes programs in `$HEDDLE_K8S_BIN`.
    Kubernetes,
    /// A further program in `$HEDDLE_K8S_BIN`, by name.
    KubernetesProgram(&'static str),
    /// flannel: see [`find::flannel`].
    Flannel,
    /// A program on the `PATH`, by name.
    Program(&'static str),
    /// This version of the program `nft`.
    NftVersion(&'static str),
    /// Root of the machine, unlike that of an unprivileged container.
    InitialUserNamespace,
    /// An environment variable, for what the lab cannot build itself.
    Variable(&'static str),
    /// A reference plugin, by type.
    Reference(&'static str),
    /// The backend `nftables` of the reference plugin `portmap`, which older releases lack.
    ReferenceNftables,
    /// All plugins in [`find::latest_reference_dir`].
    LatestReference,
    MemoryCgroup,
    /// Mounting an image with ext4, and the program `mkfs.ext4`.
    Ext4Image,
    /// A kind of link, as `ip link add type` names it, or `tap`.
    Link(&'static str),
    VlanFiltering,
    /// Netfilter for bridged packets (`br_netfilter`).
    BridgeNetfilter,
    /// The virtual machine of `make test-kernels`, in which cases may change the kernel.
    VirtualMachine,
    /// A queueing discipline, as `tc qdisc add` names it.
    Qdisc(&'static str),
    /// The filter `matchall` of `tc`.
    Matchall,
    /// Attaching eBPF programs by tcx, since Linux 6.6.
    Tcx,
    /// IPVS, and the program `ipvsadm`.
    Ipvs,
    Sctp,
    /// The nftables statements `log` and `limit`.
    LimitedLog,
    /// A kernel that was started with `ipv6.disable=1`.
    NoIpv6,
    /// Time namespaces for a child process of `unshare` (time_namespaces(7), Linux 6.3).
    TimeNamespace,
}

impl Need {
    /// Why the requirement is not met; `None` if it is. The result is cached for the life of the
    /// process.
    pub fn missing(self) -> Option<String> {
        static CACHE: Mutex<Option<HashMap<Need, Option<String>>>> = Mutex::new(None);
        let mut cache = CACHE.lock();
        cache
            .get_or_insert_default()
            .entry(self)
            .or_insert_with(|| self.check())
            .clone()
    }

    /// The kernel feature, as `docs/reference/kernels.md` names it; `None` for programs and files.
    pub(crate) fn kernel_feature(self) -> Option<String> {
        match self {
            Need::Link(kind) => Some(format!("links of type {kind}")),
            Need::VlanFiltering => Some("bridges with VLAN filtering".into()),
            Need::VirtualMachine => Some("modules that are not loaded automatically".into()),
            Need::BridgeNetfilter => Some("netfilter for bridged packets".into()),
            Need::Qdisc(kind) => Some(format!("queueing discipline {kind}")),
            Need::Matchall => Some("filter matchall".into()),
            Need::Tcx => Some("tcx".into()),
            Need::Ipvs => Some("IPVS".into()),
            Need::Sctp => Some("SCTP sockets".into()),
            Need::LimitedLog => Some("nftables statements log and limit".into()),
            Need::NoIpv6 => Some("parameter ipv6.disable=1".into()),
            Need::TimeNamespace => Some("time namespaces for child processes".into()),
            _ => None,
        }
    }

    fn check(self) -> Option<String> {
        match self {
            Need::Root => missing_privileges(),
            Need::HeddleCni => find::heddle_cni().err().map(|error| error.to_string()),
            Need::Heddle => find::heddle().err().map(|error| error.to_string()),
            Need::Shipped(name) => find::shipped(name).err().map(|error| error.to_string()),
            Need::Release(commit) => releases::directory(commit)
                .err()
                .map(|error| error.to_string()),
            Need::Kubernetes => find::kubernetes().err().map(|error| error.to_string()),
            Need::KubernetesProgram(name) => match find::kubernetes() {
                Ok(dir) if dir.join(name).is_file() => None,
                Ok(dir) => Some(format!("{} does not exist", dir.join(name).display())),
                Err(error) => Some(error.to_string()),
            },
            Need::Ext4Image => Need::Program("mkfs.ext4").check().or_else(|| {
                let has_device = fs::exists("/dev/loop0").unwrap_or_default();
                let types = fs::read_to_string("/proc/filesystems").unwrap_or_default();
                (!has_device || !types.contains("ext4")).then(|| "no loop device or no ext4".into())
            }),
            Need::Flannel => find::flannel().err().map(|error| error.to_string()),
            Need::Program(name) => match find::program(name) {
                Some(_) => None,
                None => Some(format!("{name} is not installed")),
            },
            Need::NftVersion(version) => Need::Program("nft").check().or_else(|| {
                let run = |space: Space| space.command("nft").arg("--version").ok();
                let found = Space::bare("probe").and_then(run).unwrap_or_default();
                let is_other = !found.starts_with(&format!("nftables v{version} "));
                is_other.then(|| format!("requires nftables {version}, not {}", found.trim()))
            }),
            Need::InitialUserNamespace => {
                // The file is missing if the kernel has no user namespaces.
                let map = fs::read_to_string("/proc/self/uid_map").ok()?;
                let is_initial = map.split_whitespace().eq(["0", "0", "4294967295"]);
                (!is_initial).then(|| "cannot run in a user namespace".into())
            }
            Need::Variable(name) => env::var_os(name)
                .is_none()
                .then(|| format!("{name} is not set")),
            Need::Reference(name) => {
                let file = find::reference_dir().join(name);
                (!file.is_file()).then(|| format!("no reference plugin {}", file.display()))
            }
            Need::ReferenceNftables => Need::Reference("portmap").check().or_else(|| {
                let file = find::reference_dir().join("portmap");
                let program = fs::read(&file).unwrap_or_default();
                // The name of its table.
                let has_backend = String::from_utf8_lossy(&program).contains("cni_hostport");
                (!has_backend).then(|| format!("{} has no backend nftables", file.display()))
            }),
            Need::LatestReference => {
                let is_built = find::latest_reference_dir().join("dhcp").is_file();
                (!is_built).then(|| "no current reference plugins: run `make deps`".into())
            }
            Need::MemoryCgroup => MemoryCgroup::new().err().map(|error| error.to_string()),
            Need::Link(kind) => self.probe(|space| link(space, kind)),
            Need::VlanFiltering => self.probe(|space| {
                let bridge = Bridge {
                    name: "x",
                    mtu: None,
                    vlan_filtering: true,
                };
                Ok(space.netlink()?.execute(vec![bridge.request()])?)
            }),
            Need::BridgeNetfilter => self.probe(|space| {
                // Not on a host: the module changes how its bridges forward packets.
                if is_virtual_machine() {
                    space.command("modprobe").arg("br_netfilter").ok()?;
                }
                space
                    .command("sysctl")
                    .arg("net.bridge.bridge-nf-call-iptables")
                    .ok()?;
                Ok(())
            }),
            Need::VirtualMachine => {
                (!is_virtual_machine()).then(|| "only `make test-kernels` runs it".into())
            }
            Need::Qdisc(kind) => self.probe(|space| qdisc(space, kind)),
            Need::Tcx => self.probe(|_| {
                anyhow::ensure!(crate::inspect::has_tcx()?);
                Ok(())
            }),
            Need::Matchall => self.probe(|space| {
                sh(
                    space,
                    "tc qdisc add dev lo clsact; tc filter add dev lo ingress matchall action pass",
                )
                .map(drop)
            }),
            Need::Ipvs => Need::Program("ipvsadm").check().or_else(|| {
                self.probe(|space| sh(space, "ipvsadm -A -t '[fd96::1]:80' -s rr").map(drop))
            }),
            Need::Sctp => self.probe(|space| Ok(space.run(|| sctp_socket(true)).map(drop)?)),
            Need::LimitedLog => self.probe(|space| {
                ensure!(space.run(has_limited_log)?, "unknown statement");
                Ok(())
            }),
            Need::NoIpv6 => self.probe(|_| {
                ensure!(!has_ipv6(), "it has IPv6");
                Ok(())
            }),
            Need::TimeNamespace => self.probe(|space| {
                let words = "--time --boottime 1000000000 cat /proc/uptime";
                let uptime = space.command("unshare").args(words.split(' ')).ok()?;
                ensure!(uptime.len() > "1000000000".len(), "{uptime}");
                Ok(())
            }),
        }
    }

    /// Tries a kernel feature in a new network namespace.
    fn probe(self, attempt: impl FnOnce(&Space) -> Result) -> Option<String> {
        let tried = Space::bare("probe").and_then(|space| attempt(&space));
        let feature = self.kernel_feature().unwrap_or_default();
        tried
            .err()
            .map(|error| format!("the kernel has no {feature} ({error:#})"))
    }
}

fn missing_privileges() -> Option<String> {
    if !nix::unistd::geteuid().is_root() {
        return Some("requires root: run `make test`".into());
    }
    let error = Space::bare("probe").and_then(|_| Disk::new()).err()?;
    Some(format!(
        "requires CAP_SYS_ADMIN and CAP_NET_ADMIN: {}",
        error.root_cause()
    ))
}

fn link(space: &Space, kind: &str) -> Result {
    if kind == "tap" {
        let tap = Tap {
            name: "x",
            ..Tap::default()
        };
        return Ok(space.run(|| tap.create())?);
    }
    ensure!(space.netlink()?.supports_link_kind(kind)?, "unknown type");
    Ok(())
}

/// Adds a queueing discipline of this kind to `lo`.
fn qdisc(space: &Space, kind: &str) -> Result {
    if kind != "tbf" {
        let parent = if kind == "clsact" { "" } else { "root" };
        return sh(space, &format!("tc qdisc add dev lo {parent} {kind}")).map(drop);
    }
    let bucket = TokenBucket {
        rate: 125_000,
        burst: 10_000,
        limit: 10_000,
    };
    Ok(space.netlink()?.execute(vec![bucket.request(LOOPBACK)])?)
}

/// Whether `make test-kernels` runs this test, in a virtual machine without anything else.
fn is_virtual_machine() -> bool {
    env::var_os("HEDDLE_KERNEL").is_some()
}
