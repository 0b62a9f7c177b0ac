//! `heddle import flannel-etcd`: reserves the subnets that flannel has recorded in etcd for the nodes that use them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::Problem;
use node_api::config::Config;
use serde::{Deserialize, Serialize};

use super::client::{Client, Update};
use super::error::Error;
use super::messages::KeyState;
use super::records::{Claim, Records, Stored};
use super::registration::{claim_key, create_cluster};
use crate::membership::RequestCounts;

/// A subnet of flannel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// The subnet, now a node CIDR.
    pub cidr: IpNetwork,
    /// The underlay address of its node.
    pub address: IpAddr,
    /// The node of Heddle that has it already.
    pub owner: Option<String>,
}

/// The value of a subnet (`LeaseAttrs` in `pkg/lease/lease.go` of flannel).
#[derive(Debug, Deserialize)]
struct Attributes {
    #[serde(rename = "PublicIP")]
    v4: Option<IpAddr>,
    #[serde(rename = "PublicIPv6")]
    v6: Option<IpAddr>,
}

/// Reserves all subnets below `flannel_prefix`. The node with the address of a subnet takes it over when its daemon starts. Can be repeated.
///
/// # Errors
/// If etcd does not answer, or if a subnet does not fit the configuration. Then nothing has changed.
pub async fn import_flannel(
    config: &Config,
    flannel_prefix: &str,
) -> Result<Vec<Imported>, Problem> {
    let mut client = Client::new(config, RequestCounts::default());
    let failed = |error: Error| Problem::new("etcd", &error).with_remedy(error.remedy());
    let flannel_prefix = format!("{}/subnets/", flannel_prefix.trim_end_matches('/'));
    let (subnets, _) = client.list(&flannel_prefix).await.map_err(failed)?;
    let mut imported = BTreeMap::new();
    for subnet in &subnets {
        let Some((cidrs, address)) = parse(subnet, &flannel_prefix) else {
            let cause = "it is not a subnet of flannel";
            return Err(Problem::new(subnet.key.escape_debug(), cause));
        };
        for cidr in cidrs {
            let mut ranges = config.cluster_cidrs.iter();
            if !ranges.any(|range| config.is_node_cidr(cidr, *range)) {
                let cause = format!("the subnet {cidr} of {address} is not one of its node CIDRs");
                let remedy = format!(
                    "set \"cluster_cidrs\" to flannel's \"Network\", and the prefix length of the nodes to {}",
                    cidr.prefix()
                );
                return Err(Problem::new("\"cluster_cidrs\"", cause).with_remedy(remedy));
            }
            imported.insert(cidr, address);
        }
    }
    if imported.is_empty() {
        let cause = "there are no subnets of flannel";
        return Err(Problem::new(flannel_prefix, cause)
            .with_remedy("name flannel's prefix with --flannel-prefix"));
    }

    let prefix = format!("{}/", config.etcd_prefix);
    let (keys, _) = client.list(&prefix).await.map_err(failed)?;
    let mut records = Records::new(&prefix, keys);
    if records.cluster.is_none() {
        let answer = client
            .update(&create_cluster(config))
            .await
            .map_err(failed)?;
        answer.keys.into_iter().for_each(|key| records.apply(key));
    }
    let cluster = records.cluster.as_ref().and_then(|it| it.value.clone());
    if cluster.as_ref() != Some(&config.cluster_identity()) {
        let cause = format!("the cluster in etcd has {:?}", cluster.unwrap_or_default());
        return Err(Problem::new("\"cluster_cidrs\"", cause)
            .with_remedy("use the configuration of the other nodes"));
    }
    let mut result = Vec::new();
    for (cidr, address) in imported {
        if !records.claims.contains_key(&cidr) {
            let reservation = reserve(config, cidr, address);
            let answer = client.update(&reservation).await.map_err(failed)?;
            answer.keys.into_iter().for_each(|key| records.apply(key));
        }
        let claim = records.claims.get(&cidr);
        let owner = claim.and_then(|claim: &Stored<Claim>| claim.value.clone());
        let owner = owner.map(|owner| owner.node);
        result.push(Imported {
            cidr,
            address,
            owner: owner.filter(|owner| *owner != address.to_string()),
        });
    }
    Ok(result)
}

fn reserve(config: &Config, cidr: IpNetwork, address: IpAddr) -> Update {
    let key = claim_key(&config.etcd_prefix, cidr);
    let claim = Claim {
        node: address.to_string(),
        instance: None,
    };
    Update {
        expected: vec![(key.clone(), 0)],
        put: vec![(key, serde_json::to_vec(&claim).unwrap_or_default(), 0)],
        delete: Vec::new(),
    }
}

/// The CIDRs of a subnet and the address of its node. The key ends with `10.5.34.0-24` or, with both address families,
/// `10.5.34.0-24&fd00:5:0:22::-64`.
fn parse(subnet: &KeyState, prefix: &str) -> Option<(Vec<IpNetwork>, IpAddr)> {
    let cidrs = subnet.key.strip_prefix(prefix)?.split('&');
    let cidrs = cidrs.map(|cidr| {
        let (address, length) = cidr.rsplit_once('-')?;
        IpNetwork::new(address.parse().ok()?, length.parse().ok()?).ok()
    });
    let attributes: Attributes = serde_json::from_slice(subnet.value.as_ref()?).ok()?;
    let address = attributes.v4.filter(|ip| !ip.is_unspecified());
    Some((cidrs.collect::<Option<_>>()?, address.or(attributes.v6)?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn subnet(key: &str, value: &str) -> Option<(Vec<String>, String)> {
        let state = KeyState {
            key: format!("/coreos.com/network/subnets/{key}"),
            value: Some(value.as_bytes().to_vec()),
            revision: 1,
            lease: 1,
        };
        let (cidrs, address) = parse(&state, "/coreos.com/network/subnets/")?;
        let cidrs = cidrs.iter().map(ToString::to_string).collect();
        Some((cidrs, address.to_string()))
    }

    #[test]
    fn subnets_of_flannel_are_parsed() {
        let v4 = r#"{"PublicIP":"192.0.1.11","PublicIPv6":null,"BackendType":"vxlan","BackendData":{"VNI":1}}"#;
        let (cidrs, address) = subnet("10.5.34.0-24", v4).unwrap();
        assert_eq!(
            (cidrs, address.as_str()),
            (vec!["10.5.34.0/24".to_owned()], "192.0.1.11")
        );
        let both = r#"{"PublicIP":"192.0.1.11","PublicIPv6":"fd00:1::11"}"#;
        let (cidrs, address) = subnet("10.5.34.0-24&fd00:5:0:22::-64", both).unwrap();
        assert_eq!(cidrs, ["10.5.34.0/24", "fd00:5:0:22::/64"]);
        assert_eq!(address, "192.0.1.11");
        for key in ["", "10.5.34.0", "10.5.34.0-99", "x-24", "10.5.34.0-24&"] {
            assert_eq!(subnet(key, v4), None, "{key}");
        }
        for value in ["", "{}", r#"{"PublicIP":7}"#] {
            assert_eq!(subnet("10.5.34.0-24", value), None, "{value}");
        }
    }
}
