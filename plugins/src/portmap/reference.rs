//! Removes the port mappings that the reference plugin created for a pod. With iptables-nft, each
//! container has its own chain in the `nat` tables. With the nftables backend, the rules are in the
//! `cni_hostport` tables and carry the container id as their comment. Objects shared by all pods
//! are left in place.

mod check;

use cni::{Attachment, Call, Result};
use netlink::nft::{Handle, RuleHandle, Table};

pub use self::check::check;
use crate::shared::error::{Failures, kernel};
use crate::shared::{reference, stale};

/// The chain in the `nat` table that jumps to the per-container chains.
const DNAT_CHAIN: &str = "CNI-HOSTPORT-DNAT";
const CHAIN_PREFIX: &str = "CNI-DN-";
const CHAIN_DIGITS: usize = 21;
/// The chains in the `cni_hostport` table that hold per-container rules.
const HOSTPORT_CHAINS: [&str; 3] = ["hostports", "hostip_hostports", MASQUERADE_CHAIN];
const MASQUERADE_CHAIN: &str = "masquerading";

/// Removes the container's mappings in this network, or in all networks if this DEL [ends the
/// pod](ends_pod). It is not an error if there are none.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let chain = chain_name(&call.conf.name, &call.attachment);
    let id_comment = format!("\" id: \"{}\"", call.attachment.container_id);
    let is_own = |rule: &RuleHandle| {
        let has_id = rule
            .comment
            .as_ref()
            .is_some_and(|comment| comment.ends_with(&id_comment));
        rule.jump.as_ref() == Some(&chain) || (has_id && ends_pod(call))
    };
    let candidates = ["nat", "cni_hostport"].map(reference::tables);
    let mut failures = Failures::default();
    for table in nft
        .tables_among(candidates.as_flattened())
        .map_err(kernel)?
    {
        failures.record(match table.name {
            "nat" => reference::delete_rules_and_chains(nft, table, DNAT_CHAIN, is_own),
            _ => remove_hostport_rules(nft, table, call),
        });
    }
    failures.into_result()
}

/// Removes the chains of the network's stale containers. Rules in `cni_hostport` don't name their
/// network, so only DEL can remove them.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    let network = &call.conf.name;
    let valid_chains: Vec<_> = stale::valid_attachments(call)
        .iter()
        .map(|attachment| chain_name(network, attachment))
        .collect();
    let network_comment = format!("dnat name: \"{network}\" id: \"");
    reference::gc_nat_chains(nft, DNAT_CHAIN, &network_comment, |chain| {
        chain.starts_with(CHAIN_PREFIX) && !valid_chains.contains(chain)
    })
}

/// Whether this DEL tears down a Kubernetes pod. containerd sends that DEL to the current network,
/// even if the pod was attached under an earlier one. After any other DEL, the container may live
/// on in other networks.
fn ends_pod(call: &Call) -> bool {
    is_for_kubernetes(call) && call.attachment.ifname == "eth0"
}

/// Looks for the pod's UID or namespace. cri-dockerd passes no UID, and `K8S_POD_NAME` proves
/// nothing, because podman passes it too.
pub fn is_for_kubernetes(call: &Call) -> bool {
    let mut keys = ["K8S_POD_UID", "K8S_POD_NAMESPACE"].iter();
    keys.any(|key| call.args.value(key).is_some())
}

fn chain_name(network: &str, attachment: &Attachment) -> String {
    reference::object_name(CHAIN_PREFIX, CHAIN_DIGITS, network, attachment)
}

/// Removes the rules that carry the container's id. Unless this DEL ends a pod, the container may
/// still have mappings in other networks, so only the rules for the addresses in `prevResult` go.
/// Without such addresses, all of its rules do.
fn remove_hostport_rules(nft: &mut Handle, table: Table, call: &Call) -> Result<()> {
    let addresses = reference::pod_addresses(call);
    let is_own = |rule: &RuleHandle| {
        let has_address = |address| rule.values.contains(address);
        rule.comment.as_ref() == Some(&call.attachment.container_id)
            && (ends_pod(call) || addresses.is_empty() || addresses.iter().any(has_address))
    };
    reference::delete_rules(nft, table, &HOSTPORT_CHAINS, is_own)
}
