//! Outputs that network isolation and the DNS server need in addition to the directory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipam::Lookups;
use names::Table;
use tokio::sync::oneshot;

use super::residents::Resident;

/// This node's residents according to its leases, including any that don't fit in its table. `None`
/// while the leases cannot be read.
#[derive(Debug, Default, PartialEq)]
pub struct LocalResidents(pub Option<Arc<BTreeMap<IpAddr, Arc<LocalResident>>>>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalResident {
    pub resident: Resident,
    /// The name of the resident's port on the bridge: the host end of its veth pair.
    pub port: String,
    /// An id that all addresses of its container share.
    pub container: String,
}

/// The DNS settings of each local container that doesn't use the defaults, by address.
#[derive(Debug, Default, PartialEq)]
pub struct LocalLookups(pub BTreeMap<IpAddr, Lookups>);

/// The local containers that are about to get their names, by address.
#[derive(Debug, Default, PartialEq)]
pub struct Unnamed(pub BTreeSet<IpAddr>);

/// The version of this node's table that each peer holds, by peer name.
#[derive(Debug, Default)]
pub struct Acknowledged(pub BTreeMap<String, Arc<Table>>);

/// A request to reread the leases. The reply is sent once the result is published.
#[derive(Debug)]
pub struct Refresh(pub oneshot::Sender<()>);
