//! The body of the fuzz target `dns`.

use std::net::IpAddr;
use std::sync::Arc;

use base::Protocol;
use hickory_proto::op::Message;
use names::{NodeTable, Origin, Record, Table};
use node_host::resolver_files::{ChosenServers, parse_servers};
use tokio::sync::watch;

use super::host_files::Hosts;
use super::message::{InvalidQuery, Query};
use super::node_names::NodeNames;
use super::zone::{Lookup, Zone, look_up_in_hosts};
use crate::membership::Membership;
use crate::names::directory::Directory;
use crate::names::scope::Viewer;

/// Parses the bytes as a query, as an upstream response and as the host's files. Asserts that every
/// response we produce is a valid message that the client can receive.
pub fn dns(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    assert!(!parse_servers(&text).is_empty());
    ChosenServers::parse(&text);
    let hosts = Hosts::parse(&text);
    let response = match Query::parse(bytes, Protocol::Udp) {
        Ok(query) => respond(&query, bytes, &hosts),
        Err(InvalidQuery {
            response: Some(response),
        }) => response,
        Err(InvalidQuery { response: None }) => return,
    };
    let message = Message::from_vec(&response);
    assert!(
        message.is_ok() && response[..2] == bytes[..2],
        "{message:?}"
    );
}

/// Answers a query from the zone or from `hosts`, then treats the answer as an upstream response,
/// both whole and truncated.
fn respond(query: &Query, bytes: &[u8], hosts: &Hosts) -> Vec<u8> {
    let zone = zone();
    let lookup = match zone.look_up(query, &Viewer::Host) {
        Lookup::Foreign => look_up_in_hosts(query, hosts),
        lookup => lookup,
    };
    let response = match lookup {
        Lookup::Found(records) => zone.respond(query, Some(&records)),
        _ => zone.respond(query, None),
    };
    assert!(response.len() <= query.max_udp_size().into());
    let id = [bytes[0], bytes[1]];
    assert!(query.adopt(id, &mut response.clone()).is_some());
    assert!(query.adopt(id, &mut query.with_id(id)).is_none());
    for length in 0..response.len().min(bytes.len()) {
        query.adopt(id, &mut response[..length].to_vec());
    }
    response
}

/// A complete zone in which `web` is 10.32.0.2, and `many.prod` has the next 100 addresses.
pub(super) fn zone() -> Zone {
    // Both CIDRs are valid.
    let cidrs: Vec<_> = ["10.32.0.0/16", "fd32::/48"]
        .iter()
        .filter_map(|text| text.parse().ok())
        .collect();
    let records = (2..=102).map(|host| Record {
        name: if host == 2 { "web" } else { "many.prod" },
        address: IpAddr::from([10, 32, 0, host]),
        origin: Origin::Container,
    });
    let entry = NodeTable {
        cidrs: cidrs.clone(),
        is_hidden: false,
        table: Arc::new(Table::new(records).0),
    };
    let directory = Directory::default();
    directory.update(|content| {
        content.index.insert("n1", entry);
        content.is_complete = true;
    });
    Zone {
        domain: "heddle.internal".into(),
        cluster_cidrs: cidrs,
        directory,
        nodes: NodeNames {
            own_name: "n1".into(),
            own_endpoints: watch::channel(vec![[192, 0, 2, 1].into()]).1,
            membership: watch::channel(Membership::default()).1,
        },
    }
}
