//! The entries that the daemon writes into the conflist. They reach the file as `Value`s, whose
//! keys are sorted, so the order of the fields does not matter.

use std::net::IpAddr;
use std::ops::Not;
use std::path::Path;

use ipnetwork::IpNetwork;
use node_api::config::{IngressPolicy, SourceExemption};
use serde::Serialize;

#[derive(Serialize)]
#[serde(tag = "type", rename = "heddle-bridge", rename_all = "camelCase")]
pub struct Bridge<'a> {
    pub bridge: &'a str,
    #[serde(skip_serializing_if = "Capabilities::is_empty")]
    pub capabilities: Capabilities,
    pub is_default_gateway: bool,
    pub hairpin_mode: bool,
    pub mac_from_address: bool,
    pub multicast_snooping: bool,
    pub port_isolation: bool,
    pub mtu: u32,
    pub status_file: &'a Path,
    pub ipam: HostLocal,
    #[serde(skip_serializing_if = "Not::not")]
    pub clsact: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub dns: Option<Dns<'a>>,
    #[serde(skip_serializing_if = "Not::not")]
    pub search_namespace: bool,
    pub source_check: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub source_check_optional: bool,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub source_exemptions: &'a [SourceExemption],
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_socket: Option<&'a Path>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_socket: Option<&'a Path>,
    #[serde(skip_serializing_if = "Not::not")]
    pub subnet_via_gateway: bool,
    #[serde(rename = "preferIPv4", skip_serializing_if = "Not::not")]
    pub prefer_ipv4: bool,
}

#[derive(Serialize)]
pub struct Dns<'a> {
    pub nameservers: Vec<IpAddr>,
    pub search: [&'a str; 1],
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "heddle-host-local", rename_all = "camelCase")]
pub struct HostLocal {
    pub ranges: Vec<[Range; 1]>,
    pub routes: Vec<Route>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reserved_addresses: Option<u16>,
    #[serde(skip_serializing_if = "Not::not")]
    pub store_names: bool,
}

#[derive(Serialize)]
pub struct Range {
    pub subnet: IpNetwork,
}

#[derive(Serialize)]
pub struct Route {
    pub dst: IpNetwork,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "heddle-portmap", rename_all = "camelCase")]
pub struct Portmap<'a> {
    pub capabilities: Capabilities,
    pub snat: bool,
    pub reserved_ports: &'a [String],
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "heddle-bandwidth")]
pub struct Bandwidth {
    pub capabilities: Capabilities,
}

#[derive(Serialize)]
#[serde(tag = "type", rename = "heddle-firewall", rename_all = "camelCase")]
pub struct Firewall<'a> {
    pub ingress_policy: IngressPolicy,
    #[serde(rename = "clusterCIDRs")]
    pub cluster_cidrs: &'a [IpNetwork],
}

/// The arguments that a plugin asks the runtime for.
#[derive(Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Capabilities {
    #[serde(skip_serializing_if = "Not::not")]
    pub aliases: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub bandwidth: bool,
    #[serde(rename = "io.kubernetes.cri.pod-annotations")]
    #[serde(skip_serializing_if = "Not::not")]
    pub pod_annotations: bool,
    #[serde(skip_serializing_if = "Not::not")]
    pub port_mappings: bool,
}

impl Capabilities {
    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
