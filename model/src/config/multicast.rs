//! The keys with which `multicast` cannot be combined.

use super::validate::invalid;
use super::{Config, Encryption, Routing};
use crate::Problem;

impl Config {
    pub(super) fn validate_multicast(&self) -> Result<(), Problem> {
        if !self.multicast {
            return Ok(());
        }
        let (conflict, remedy) = if self.encryption != Encryption::Off {
            (
                "\"encryption\" is not \"off\", and multicast is not encrypted",
                "set \"encryption\" to \"off\"",
            )
        } else if self.network_policy {
            (
                "\"network_policy\" is true too, and NetworkPolicies do not apply to multicast",
                "set \"network_policy\" to false",
            )
        } else if self.ingress_policy.is_some() {
            (
                "\"ingress_policy\" is set, which does not apply to multicast",
                "remove \"ingress_policy\"",
            )
        } else if self.routing == Routing::Native {
            (
                "\"routing\" is \"native\", and multicast requires VXLAN",
                "set \"routing\" to \"auto\"",
            )
        } else {
            return Ok(());
        };
        let cause = format!("it is true, but {conflict}");
        Err(invalid(
            "multicast",
            cause,
            format!("set it to false, or {remedy}"),
        ))
    }
}
