//! The configuration of the bridge plugin.

use std::net::IpAddr;
use std::path::PathBuf;

use cni::{Call, Dns, Error, Result};
use netlink::Mac;
use netlink::features::{self, Feature};
use serde::Deserialize;

use crate::shared::keys::{self, MacSource, RawDns, RawMac};
use crate::shared::source_check::{Enforcement, Exemption};
use crate::shared::{ipam, new_pod, subnet};

/// The default `bridge`, same as the reference plugin's.
const DEFAULT_BRIDGE: &str = "cni0";
/// JSON path of the egress limit, which the runtime passes to plugins that have the `bandwidth`
/// capability.
const EGRESS_RATE: [&str; 3] = ["runtimeConfig", "bandwidth", "egressRate"];

#[derive(Debug)]
pub struct BridgeConf {
    pub bridge: String,
    /// Add the gateway addresses to the bridge and enable IP forwarding.
    pub is_gateway: bool,
    /// Add a default route through the gateway for each address family.
    pub is_default_gateway: bool,
    /// Replace conflicting addresses of the bridge instead of returning an error.
    pub force_address: bool,
    /// Masquerade packets to addresses outside the pod's own subnet.
    pub ip_masq: bool,
    /// MTU in bytes. `None` means the bridge's MTU, or the uplink's if the bridge is new.
    pub mtu: Option<u32>,
    /// Let the port send frames back to the pod from which they came.
    pub hairpin: bool,
    pub promisc: bool,
    /// Do not forward frames between this port and other isolated ports.
    pub isolated: bool,
    /// The socket of the daemon that enforces NetworkPolicies; `None` without policies.
    pub policy_socket: Option<PathBuf>,
    /// The socket of the daemon that isolates networks; `None` if there is only the default
    /// network.
    pub network_socket: Option<PathBuf>,
    /// Route traffic between this node's pods through the gateway, so that netfilter sees all of
    /// it.
    pub subnet_via_gateway: bool,
    /// Drop frames whose source is not the pod's MAC.
    pub mac_spoof_check: bool,
    /// Drop router advertisements, and frames whose source is not one of the pod's addresses.
    pub source_check: Option<Enforcement>,
    /// Additional sources that the pod asked to use. Empty if the source check is off.
    pub exemption: Exemption,
    /// Derive the container interface's MAC from its IP address, so that a reused address needn't
    /// be announced to other pods.
    pub mac_from_address: bool,
    /// Whether a new bridge does IGMP and MLD snooping; `None` keeps the kernel's default. With
    /// snooping on, the kernel restarts every port's timers whenever a port is added
    /// (`br_port_state_selection`, net/bridge/br_stp.c).
    pub multicast_snooping: Option<bool>,
    /// Add a `clsact` qdisc to the port. False if the runtime passes an egress limit, because the
    /// two conflict.
    pub clsact: bool,
    pub duplicate_address_detection: bool,
    /// Make programs in a dual-stack pod try IPv4 first.
    pub prefer_ipv4: bool,
    /// Leave the container interface down.
    pub disable_container_interface: bool,
    pub vlans: Vlans,
    /// DNS settings that override the IPAM plugin's.
    pub dns: Option<Dns>,
    /// Search a Nomad job's namespace before the first search domain.
    pub search_namespace: bool,
    /// The container interface's MAC. If `None`, one is derived.
    pub mac: Option<Mac>,
    /// The file in which the daemon reports whether the node's network works; `None` without a
    /// daemon.
    pub status_file: Option<PathBuf>,
}

/// The VLANs of one bridge port.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Vlans {
    /// Untagged VLAN and PVID of the port, 1–4094; `None` for the bridge's default.
    pub access: Option<u16>,
    /// Tagged VLANs, inclusive ranges of 1–4094.
    pub trunk: Vec<(u16, u16)>,
    /// Keep the port in the bridge's default VLAN as well.
    pub preserve_default: bool,
}

impl Vlans {
    /// Whether the port has any VLAN, so that the bridge needs VLAN filtering.
    pub fn any(&self) -> bool {
        self.access.is_some() || !self.trunk.is_empty()
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Raw {
    bridge: Option<String>,
    is_gateway: bool,
    is_default_gateway: bool,
    force_address: bool,
    ip_masq: bool,
    ip_masq_backend: Option<String>,
    mtu: i64,
    hairpin_mode: bool,
    promisc_mode: bool,
    vlan: i64,
    vlan_trunk: Vec<RawTrunk>,
    preserve_default_vlan: bool,
    #[serde(rename = "macspoofchk")]
    mac_spoof_check: bool,
    source_check: bool,
    source_check_optional: bool,
    mac_from_address: bool,
    multicast_snooping: Option<bool>,
    clsact: bool,
    #[serde(rename = "enabledad")]
    enable_dad: bool,
    #[serde(rename = "preferIPv4")]
    prefer_ipv4: bool,
    disable_container_interface: bool,
    port_isolation: bool,
    dns: Option<RawDns>,
    search_namespace: bool,
    status_file: Option<PathBuf>,
    policy_socket: Option<PathBuf>,
    network_socket: Option<PathBuf>,
    subnet_via_gateway: bool,
    runtime_config: RawMac,
    args: RawArgs,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct RawTrunk {
    #[serde(rename = "minID")]
    min_id: Option<i64>,
    #[serde(rename = "maxID")]
    max_id: Option<i64>,
    id: Option<i64>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RawArgs {
    cni: RawMac,
}

impl Raw {
    /// Fails with code 7 if two keys are mutually exclusive, or if a key depends on another that is
    /// missing.
    fn reject_contradictions(&self, call: &Call) -> Result<()> {
        if self.hairpin_mode && self.promisc_mode {
            return Err(Error::invalid_config(
                "\"hairpinMode\" and \"promiscMode\" are both true, which would deliver frames twice: remove one of them",
            ));
        }
        if self.disable_container_interface && ipam::is_configured(call)? {
            return Err(Error::invalid_config(
                "\"disableContainerInterface\" is true and \"ipam\" is present, but an interface that is down cannot use an address: remove one of them",
            ));
        }
        if self.source_check && !ipam::is_configured(call)? {
            return Err(Error::invalid_config(
                "\"sourceCheck\" is true, but the pod has no addresses to compare with: add \"ipam\", or use \"macspoofchk\"",
            ));
        }
        let is_gateway = self.is_gateway || self.is_default_gateway;
        if let Some(key) = self.routing_key()
            && !is_gateway
        {
            return Err(Error::invalid_config(format!(
                "\"{key}\" is set, but the bridge is not the gateway through which pods reach each other: add \"isDefaultGateway\": true"
            )));
        }
        Ok(())
    }

    /// Returns the configured key, if any, that routes traffic between this node's pods through the
    /// gateway.
    fn routing_key(&self) -> Option<&'static str> {
        if self.policy_socket.is_some() {
            Some("policySocket")
        } else if self.subnet_via_gateway {
            Some("subnetViaGateway")
        } else {
            None
        }
    }
}

impl BridgeConf {
    /// Whether the pod may send from addresses other than its own.
    pub fn allows_other_sources(&self) -> bool {
        self.source_check.is_none()
            || self.exemption.is_unchecked
            || !self.exemption.ranges.is_empty()
    }

    /// Reads and validates the configuration.
    ///
    /// # Errors
    /// Code 7 for an invalid value, code 2 for an unknown masquerade backend, code 4 for an invalid
    /// MAC in `CNI_ARGS`.
    pub fn from_call(call: &Call) -> Result<Self> {
        let mut raw: Raw = call.conf.parse()?;
        let bridge = raw
            .bridge
            .take()
            .filter(|name| !name.is_empty())
            .unwrap_or_else(|| DEFAULT_BRIDGE.to_owned());
        cni::check_interface_name(&bridge).map_err(|error| {
            Error::invalid_config(format!(
                "\"bridge\": {bridge:?} is not an interface name: {error}"
            ))
        })?;
        raw.reject_contradictions(call)?;
        if raw.ip_masq {
            keys::check_masquerade_backend(raw.ip_masq_backend.as_deref())?;
        }
        let enforcement = if raw.source_check_optional {
            Enforcement::Optional
        } else {
            Enforcement::Required
        };
        let exemption = if raw.source_check {
            Exemption::from_call(call)?
        } else {
            Exemption::default()
        };
        Ok(Self {
            bridge,
            is_gateway: raw.is_gateway || raw.is_default_gateway,
            is_default_gateway: raw.is_default_gateway,
            force_address: raw.force_address,
            ip_masq: raw.ip_masq,
            mtu: keys::mtu(raw.mtu, "that of the default route's link")?,
            hairpin: raw.hairpin_mode,
            promisc: raw.promisc_mode,
            // NetworkPolicies need isolated ports if netfilter does not see the frames that the
            // bridge forwards.
            isolated: raw.port_isolation
                || (raw.policy_socket.is_some() && new_pod::needs_isolated_port()),
            subnet_via_gateway: raw.routing_key().is_some(),
            policy_socket: raw.policy_socket,
            network_socket: raw.network_socket,
            mac_spoof_check: raw.mac_spoof_check,
            source_check: raw.source_check.then_some(enforcement),
            exemption,
            mac_from_address: raw.mac_from_address,
            multicast_snooping: raw.multicast_snooping,
            // An absent rate is read as 0.
            clsact: raw.clsact && call.conf.parse_key::<u64>(&EGRESS_RATE)? == 0,
            duplicate_address_detection: raw.enable_dad,
            prefer_ipv4: raw.prefer_ipv4,
            disable_container_interface: raw.disable_container_interface,
            vlans: Vlans {
                access: access_vlan(raw.vlan)?,
                trunk: trunk_ranges(&raw.vlan_trunk)?,
                preserve_default: raw.preserve_default_vlan,
            },
            dns: raw.dns.and_then(RawDns::replacement),
            search_namespace: raw.search_namespace,
            status_file: raw.status_file,
            mac: keys::mac([
                MacSource::Key("runtimeConfig.mac", raw.runtime_config.mac),
                MacSource::Key("args.cni.mac", raw.args.cni.mac),
                keys::mac_from_cni_args(call)?,
            ])?,
        })
    }

    /// The kernel features that ADD needs, and that the daemon needs to connect the pod.
    pub fn required_features(&self) -> Vec<Feature> {
        let mut needed = vec![features::VETH, features::BRIDGE];
        if self.mac_spoof_check || self.source_check == Some(Enforcement::Required) {
            needed.push(features::BRIDGE_FILTER);
        }
        if self.source_check.is_some() {
            needed.push(features::COUNTER);
        }
        if self.ip_masq {
            needed.push(features::MASQUERADE);
        }
        // A status file implies the daemon, which connects the nodes through the overlay.
        if self.status_file.is_some() {
            needed.extend(features::OVERLAY);
        }
        if self.policy_socket.is_some() {
            needed.push(features::REJECT);
        }
        needed
    }

    /// The gateway for `ip`. Defaults to the subnet's first host address if the IPAM plugin
    /// returned no gateway and `isGateway` is set.
    pub fn gateway_of(&self, ip: &cni::IpConfig) -> Option<IpAddr> {
        match ip.gateway {
            Some(gateway) => Some(gateway),
            None if self.is_gateway => Some(subnet::first_host(ip.address)),
            None => None,
        }
    }

    /// The address, if any, that the bridge needs as the gateway for `ip`. The gateway 0.0.0.0
    /// needs none: it only makes the pod's routes on-link.
    pub fn bridge_address_for(&self, ip: &cni::IpConfig) -> Option<IpAddr> {
        let gateway = self.gateway_of(ip).filter(|_| self.is_gateway)?;
        let is_usable = !gateway.is_unspecified() && subnet::same_family(gateway, ip.address.ip());
        is_usable.then_some(gateway)
    }
}

/// Validates `vlan`. 0, the default, means no access VLAN.
fn access_vlan(value: i64) -> Result<Option<u16>> {
    match value {
        0 => Ok(None),
        _ => vlan_id("vlan", value).map(Some),
    }
}

/// The first and the last VLAN of each range in `vlanTrunk`. An entry can have both a range and an
/// `id`, or neither.
fn trunk_ranges(entries: &[RawTrunk]) -> Result<Vec<(u16, u16)>> {
    let mut ranges = Vec::new();
    for entry in entries {
        match (entry.min_id, entry.max_id) {
            (Some(min), Some(max)) => ranges.push(trunk_range(min, max)?),
            (None, None) => {}
            _ => {
                return Err(Error::invalid_config(
                    "\"vlanTrunk\": an entry has only one of \"minID\" and \"maxID\": add the other, or use \"id\"",
                ));
            }
        }
        if let Some(id) = entry.id {
            let id = vlan_id("vlanTrunk.id", id)?;
            ranges.push((id, id));
        }
    }
    Ok(ranges)
}

fn trunk_range(min: i64, max: i64) -> Result<(u16, u16)> {
    let first = vlan_id("vlanTrunk.minID", min)?;
    let last = vlan_id("vlanTrunk.maxID", max)?;
    if first > last {
        return Err(Error::invalid_config(format!(
            "\"vlanTrunk\": minID {min} is greater than maxID {max}: swap them"
        )));
    }
    Ok((first, last))
}

fn vlan_id(key: &str, value: i64) -> Result<u16> {
    match u16::try_from(value) {
        Ok(id @ 1..=4094) => Ok(id),
        _ => Err(Error::invalid_config(format!(
            "\"{key}\": {value} is not a VLAN ID: write 1 to 4094"
        ))),
    }
}
