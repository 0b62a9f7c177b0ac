//! The keys `source_check` and `source_exemptions`. `docs/concepts/guards.md` describes them.

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use super::validate::{check_host_bits, invalid};
use crate::Problem;

const EXEMPTIONS: &str = "source_exemptions";
/// A namespace name is a DNS label, so it has the same length limit.
const MAX_NAMESPACE_LENGTH: usize = 63;

/// What pods may request besides their own MAC and addresses. The `bridge` plugin has the same
/// keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct SourceExemption {
    /// Kubernetes namespaces that the exemption applies to; empty means all pods.
    pub namespaces: Vec<String>,
    /// The pods may request addresses within these ranges.
    pub ranges: Vec<IpNetwork>,
    /// The pods may request MAC addresses.
    pub macs: bool,
    /// The pods may request any source, or turn the check off.
    pub any: bool,
}

impl SourceExemption {
    pub(super) fn validate(&self) -> Result<(), Problem> {
        if self.ranges.is_empty() && !self.macs && !self.any {
            let remedy = "add \"ranges\", \"macs = true\" or \"any = true\"";
            return Err(invalid(EXEMPTIONS, "an entry allows nothing", remedy));
        }
        for range in &self.ranges {
            check_host_bits(EXEMPTIONS, *range)?;
        }
        let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let is_name = |name: &str| {
            (1..=MAX_NAMESPACE_LENGTH).contains(&name.len()) && name.chars().all(is_allowed)
        };
        match self.namespaces.iter().find(|name| !is_name(name)) {
            Some(name) => Err(invalid(
                EXEMPTIONS,
                format!("{name:?} is not the name of a namespace"),
                "write complete names, or remove \"namespaces\" for all pods",
            )),
            None => Ok(()),
        }
    }
}
