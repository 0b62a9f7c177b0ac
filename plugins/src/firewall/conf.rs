//! The configuration of the `firewall` plugin.

use cni::{Call, Error, Result, parse_cidr};
use ipnetwork::IpNetwork;
use serde::Deserialize;

/// firewalld's predefined zone that accepts all packets.
const DEFAULT_ZONE: &str = "trusted";

/// The default admin chain, same as the reference plugin's.
pub const DEFAULT_ADMIN_CHAIN: &str = "CNI-ADMIN";

/// Maximum length of an iptables chain name (`XT_EXTENSION_MAXNAMELEN` minus the terminating NUL).
const MAX_CHAIN_NAME: usize = 28;

#[derive(Debug)]
pub struct FirewallConf {
    /// `ingressPolicy`; `None` for `open`.
    pub policy: Option<IngressPolicy>,
    /// `clusterCIDRs`: addresses of the pods on other nodes, to which the policy applies as well.
    pub cluster_cidrs: Vec<IpNetwork>,
    pub backend: Backend,
    /// `iptablesAdminChainName`: the chain for the administrator's own rules, which pod traffic
    /// passes through first.
    pub admin_chain: Option<String>,
    /// `firewalldZone`: the zone for pods.
    pub zone: String,
}

/// Whether to configure firewalld in addition to the kernel's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backend {
    /// Configure firewalld if it is running.
    Auto,
    /// Never configure firewalld.
    Nftables,
    /// Always configure firewalld, and fail if it is not running.
    Firewalld,
}

/// Which other pods are barred from opening connections to the pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IngressPolicy {
    /// Bars pods on other bridges, if any pod on such a bridge has an ingress policy.
    SameBridge,
    /// Like `SameBridge`, but also bars pods on the same bridge.
    Isolated,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Keys {
    backend: String,
    firewalld_zone: String,
    iptables_admin_chain_name: String,
    ingress_policy: String,
    #[serde(rename = "clusterCIDRs")]
    cluster_cidrs: Vec<String>,
}

impl FirewallConf {
    /// Reads and validates the keys.
    ///
    /// # Errors
    /// Code 7 for an unknown value.
    pub fn of(call: &Call) -> Result<Self> {
        let keys: Keys = call.conf.parse()?;
        let backend = match keys.backend.as_str() {
            "" => Backend::Auto,
            // Nomad configures the plugin once for each address family.
            "nftables" | "iptables" | "ip6tables" => Backend::Nftables,
            "firewalld" => Backend::Firewalld,
            // Like the reference plugin, fall back to detection.
            other => {
                cni::warn(format_args!(
                    "heddle: \"backend\": {other:?} is unknown, so the backend is detected: use \"nftables\" or \"firewalld\", or remove the key"
                ));
                Backend::Auto
            }
        };
        let policy = match keys.ingress_policy.as_str() {
            "" | "open" => None,
            "same-bridge" => Some(IngressPolicy::SameBridge),
            "isolated" => Some(IngressPolicy::Isolated),
            other => {
                return Err(Error::invalid_value(
                    "ingressPolicy",
                    other,
                    "use \"open\", \"same-bridge\" or \"isolated\"",
                ));
            }
        };
        let zone = match keys.firewalld_zone.as_str() {
            "" => DEFAULT_ZONE.to_owned(),
            zone => zone.to_owned(),
        };
        let admin_chain = keys.iptables_admin_chain_name;
        if admin_chain.len() > MAX_CHAIN_NAME || admin_chain.contains(char::is_whitespace) {
            return Err(Error::invalid_value(
                "iptablesAdminChainName",
                admin_chain,
                "expected the name of a chain, with at most 28 characters and without spaces",
            ));
        }
        let cluster_cidr = |text: &String| {
            parse_cidr(text).map_err(|_| {
                Error::invalid_value("clusterCIDRs", text, "expected a CIDR such as 10.32.0.0/12")
            })
        };
        Ok(Self {
            policy,
            cluster_cidrs: keys
                .cluster_cidrs
                .iter()
                .map(cluster_cidr)
                .collect::<Result<_>>()?,
            backend,
            admin_chain: Some(admin_chain).filter(|name| !name.is_empty()),
            zone,
        })
    }

    pub fn admin_chain_name(&self) -> &str {
        self.admin_chain.as_deref().unwrap_or(DEFAULT_ADMIN_CHAIN)
    }
}
