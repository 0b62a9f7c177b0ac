//! Mutually exclusive settings. A section of `docs/reference/settings.md` and the Helm chart's
//! `daemon-rules.yaml` are generated from this table.

use serde_json::Value;

use super::Config;
use super::condition::Condition::{self, All, Any, Key};
use super::condition::ValueTest::{EntryLacks, Is, IsEmptyList, IsNot, IsSet, NoEntryHas};
use super::validate::invalid;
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
    /// The error message. The placeholder `{key}` is replaced by the key that satisfies `excludes`.
    cause: &'static str,
    /// How to resolve the conflict. The Helm chart shows this text too, but replaces the quoted
    /// keys with the names of its own values.
    pub remedy: &'static str,
}

/// A condition that a configuration may meet.
#[derive(Debug)]
pub struct Setting {
    /// The condition's description, in Markdown.
    pub text: &'static str,
    pub condition: Condition,
}

/// All exclusions, in the order in which they are checked.
pub const EXCLUSIONS: &[Exclusion] = &[
    Exclusion {
        key: "encryption",
        setting: REQUIRED_ENCRYPTION,
        excludes: ETCD,
        cause: r#""membership" is "etcd", where nodes do not publish WireGuard keys"#,
        remedy: r#"use another membership source, or "auto""#,
    },
    Exclusion {
        key: "encryption",
        setting: REQUIRED_ENCRYPTION,
        excludes: NO_CLUSTER_CIDRS,
        cause: r#""required" drops unencrypted packets with addresses in "cluster_cidrs", which is empty"#,
        remedy: r#"set "cluster_cidrs" to the ranges for pod addresses"#,
    },
    Exclusion {
        key: "encryption",
        setting: REQUIRED_ENCRYPTION,
        excludes: PREVIOUS_DEVICES,
        cause: r#""previous_devices" contains overlays that do not encrypt"#,
        remedy: r#"set "encryption" to "auto" until the migration is complete"#,
    },
    Exclusion {
        key: "public_address",
        setting: Setting {
            text: r#"`public_address = "ExternalIP"`"#,
            condition: Key("public_address", Is("ExternalIP")),
        },
        excludes: NOT_KUBERNETES,
        cause: r#"it is "ExternalIP", but "membership" is not "kubernetes""#,
        remedy: "write the address",
    },
    Exclusion {
        key: "public_address",
        setting: Setting {
            text: r#"`public_address` other than `"ExternalIP"`"#,
            condition: Key("public_address", IsNot("ExternalIP")),
        },
        excludes: Setting {
            text: r#"`membership` other than `"gossip"`"#,
            condition: Key("membership", IsNot("gossip")),
        },
        cause: r#"only gossip publishes it, but "membership" is another source"#,
        remedy: r#"use "ExternalIP" on Kubernetes, or else remove it"#,
    },
    Exclusion {
        key: "public_address",
        setting: Setting {
            text: r#"`public_address = "none"`"#,
            condition: Key("public_address", Is("none")),
        },
        excludes: MULTICAST,
        cause: r#"it is "none", which requires WireGuard, but "multicast" is true, and multicast is not encrypted"#,
        remedy: r#"set "multicast" to false"#,
    },
    Exclusion {
        key: "network_policy",
        setting: NETWORK_POLICY,
        excludes: NOT_KUBERNETES,
        cause: r#"NetworkPolicies come from the API server, but "membership" is not "kubernetes""#,
        remedy: r#"set it to false, or use "ingress_policy""#,
    },
    Exclusion {
        key: "network_policy",
        setting: NETWORK_POLICY,
        excludes: INGRESS_POLICY,
        cause: r#"it is true, as by default on Kubernetes, but "ingress_policy" restricts pods too"#,
        remedy: r#"remove "ingress_policy", or set "network_policy" to false"#,
    },
    Exclusion {
        key: "api_servers",
        setting: Setting {
            text: "`api_servers`",
            condition: Key("api_servers", IsSet),
        },
        excludes: NOT_KUBERNETES,
        cause: r#"it is set, but "membership" is not "kubernetes""#,
        remedy: "remove it",
    },
    Exclusion {
        key: "services",
        setting: Setting {
            text: "`services = true`",
            condition: Key("services", Is("true")),
        },
        excludes: NOT_KUBERNETES,
        cause: r#"it is true, but Services come from the API server and "membership" is not "kubernetes""#,
        remedy: "set it to false",
    },
    Exclusion {
        key: "load_balancer",
        setting: Setting {
            text: "`[load_balancer]`",
            condition: Key("load_balancer", IsSet),
        },
        excludes: NOT_KUBERNETES,
        cause: NO_API_SERVER,
        remedy: "remove the table",
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: REQUIRED_ENCRYPTION,
        cause: r#"it is true, but "encryption" is "required", and packets reach the holder of an egress address unencrypted"#,
        remedy: r#"set "load_balancer.egress" to false, or set "encryption" to "auto""#,
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: Setting {
            text: r#"`routing = "vxlan"`"#,
            condition: Key("routing", Is("vxlan")),
        },
        cause: r#"it is true, but "routing" is "vxlan", and packets reach the holder of an egress address only by a direct route"#,
        remedy: r#"set "load_balancer.egress" to false, or set "routing" to "auto""#,
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: Setting {
            text: "`network_policy = false`",
            condition: Key("network_policy", Is("false")),
        },
        cause: r#"it is true, but "network_policy" is false, so new pods would not wait for their egress address"#,
        remedy: r#"set "load_balancer.egress" to false, or set "network_policy" to true"#,
    },
    Exclusion {
        key: "load_balancer.egress",
        setting: EGRESS,
        excludes: Setting {
            text: r#"no pool with `announce = "layer2"`"#,
            condition: Key("load_balancer.pools", NoEntryHas("announce", "layer2")),
        },
        cause: r#"it is true, but no pool has announce = "layer2", and nodes find the holder of an egress address by ARP or NDP"#,
        remedy: r#"set "load_balancer.egress" to false, or add a pool with announce = "layer2""#,
    },
    Exclusion {
        key: "bgp.services",
        setting: Setting {
            text: "`services` in `[bgp]`",
            condition: Key("bgp.services", IsSet),
        },
        excludes: NOT_KUBERNETES,
        cause: NO_API_SERVER,
        remedy: "remove it",
    },
    Exclusion {
        key: "bgp.external_ips",
        setting: Setting {
            text: "`external_ips` in `[bgp]`",
            condition: Key("bgp.external_ips", IsSet),
        },
        excludes: NOT_KUBERNETES,
        cause: NO_API_SERVER,
        remedy: "remove it",
    },
    Exclusion {
        key: "bgp.withdraw_if_cordoned",
        setting: Setting {
            text: "`withdraw_if_cordoned` in `[bgp]`",
            condition: Key("bgp.withdraw_if_cordoned", Is("true")),
        },
        excludes: NOT_KUBERNETES,
        cause: NO_API_SERVER,
        remedy: "remove it",
    },
    Exclusion {
        key: "bgp.announce_if_excluded",
        setting: Setting {
            text: "`announce_if_excluded` in `[bgp]`",
            condition: Key("bgp.announce_if_excluded", Is("true")),
        },
        excludes: NOT_KUBERNETES,
        cause: NO_API_SERVER,
        remedy: "remove it",
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: REQUIRED_ENCRYPTION,
        cause: r#"it is true, but "encryption" is "required", and multicast is not encrypted"#,
        remedy: r#"set "multicast" to false, or set "encryption" to "auto""#,
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: NETWORK_POLICY,
        cause: r#"it is true, but "network_policy" is true too, as by default on Kubernetes, and NetworkPolicies do not apply to multicast"#,
        remedy: r#"set "multicast" to false, or set "network_policy" to false"#,
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: INGRESS_POLICY,
        cause: r#"it is true, but "ingress_policy" is set, which does not apply to multicast"#,
        remedy: r#"set "multicast" to false, or remove "ingress_policy""#,
    },
    Exclusion {
        key: "multicast",
        setting: MULTICAST,
        excludes: NATIVE_ROUTING,
        cause: r#"it is true, but "routing" is "native", and multicast requires VXLAN"#,
        remedy: r#"set "multicast" to false, or set "routing" to "auto""#,
    },
    Exclusion {
        key: "names",
        setting: Setting {
            text: "`names = true`",
            condition: Key("names", Is("true")),
        },
        excludes: STATIC_OR_KUBERNETES,
        cause: r#"it is true, but "membership" is neither "gossip" nor "etcd""#,
        remedy: "set it to false",
    },
    Exclusion {
        key: "source_check",
        setting: Setting {
            text: "`source_check = false`",
            condition: Key("source_check", Is("false")),
        },
        excludes: RELIES_ON_SOURCES,
        cause: r#"it is false, but "{key}" relies on the addresses of pods"#,
        remedy: r#"set "source_check" to true, and exempt individual pods with "source_exemptions""#,
    },
    Exclusion {
        key: "source_exemptions",
        setting: Setting {
            text: "with Kubernetes, `source_exemptions` without `namespaces`",
            condition: All(&[
                Key("membership", Is("kubernetes")),
                Key("source_exemptions", EntryLacks("namespaces")),
            ]),
        },
        excludes: RELIES_ON_SOURCES,
        cause: r#"an entry applies to all pods, so that each one could bypass "{key}" by an annotation"#,
        remedy: r#"add "namespaces" to the entry"#,
    },
];

const NO_API_SERVER: &str =
    r#"Services come from the API server, but "membership" is not "kubernetes""#;

const REQUIRED_ENCRYPTION: Setting = Setting {
    text: r#"`encryption = "required"`"#,
    condition: Key("encryption", Is("required")),
};
const ETCD: Setting = Setting {
    text: r#"`membership = "etcd"`"#,
    condition: Key("membership", Is("etcd")),
};
const NOT_KUBERNETES: Setting = Setting {
    text: r#"`membership` other than `"kubernetes"`"#,
    condition: Key("membership", IsNot("kubernetes")),
};
const STATIC_OR_KUBERNETES: Setting = Setting {
    text: r#"`membership = "static"` or `"kubernetes"`"#,
    condition: Any(&[
        Key("membership", Is("static")),
        Key("membership", Is("kubernetes")),
    ]),
};
const NO_CLUSTER_CIDRS: Setting = Setting {
    text: "empty `cluster_cidrs`",
    condition: Key("cluster_cidrs", IsEmptyList),
};
const PREVIOUS_DEVICES: Setting = Setting {
    text: "`previous_devices`",
    condition: Key("previous_devices", IsSet),
};
const NETWORK_POLICY: Setting = Setting {
    text: "`network_policy = true`",
    condition: Key("network_policy", Is("true")),
};
const INGRESS_POLICY: Setting = Setting {
    text: r#"`ingress_policy` other than `"open"`"#,
    condition: Key("ingress_policy", IsNot("open")),
};
const EGRESS: Setting = Setting {
    text: "`egress = true` in `[load_balancer]`",
    condition: Key("load_balancer.egress", Is("true")),
};
const MULTICAST: Setting = Setting {
    text: "`multicast = true`",
    condition: Key("multicast", Is("true")),
};
const NATIVE_ROUTING: Setting = Setting {
    text: r#"`routing = "native"`"#,
    condition: Key("routing", Is("native")),
};
const RELIES_ON_SOURCES: Setting = Setting {
    text: r#"`network_policy = true`, `ingress_policy` other than `"open"`, or `encryption = "required"`"#,
    condition: Any(&[
        NETWORK_POLICY.condition,
        INGRESS_POLICY.condition,
        REQUIRED_ENCRYPTION.condition,
    ]),
};

impl Config {
    /// The exclusions that this configuration violates.
    pub fn violated_exclusions(&self) -> impl Iterator<Item = &'static Exclusion> + use<> {
        let values = self.values();
        EXCLUSIONS.iter().filter(move |exclusion| {
            let holds = |setting: &Setting| setting.condition.matching_key(&values).is_some();
            holds(&exclusion.setting) && holds(&exclusion.excludes)
        })
    }

    /// The setting, if any, whose guarantee would break if pods could spoof each other's addresses.
    pub fn source_check_required_by(&self) -> Option<&'static str> {
        RELIES_ON_SOURCES.condition.matching_key(&self.values())
    }

    pub(super) fn validate_exclusions(&self) -> Result<(), Problem> {
        let Some(exclusion) = self.violated_exclusions().next() else {
            return Ok(());
        };
        let key = exclusion.excludes.condition.matching_key(&self.values());
        let cause = exclusion.cause.replace("{key}", key.unwrap_or_default());
        Err(invalid(exclusion.key, cause, exclusion.remedy))
    }

    /// The configuration as JSON, for evaluating conditions. Serialization only fails for a path
    /// that is not UTF-8, and [`Config::parse`] rejects such paths.
    fn values(&self) -> Value {
        serde_json::to_value(self).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::schema::{Step, accepts};

    /// Checks that a condition's keys and values exist. They are strings, so the compiler cannot
    /// catch a typo.
    fn assert_can_hold(condition: &Condition) {
        let (key, test) = match *condition {
            Key(key, test) => (key, test),
            Any(conditions) | All(conditions) => {
                return conditions.iter().for_each(assert_can_hold);
            }
        };
        let mut path: Vec<Step> = key.split('.').map(Step::Key).collect();
        if let EntryLacks(inner) | NoEntryHas(inner, _) = test {
            path.extend([Step::Index(0), Step::Key(inner)]);
        }
        let values = match test {
            Is(word) | IsNot(word) | NoEntryHas(_, word) => {
                vec![word.parse::<bool>().map_or(json!(word), Value::Bool)]
            }
            IsSet | IsEmptyList | EntryLacks(_) => vec![json!([]), Value::Null],
        };
        assert!(
            values.iter().any(|value| accepts(&path, value)),
            "{condition:?}"
        );
    }

    #[test]
    fn conditions_name_existing_keys_and_values() {
        for exclusion in EXCLUSIONS {
            assert_can_hold(&exclusion.setting.condition);
            assert_can_hold(&exclusion.excludes.condition);
        }
    }
}
