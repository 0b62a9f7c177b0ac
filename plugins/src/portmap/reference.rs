//! Removes the port mappings that the reference plugin created for a pod. In the tables `nat` of
//! `iptables` (its nftables variant) each container has a chain; in the tables `cni_hostport` of
//! its nftables backend, the comment of each rule is the container's id. Objects that all pods
//! share remain.

mod check;

use cni::{Attachment, Call, Result};
use netlink::nft::{Handle, RuleHandle, Table};

pub use self::check::check;
use crate::shared::error::{Failures, kernel};
use crate::shared::reference;

/// The chain of the table `nat` that jumps to the containers' chains.
const DNAT_CHAIN: &str = "CNI-HOSTPORT-DNAT";
const CHAIN_PREFIX: &str = "CNI-DN-";
const CHAIN_DIGITS: usize = 21;
/// The chains of the table `cni_hostport` that contain rules of containers.
const HOSTPORT_CHAINS: [&str; 3] = ["hostports", "hostip_hostports", MASQUERADE_CHAIN];
const MASQUERADE_CHAIN: &str = "masquerading";

/// Removes the mappings of the attachment's container in this network, or in all networks if it
/// [ends](ends_pod). It is not an error if there are no mappings.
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

/// Removes the chains of the network's containers that are no longer valid. Rules in `cni_hostport`
/// do not contain the network, so that only DEL removes them.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    let network = &call.conf.name;
    let valid = call.conf.valid_attachments.as_deref().unwrap_or_default();
    let valid_chains: Vec<_> = valid
        .iter()
        .map(|attachment| chain_name(network, attachment))
        .collect();
    // The name of a chain is a hash, so only the comment of the jump tells its network.
    let network_comment = format!("dnat name: \"{network}\" id: \"");
    let is_stale = |rule: &RuleHandle| {
        let comment = rule.comment.as_deref().unwrap_or_default();
        let is_stale_chain =
            |chain: &String| chain.starts_with(CHAIN_PREFIX) && !valid_chains.contains(chain);
        comment.starts_with(&network_comment) && rule.jump.as_ref().is_some_and(is_stale_chain)
    };
    let mut failures = Failures::default();
    for table in reference::tables("nat") {
        failures.record(reference::delete_rules_and_chains(
            nft, table, DNAT_CHAIN, is_stale,
        ));
    }
    failures.into_result()
}

/// Whether this DEL ends a Kubernetes pod. containerd sends it to the current network, even if a
/// former one attached the pod. After any other DEL, the container may live on in other networks.
fn ends_pod(call: &Call) -> bool {
    is_for_kubernetes(call) && call.attachment.ifname == "eth0"
}

/// cri-dockerd passes no UID, and podman passes `K8S_POD_NAME` too.
pub fn is_for_kubernetes(call: &Call) -> bool {
    let mut keys = ["K8S_POD_UID", "K8S_POD_NAMESPACE"].iter();
    keys.any(|key| call.args.value(key).is_some())
}

fn chain_name(network: &str, attachment: &Attachment) -> String {
    reference::object_name(CHAIN_PREFIX, CHAIN_DIGITS, network, attachment)
}

/// Removes the rules with the container's id. If the runtime passes `prevResult`, only those with
/// an address from it: a container that lives on can have mappings in other networks.
fn remove_hostport_rules(nft: &mut Handle, table: Table, call: &Call) -> Result<()> {
    let addresses = reference::pod_addresses(call);
    let is_own = |rule: &RuleHandle| {
        let has_address = |address| rule.values.contains(address);
        rule.comment.as_ref() == Some(&call.attachment.container_id)
            && (ends_pod(call) || addresses.is_empty() || addresses.iter().any(has_address))
    };
    reference::delete_rules(nft, table, &HOSTPORT_CHAINS, is_own)
}
