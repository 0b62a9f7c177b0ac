//! Which pod had an address at which time.

use std::net::IpAddr;
use std::sync::Arc;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::end::Pod;

/// A period in which a pod had an address, as the pod's own node knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tenancy {
    pub address: IpAddr,
    pub pod: Arc<Pod>,
    /// The start of the period, which is never before the pod actually got the address.
    pub from: Timestamp,
    /// When the pod gave up the address; `None` if it still has it.
    pub until: Option<Timestamp>,
}
