//! Reads keys back from the daemon's conflist. The file may come from another release or have been
//! edited by hand, so each key is parsed leniently.

use std::path::Path;

use base::lenient;
use ipnetwork::IpNetwork;
use serde::Deserialize;
use serde_json::Value;

use crate::conflists;

/// The network's name, and the keys of the first plugin, which is `heddle-bridge` if the daemon has
/// written the file.
#[derive(Debug, Default)]
pub struct OwnConflist {
    pub name: Option<String>,
    pub bridge: BridgeEntry,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct BridgeEntry {
    #[serde(rename = "type", deserialize_with = "lenient::field")]
    pub kind: String,
    #[serde(deserialize_with = "lenient::field")]
    pub mtu: u64,
    #[serde(deserialize_with = "lenient::field")]
    pub ipam: IpamEntry,
    #[serde(rename = "preferIPv4", deserialize_with = "lenient::field")]
    pub prefer_ipv4: bool,
    #[serde(deserialize_with = "lenient::field")]
    subnet_via_gateway: bool,
    #[serde(deserialize_with = "lenient::field")]
    policy_socket: Option<String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct IpamEntry {
    #[serde(deserialize_with = "lenient::list")]
    ranges: Vec<RangeSet>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(transparent)]
struct RangeSet(#[serde(deserialize_with = "lenient::list")] Vec<Range>);

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Range {
    #[serde(deserialize_with = "lenient::field")]
    subnet: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Document {
    #[serde(deserialize_with = "lenient::field")]
    name: Option<String>,
    #[serde(deserialize_with = "lenient::list")]
    plugins: Vec<BridgeEntry>,
}

impl OwnConflist {
    /// All keys have their defaults if the file is missing, unreadable or malformed.
    pub fn read(path: &Path) -> Self {
        Self::of(&conflists::read(path))
    }

    pub fn of(conflist: &Value) -> Self {
        let Document { name, plugins } = Document::deserialize(conflist).unwrap_or_default();
        let bridge = plugins.into_iter().next().unwrap_or_default();
        Self { name, bridge }
    }

    /// The daemon writes one range set for each pod CIDR, with that CIDR as its only range. A
    /// subnet that isn't a valid CIDR is skipped.
    pub fn pod_cidrs(&self) -> Vec<IpNetwork> {
        let sets = self.bridge.ipam.ranges.iter();
        sets.filter_map(|RangeSet(ranges)| ranges.first()?.subnet.parse().ok())
            .collect()
    }

    /// Whether the pods reach each other through the gateway.
    pub fn routes_via_gateway(&self) -> bool {
        self.bridge.subnet_via_gateway || self.bridge.policy_socket.is_some()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn invalid_values_do_not_hide_valid_keys() {
        let ranges = json!([null, [], [{"subnet": 1}], [{"subnet": "10.32.1.0/24"}, 1]]);
        let bridge = json!({"mtu": "1450", "policySocket": "/run/s", "ipam": {"ranges": ranges, "reservedAddresses": 5}});
        let conflist = OwnConflist::of(&json!({"name": null, "plugins": [bridge, "other"]}));
        assert_eq!(
            conflist.pod_cidrs(),
            ["10.32.1.0/24".parse::<IpNetwork>().unwrap()]
        );
        assert_eq!(conflist.bridge.mtu, 0);
        assert!(conflist.routes_via_gateway());
        assert!(!OwnConflist::of(&Value::Null).routes_via_gateway());
    }
}
