//! `heddle import flannel-etcd`: reserves the subnets that flannel has recorded in etcd for the
//! nodes that use them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use node_api::Problem;
use node_api::config::Config;
use serde::{Deserialize, Serialize};

use super::client::{ABSENT, Client, Update};
use super::error::Error;
use super::messages::KeyState;
use super::records::{Claim, EtcdRecords};
use super::registration::{claim_key, create_cluster};
use crate::membership::RequestCounts;

/// A flannel subnet that was imported.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Imported {
    /// The subnet, which becomes a node CIDR.
    pub cidr: IpNetwork,
    /// The underlay address of its node.
    pub address: IpAddr,
    /// The Heddle node that already owns it, if any.
    pub owner: Option<String>,
}

/// The value of flannel's subnet key (`LeaseAttrs` in flannel's `pkg/lease/lease.go`).
#[derive(Debug, Deserialize)]
struct Attributes {
    #[serde(rename = "PublicIP")]
    v4: Option<IpAddr>,
    #[serde(rename = "PublicIPv6")]
    v6: Option<IpAddr>,
}

/// Reserves all subnets under `flannel_prefix`. When a node's daemon starts, it takes over the
/// subnet reserved for its address. Safe to run more than once.
///
/// # Errors
/// If a subnet does not fit the configuration, in which case nothing has changed, or if etcd does
/// not answer, in which case some subnets may already be reserved.
pub async fn import_flannel(
    config: &Config,
    flannel_prefix: &str,
) -> Result<Vec<Imported>, Problem> {
    let mut client = Client::new(config, RequestCounts::default());
    let subnets = read_subnets(&mut client, config, flannel_prefix).await?;
    let mut records = read_own_cluster(&mut client, config).await?;
    let mut result = Vec::new();
    for (cidr, address) in subnets {
        if !records.claims.contains_key(&cidr) {
            let update = reserve(config, cidr, address).map_err(failed)?;
            write(&mut client, &update, &mut records).await?;
        }
        // A reservation has the address in place of a node's name.
        let owner = records
            .claim(&cidr)
            .map(|claim| claim.node.clone())
            .filter(|owner| *owner != address.to_string());
        result.push(Imported {
            cidr,
            address,
            owner,
        });
    }
    Ok(result)
}

/// Reads flannel's subnets and their nodes' addresses. Fails if there are none, or if one is not a
/// valid node CIDR under this configuration.
async fn read_subnets(
    client: &mut Client,
    config: &Config,
    flannel_prefix: &str,
) -> Result<BTreeMap<IpNetwork, IpAddr>, Problem> {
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
                let cause = format!(
                    "the subnet {cidr} of {address} is not one of the subnets that it defines"
                );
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

    Ok(imported)
}

/// Reads Heddle's keys, creating the cluster if it is new. Fails if the cluster's CIDRs differ from
/// the configured ones.
async fn read_own_cluster(client: &mut Client, config: &Config) -> Result<EtcdRecords, Problem> {
    let prefix = format!("{}/", config.etcd_prefix);
    let (keys, _) = client.list(&prefix).await.map_err(failed)?;
    let mut records = EtcdRecords::new(&prefix, keys);
    if records.cluster.is_none() {
        write(client, &create_cluster(config), &mut records).await?;
    }
    let cluster = records
        .cluster
        .as_ref()
        .and_then(|cluster| cluster.value.clone());
    if cluster.as_ref() != Some(&config.cluster_identity()) {
        let cause = format!("the cluster in etcd has {:?}", cluster.unwrap_or_default());
        return Err(Problem::new("\"cluster_cidrs\"", cause)
            .with_remedy("use the configuration of the other nodes"));
    }
    Ok(records)
}

/// Sends an update, and applies the keys in its answer to `records`.
async fn write(
    client: &mut Client,
    update: &Update,
    records: &mut EtcdRecords,
) -> Result<(), Problem> {
    let answer = client.update(update).await.map_err(failed)?;
    for key in answer.keys {
        records.apply(key);
    }
    Ok(())
}

fn failed(error: Error) -> Problem {
    Problem::new("etcd", &error).with_remedy(error.remedy())
}

/// The update that reserves a free CIDR for the node with this address.
fn reserve(config: &Config, cidr: IpNetwork, address: IpAddr) -> Result<Update, Error> {
    let key = claim_key(&config.etcd_prefix, cidr);
    let claim = Claim {
        node: address.to_string(),
        instance: None,
    };
    let value = serde_json::to_vec(&claim).map_err(Error::encoding)?;
    Ok(Update::put_if_unchanged(key, ABSENT, value))
}

/// The CIDRs of a subnet and the address of its node. The key ends with `10.5.34.0-24` or, with
/// both address families, `10.5.34.0-24&fd00:5:0:22::-64`. `None` if key or value is malformed,
/// which the caller reports.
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
