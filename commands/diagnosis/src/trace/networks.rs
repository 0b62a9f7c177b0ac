//! Applies the isolation rules between networks to a trace. The daemon evaluates the rules.
//!
//! The rules are enforced on the node, so they do not apply to a packet that never leaves its pod.

use std::net::IpAddr;

use local_node::client;
use netlink::nft;
use node_api::config::Config;
use node_api::gateway;
use node_api::socket::networks::{OPEN_PAIR_PATH, REFUSAL_PATH};
use node_api::status::Status;
use node_host::resolver_files::DNS_PORT;
use node_host::tables::NETWORKS_TABLE;
use policy::isolation::{INTERNAL_NETWORK, NO_COMMON_NETWORK, PORT_NOT_ALLOWED};

use super::result::{Hop, HopKind, Packet, Trace};

/// Ends the trace of a container's packet where it reaches the node, if the rules refuse it or
/// cannot be evaluated. For an open pair, adds a hop there that names the fast path.
pub async fn apply_networks(
    config: &Config,
    status: Option<&Status>,
    trace: &mut Trace,
    packet: Packet,
) {
    let Trace { src, dst, .. } = *trace;
    // The trace starts with the hops inside the source, whose place is "pod". There are none if the
    // node itself sends the packet.
    let hops_in_pod = trace
        .hops
        .iter()
        .take_while(|hop| hop.place == "pod" && hop.problem.is_none())
        .count();
    let leaves_pod = hops_in_pod > 0
        && trace
            .hops
            .get(hops_in_pod)
            .is_some_and(|hop| hop.place != "pod");
    // Containers in any network may query the name server at their gateway.
    let is_to_gateway =
        status.is_some_and(|status| status.pod_cidrs.iter().any(|cidr| gateway(*cidr) == dst));
    let is_dns_query = is_to_gateway && packet.port == Some(DNS_PORT);
    // The rules count a free address as part of the default network, which would mislead.
    let is_vacant = trace.hops.iter().any(|hop| hop.kind == HopKind::Vacancy);
    if !leaves_pod || is_dns_query || is_vacant {
        return;
    }
    if may_have_networks()
        && let Some(refusal) = ask_for_refusal(config, src, dst, packet).await
    {
        trace.hops.truncate(hops_in_pod);
        trace.hops.push(refusal);
        trace.arrives = false;
    } else if trace.arrives && is_open_pair(config, src, dst, packet).await {
        let effect = "open pair: TCP and UDP skip the bridge, firewall and routing";
        let hop = Hop::new("node", "fast path", effect).of_heddle();
        trace
            .hops
            .insert(hops_in_pod, hop.with_kind(HopKind::OpenPair));
    }
}

/// Returns false if the daemon does not answer. Its fast path is then off.
async fn is_open_pair(config: &Config, src: IpAddr, dst: IpAddr, packet: Packet) -> bool {
    let protocol = packet.protocol.unwrap_or_default().number();
    let port = packet.port.unwrap_or(0);
    let path = format!("{OPEN_PAIR_PATH}/{src}/{dst}/{protocol}/{port}");
    client::get(&config.run_dir, &path).await.unwrap_or(false)
}

/// Whether the kernel might have network isolation rules.
fn may_have_networks() -> bool {
    let has_table = nft::Handle::new().and_then(|mut nft| nft.has_table(NETWORKS_TABLE));
    // If nftables cannot be read, ask the daemon anyway.
    has_table.unwrap_or(true)
}

/// Asks the daemon about packets from `src` to `dst`. Returns the hop at which they are lost;
/// `None` if they are allowed.
async fn ask_for_refusal(config: &Config, src: IpAddr, dst: IpAddr, packet: Packet) -> Option<Hop> {
    let protocol = packet.protocol.unwrap_or_default().keyword();
    let port = packet.port.map(|port| format!("{port}/{protocol}"));
    let query = port
        .as_ref()
        .map(|port| format!("?{port}"))
        .unwrap_or_default();
    let hop = Hop::new("node", "networks", "").of_heddle();
    let refusal: Result<Option<String>, _> = client::get_slowly(
        &config.run_dir,
        &format!("{REFUSAL_PATH}/{src}/{dst}{query}"),
    )
    .await;
    let refusing = hop.clone().with_kind(HopKind::Refusal);
    let lost = match refusal.as_ref().map(Option::as_deref) {
        Ok(None) => return None,
        Ok(Some(NO_COMMON_NETWORK)) => refusing.lost(
            format!("{src} and {dst} have {NO_COMMON_NETWORK}"),
            "use the destination's address on a network of the source, or connect both to one network; `heddle networks` lists them",
        ),
        Ok(Some(PORT_NOT_ALLOWED)) => refusing.lost(
            format!(
                "{PORT_NOT_ALLOWED}: the networks that {src} shares with {dst} do not list {}",
                port.as_deref().unwrap_or("packets without a port")
            ),
            "trace to one of the ports that `heddle networks` shows, or add this port with `heddle provision --network`",
        ),
        Ok(Some(INTERNAL_NETWORK)) => refusing.lost(
            format!("{src} is only in an {INTERNAL_NETWORK}"),
            "connect the container to a network that is not internal",
        ),
        // The only other reason is that the destination's node has not acknowledged the source yet.
        Ok(Some(reason)) => refusing.lost(
            format!("{reason}: the node of {dst} has not heard of {src}"),
            "run heddle peers to check that the daemon on that node is running and reachable",
        ),
        Err(error) => hop.lost(
            format!("it is unknown whether the networks allow the packet: {error}"),
            "heddle status",
        ),
    };
    Some(lost)
}
