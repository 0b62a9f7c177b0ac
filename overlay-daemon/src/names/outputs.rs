//! Outputs that network isolation and the DNS server need in addition to the directory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipam::Lookups;
use names::Table;
use tokio::sync::oneshot;

use super::members::Member;

/// This node's members according to its leases, including any that don't fit in its table. `None`
/// while the leases cannot be read.
#[derive(Debug, Default, PartialEq)]
pub struct LocalMembers(pub Option<Arc<BTreeMap<IpAddr, Arc<LocalMember>>>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalMember {
    pub member: Member,
    /// The name of the member's port on the bridge: the host end of its veth pair.
    pub port: String,
}

/// The DNS settings of each local container that doesn't use the defaults, by address.
#[derive(Debug, Default, PartialEq)]
pub struct LocalLookups(pub BTreeMap<IpAddr, Lookups>);

/// The version of this node's table that each peer holds, by peer name.
#[derive(Debug, Default)]
pub struct Acknowledged(pub BTreeMap<String, Arc<Table>>);

/// A request to reread the leases. The reply is sent once the result is published.
#[derive(Debug)]
pub struct Refresh(pub oneshot::Sender<()>);
