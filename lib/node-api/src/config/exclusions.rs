//! Mutually exclusive settings. A section of `docs/reference/settings.md` is generated
//! from this table.

use super::validate::invalid;
use super::{Announce, Config, Encryption, MembershipKind, PublicAddress, Routing};
use crate::Problem;

/// Two settings that a configuration must not combine.
#[derive(Debug)]
pub struct Exclusion {
    /// The key that the error names.
    pub key: &'static str,
    /// The condition on `key`.
    pub setting: Setting,
    /// The condition that it cannot be combined with.
    pub excludes: Setting,
    cause: fn(&Config) -> String,
    pub remedy: &'static str,
}

/// A condition that a configuration may meet.
#[derive(Debug)]
pub struct Setting {
    /// The condition's description, in Markdown.
    pub text: &'static str,
    holds: fn(&Config) -> bool,
}

/// All exclusions, in the order in which they are checked.
pub const EXCLUSIONS: &[Exclusion] = &[
    Exclusion {
        key: "encryption",
        setting: ENCRYPTION,
        excludes: ETCD,
        cause: |_| r#""membership" is "etcd", where nodes do not publish WireGuard keys"#.into(),
        remedy: r#"use another membership source, or "off""#,
    },
    Exclusion {
        key: "encryption",
        setting: REQUIRED_ENCRYPTION,
        excludes: NO_CLUSTER_CIDRS,
        cause: |_| {
            r#""required" drops unencrypted packets with addresses in "cluster_cidrs", which is empty"#.into()
        },
        remedy: r#"set "cluster_cidrs" to the ranges for pod addresses"#,
    },
    Exclusion {
        key: "encryption",
        setting: REQUIRED_ENCRYPTION,
        excludes: PREVIOUS_DEVICES,
        cause: |_| r#""previous_devices" contains overlays that do not encrypt"#.into(),
        remedy: r#"use "preferred" until the migration is complete"#,
    },
    Exclusion {
        key: "public_address",
        setting: Setting {
            text: r#"`public_address = "ExternalIP"`"#,
            holds: |config| config.public_address == Some(PublicAddress::ExternalIp),
        },
        excludes: NOT_KUBERNETES,
        cause: |_| r#"it is "ExternalIP", but "membership" is not "kubernetes""#.into(),
        remedy: "write the address",
    },
    Exclusion {
        key: "public_address",
        setting: Setting {
            text: r#"`public_address` other than `"ExternalIP"`"#,
            holds: |config| {
                !matches!(
                    config.public_address,
                    None | Some(PublicAddress::ExternalIp)
                )
            },
        },
        excludes: Setting {
            text: r#"`membership` other than `"gossip"`"#,
            holds: |config| config.membership != MembershipKind::Gossip,
        },
        cause: |_| r#"only gossip publishes it, but "membership" is another source"#.into(),
        remedy: r#"use "ExternalIP" on Kubernetes, or else remove it"#,
    },
    Exclusion {
        key: "public_address",
        setting: Setting {
            text: r#"`public_address = "none"`"#,
            holds: |config| config.public_address == Some(PublicAddress::Hidden),
        },
        excludes: Setting {
            text: r#"`encryption` other than `"required"`"#,
            holds: |config| config.encryption != Encryption::Required,
        },
        cause: |_| r#"it is "none", but only WireGuard passes NAT without a forwarded port"#.into(),
        remedy: r#"set "encryption" to "required" on all nodes"#,
    },
    Exclusion {
        key: "network_policy",
        setting: NETWORK_POLICY,
        excludes: NOT_KUBERNETES,
        cause: |_| {
            r#"NetworkPolicies come from the API server, but "membership" is not "kubernetes""#
                .into()
        },
        remedy: r#"set it to false, or use "ingress_policy""#,
    },
    Exclusion {
        key: "network_policy",
        setting: NETWORK_POLICY,
        excludes: INGRESS_POLICY,
        cause: |_| r#""ingress_policy" is also set"#.into(),
        remedy: "remove one of them",
    },
    Exclusion {
        key: "api_servers",
        setting: Setting {
            text: "`api_servers`",
            holds: |config| !config.api_servers.is_empty(),
        },
        excludes: NOT_KUBERNETES,
        cause: |_| r#"it is set, but "membership" is not "kubernetes""#.into(),
        remedy: "remove it",
    },
    Exclusion {
        key: "services",
        setting: Setting {
            text: "`services = true`",
            holds: |config| config.services,
        },
        excludes: NOT_KUBERNETES,
        cause: |_| {
            r#"it is true, but Services come from the API server and "membership" is not "kubernetes""#.into()
        },
        remedy: "set it to false",
    },
    Exclusion {
        key: "load_balancer",
        setting: Setting {
            text: "`[load_balancer]`",
            holds: |config| config.load_balancer.is_some(),
        },
        excludes: NOT_KUBERNETES,
        cause: |_| NO_API_SERVER.into(),
        remedy: "remove the table",
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: ENCRYPTION,
        cause: |_| {
            r#"it is true, but "encryption" is not "off", and packets reach the holder of an egress address unencrypted"#.into()
        },
        remedy: r#"set it to false, or set "encryption" to "off""#,
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: Setting {
            text: r#"`routing = "vxlan"`"#,
            holds: |config| config.routing == Routing::Vxlan,
        },
        cause: |_| {
            r#"it is true, but "routing" is "vxlan", and packets reach the holder of an egress address only by a direct route"#.into()
        },
        remedy: r#"set it to false, or set "routing" to "auto""#,
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: Setting {
            text: "`network_policy = false`",
            holds: |config| !config.network_policy,
        },
        cause: |_| {
            r#"it is true, but "network_policy" is false, so new pods would not wait for their egress address"#.into()
        },
        remedy: r#"set it to false, or set "network_policy" to true"#,
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: Setting {
            text: r#"no pool with `announce = "layer2"`"#,
            holds: |config| {
                let mut pools = config.load_balancer.iter().flat_map(|table| &table.pools);
                !pools.any(|pool| pool.announce == Announce::Layer2)
            },
        },
        cause: |_| {
            r#"it is true, but no pool has announce = "layer2", and nodes find the holder of an egress address by ARP or NDP"#.into()
        },
        remedy: "set it to false, or add such a pool",
    },
    Exclusion {
        key: "bgp.services",
        setting: Setting {
            text: "`services` in `[bgp]`",
            holds: |config| {
                config
                    .bgp
                    .as_ref()
                    .is_some_and(|bgp| !bgp.services.is_empty())
            },
        },
        excludes: NOT_KUBERNETES,
        cause: |_| NO_API_SERVER.into(),
        remedy: "remove it",
    },
    Exclusion {
        key: "bgp.external_ips",
        setting: Setting {
            text: "`external_ips` in `[bgp]`",
            holds: |config| {
                config
                    .bgp
                    .as_ref()
                    .is_some_and(|bgp| !bgp.external_ips.is_empty())
            },
        },
        excludes: NOT_KUBERNETES,
        cause: |_| NO_API_SERVER.into(),
        remedy: "remove it",
    },
    Exclusion {
        key: "bgp.withdraw_if_cordoned",
        setting: Setting {
            text: "`withdraw_if_cordoned` in `[bgp]`",
            holds: |config| {
                config
                    .bgp
                    .as_ref()
                    .is_some_and(|bgp| bgp.withdraw_if_cordoned)
            },
        },
        excludes: NOT_KUBERNETES,
        cause: |_| NO_API_SERVER.into(),
        remedy: "remove it",
    },
    Exclusion {
        key: "bgp.announce_if_excluded",
        setting: Setting {
            text: "`announce_if_excluded` in `[bgp]`",
            holds: |config| {
                config
                    .bgp
                    .as_ref()
                    .is_some_and(|bgp| bgp.announce_if_excluded)
            },
        },
        excludes: NOT_KUBERNETES,
        cause: |_| NO_API_SERVER.into(),
        remedy: "remove it",
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: ENCRYPTION,
        cause: |_| {
            r#"it is true, but "encryption" is not "off", and multicast is not encrypted"#.into()
        },
        remedy: r#"set it to false, or set "encryption" to "off""#,
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: NETWORK_POLICY,
        cause: |_| {
            r#"it is true, but "network_policy" is true too, and NetworkPolicies do not apply to multicast"#.into()
        },
        remedy: r#"set it to false, or set "network_policy" to false"#,
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: INGRESS_POLICY,
        cause: |_| {
            r#"it is true, but "ingress_policy" is set, which does not apply to multicast"#.into()
        },
        remedy: r#"set it to false, or remove "ingress_policy""#,
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: NATIVE_ROUTING,
        cause: |_| r#"it is true, but "routing" is "native", and multicast requires VXLAN"#.into(),
        remedy: r#"set it to false, or set "routing" to "auto""#,
    },
    Exclusion {
        key: "names",
        setting: Setting {
            text: "`names = true`",
            holds: |config| config.names,
        },
        excludes: STATIC_OR_KUBERNETES,
        cause: |_| r#"it is true, but "membership" is neither "gossip" nor "etcd""#.into(),
        remedy: "set it to false",
    },
    Exclusion {
        key: "source_check",
        setting: Setting {
            text: "`source_check = false`",
            holds: |config| !config.source_check,
        },
        excludes: RELIES_ON_SOURCES,
        cause: |config| {
            let key = config.source_check_required_by().unwrap_or_default();
            format!(r#"it is false, but "{key}" relies on the addresses of pods"#)
        },
        remedy: r#"set it to true, and exempt individual pods with "source_exemptions""#,
    },
    Exclusion {
        key: "source_exemptions",
        setting: Setting {
            text: "with Kubernetes, `source_exemptions` without `namespaces`",
            holds: |config| {
                let mut entries = config.source_exemptions.iter();
                config.membership == MembershipKind::Kubernetes
                    && entries.any(|entry| entry.namespaces.is_empty())
            },
        },
        excludes: RELIES_ON_SOURCES,
        cause: |config| {
            let key = config.source_check_required_by().unwrap_or_default();
            format!(
                r#"an entry applies to all pods, so that each one could bypass "{key}" by an annotation"#
            )
        },
        remedy: r#"add "namespaces" to it"#,
    },
];

const NO_API_SERVER: &str =
    r#"Services come from the API server, but "membership" is not "kubernetes""#;

const ENCRYPTION: Setting = Setting {
    text: r#"`encryption` other than `"off"`"#,
    holds: |config| config.encryption != Encryption::Off,
};
const REQUIRED_ENCRYPTION: Setting = Setting {
    text: r#"`encryption = "required"`"#,
    holds: |config| config.encryption == Encryption::Required,
};
const ETCD: Setting = Setting {
    text: r#"`membership = "etcd"`"#,
    holds: |config| config.membership == MembershipKind::Etcd,
};
const NOT_KUBERNETES: Setting = Setting {
    text: r#"`membership` other than `"kubernetes"`"#,
    holds: |config| config.membership != MembershipKind::Kubernetes,
};
const STATIC_OR_KUBERNETES: Setting = Setting {
    text: r#"`membership = "static"` or `"kubernetes"`"#,
    holds: |config| {
        matches!(
            config.membership,
            MembershipKind::Static | MembershipKind::Kubernetes
        )
    },
};
const NO_CLUSTER_CIDRS: Setting = Setting {
    text: "empty `cluster_cidrs`",
    holds: |config| config.cluster_cidrs.is_empty(),
};
const PREVIOUS_DEVICES: Setting = Setting {
    text: "`previous_devices`",
    holds: |config| !config.previous_devices.is_empty(),
};
const NETWORK_POLICY: Setting = Setting {
    text: "`network_policy = true`",
    holds: |config| config.network_policy,
};
const INGRESS_POLICY: Setting = Setting {
    text: "`ingress_policy`",
    holds: |config| config.ingress_policy.is_some(),
};
const EGRESS: Setting = Setting {
    text: "`egress = true` in `[load_balancer]`",
    holds: Config::has_egress,
};
const MULTICAST: Setting = Setting {
    text: "`multicast = true`",
    holds: |config| config.multicast,
};
const NATIVE_ROUTING: Setting = Setting {
    text: r#"`routing = "native"`"#,
    holds: |config| config.routing == Routing::Native,
};
const RELIES_ON_SOURCES: Setting = Setting {
    text: r#"`network_policy = true`, `ingress_policy` other than `"open"`, or `encryption = "required"`"#,
    holds: |config| config.source_check_required_by().is_some(),
};

impl Exclusion {
    /// Whether a configuration combines both settings.
    pub fn applies_to(&self, config: &Config) -> bool {
        (self.setting.holds)(config) && (self.excludes.holds)(config)
    }
}

impl Config {
    pub(super) fn validate_exclusions(&self) -> Result<(), Problem> {
        let violated = EXCLUSIONS
            .iter()
            .find(|exclusion| exclusion.applies_to(self));
        let Some(exclusion) = violated else {
            return Ok(());
        };
        let cause = (exclusion.cause)(self);
        Err(invalid(exclusion.key, cause, exclusion.remedy))
    }
}
