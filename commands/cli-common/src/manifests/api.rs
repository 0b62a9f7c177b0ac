//! The fields of a policy and the API server's validation rules for them (see
//! `pkg/apis/networking/validation` in Kubernetes, and network-policy-api's
//! CustomResourceDefinition). The compiler in the `policy` crate catches the remaining mistakes.

use ipnetwork::IpNetwork;
use serde_json::Value;

use super::shape::Shape::{self, Any, Both, List, Map, Object, OneOf, Required, Tested};

const UNLIMITED: usize = usize::MAX;
/// The maximum length of each list in a ClusterNetworkPolicy.
const MAX_ITEMS: usize = 25;
const MAX_PRIORITY: u64 = 1000;
/// Maximum name lengths.
const MAX_RULE_NAME: usize = 100;
const MAX_SUBDOMAIN: usize = 253;
const MAX_LABEL: usize = 63;
const MAX_PORT_NAME: usize = 15;

/// A policy of either kind. The content of `spec` is checked by [`POLICY`] or [`CLUSTER_POLICY`].
pub const OBJECT: Shape = Object(&[
    ("apiVersion", Any),
    ("kind", Any),
    ("metadata", Required(&METADATA)),
    ("spec", Any),
    ("status", Any),
]);

const METADATA: Shape = Object(&[
    ("name", Required(&NAME)),
    ("namespace", TEXT),
    ("labels", LABELS),
    ("annotations", Map(&TEXT, &TEXT)),
    ("creationTimestamp", Any),
    ("deletionGracePeriodSeconds", Any),
    ("deletionTimestamp", Any),
    ("finalizers", Any),
    ("generateName", Any),
    ("generation", Any),
    ("managedFields", Any),
    ("ownerReferences", Any),
    ("resourceVersion", Any),
    ("selfLink", Any),
    ("uid", Any),
]);

/// `NetworkPolicySpec`.
pub const POLICY: Shape = Object(&[
    ("podSelector", SELECTOR),
    ("policyTypes", List(&TEXT, 0, 2)),
    (
        "ingress",
        List(&Object(&[("from", PEERS), ("ports", PORTS)]), 0, UNLIMITED),
    ),
    (
        "egress",
        List(&Object(&[("to", PEERS), ("ports", PORTS)]), 0, UNLIMITED),
    ),
]);

const PEERS: Shape = List(
    &Object(&[
        ("podSelector", SELECTOR),
        ("namespaceSelector", SELECTOR),
        ("ipBlock", BLOCK),
    ]),
    0,
    UNLIMITED,
);
const BLOCK: Shape = Both(
    &Object(&[
        ("cidr", Required(&TEXT)),
        ("except", List(&TEXT, 0, UNLIMITED)),
    ]),
    &Tested(
        has_valid_exceptions,
        "each CIDR in except must be a part of cidr, and smaller",
    ),
);
const PORTS: Shape = List(
    &Object(&[("protocol", TEXT), ("port", PORT), ("endPort", NUMBER)]),
    0,
    UNLIMITED,
);
const PORT: Shape = Tested(
    |value| value.is_i64() || value.as_str().is_some_and(is_port_name),
    "use a number without quotes, or a name of at most 15 lower-case letters, digits and \"-\"",
);

/// `ClusterNetworkPolicySpec`.
pub const CLUSTER_POLICY: Shape = Object(&[
    ("tier", Required(&TEXT)),
    ("priority", Required(&PRIORITY)),
    ("subject", Required(&POD_PEER)),
    ("ingress", List(&INGRESS_RULE, 0, MAX_ITEMS)),
    ("egress", List(&EGRESS_RULE, 0, MAX_ITEMS)),
]);

const PRIORITY: Shape = Tested(
    |value| {
        value
            .as_u64()
            .is_some_and(|priority| priority <= MAX_PRIORITY)
    },
    "use a number from 0 to 1000",
);
const INGRESS_RULE: Shape = Object(&[
    ("name", RULE_NAME),
    ("action", Required(&TEXT)),
    ("from", Required(&List(&POD_PEER, 1, MAX_ITEMS))),
    ("protocols", PROTOCOLS),
]);
const EGRESS_RULE: Shape = Object(&[
    ("name", RULE_NAME),
    ("action", Required(&TEXT)),
    ("to", Required(&List(&EGRESS_PEER, 1, MAX_ITEMS))),
    ("protocols", PROTOCOLS),
]);
const RULE_NAME: Shape = Tested(
    |value| {
        value
            .as_str()
            .is_some_and(|name| name.chars().count() <= MAX_RULE_NAME)
    },
    "use a text of at most 100 characters",
);
const POD_PEER: Shape = OneOf(&[("namespaces", SELECTOR), ("pods", PODS)]);
const EGRESS_PEER: Shape = OneOf(&[
    ("namespaces", SELECTOR),
    ("pods", PODS),
    ("nodes", SELECTOR),
    ("networks", List(&TEXT, 1, MAX_ITEMS)),
    ("domainNames", List(&TEXT, 1, MAX_ITEMS)),
]);
const PODS: Shape = Object(&[("namespaceSelector", SELECTOR), ("podSelector", SELECTOR)]);
const PROTOCOLS: Shape = List(
    &OneOf(&[
        ("tcp", PROTOCOL),
        ("udp", PROTOCOL),
        ("sctp", PROTOCOL),
        ("destinationNamedPort", TEXT),
    ]),
    0,
    MAX_ITEMS,
);
const PROTOCOL: Shape = Object(&[(
    "destinationPort",
    OneOf(&[("number", NUMBER), ("range", RANGE)]),
)]);
const RANGE: Shape = Object(&[("start", Required(&NUMBER)), ("end", Required(&NUMBER))]);

const SELECTOR: Shape = Object(&[
    ("matchLabels", LABELS),
    ("matchExpressions", List(&REQUIREMENT, 0, UNLIMITED)),
]);
const REQUIREMENT: Shape = Object(&[
    ("key", Required(&LABEL_KEY)),
    ("operator", Required(&TEXT)),
    ("values", List(&LABEL_VALUE, 0, UNLIMITED)),
]);
const LABELS: Shape = Map(&LABEL_KEY, &LABEL_VALUE);
const LABEL_KEY: Shape = Tested(
    |value| value.as_str().is_some_and(is_label_key),
    "use at most 63 letters, digits, \"-\", \"_\" and \".\", optionally after a domain and \"/\"",
);
const LABEL_VALUE: Shape = Both(
    &TEXT,
    &Tested(
        |value| {
            value
                .as_str()
                .is_some_and(|text| text.is_empty() || is_label_name(text))
        },
        "use at most 63 letters, digits, \"-\", \"_\" and \".\", with a letter or digit at both ends",
    ),
);
const NAME: Shape = Tested(
    |value| value.as_str().is_some_and(is_subdomain),
    "use a text of at most 253 lower-case letters, digits, \"-\" and \".\"",
);
const TEXT: Shape = Tested(Value::is_string, "use a text in quotes");
const NUMBER: Shape = Tested(Value::is_i64, "use a whole number without quotes");

/// Whether each `except` entry of an `ipBlock` is a strict subnet of its `cidr`. Strings that are
/// not CIDRs pass this test, because the policy compiler reports them.
fn has_valid_exceptions(block: &Value) -> bool {
    let parse_cidr = |value: &Value| value.as_str()?.parse::<IpNetwork>().ok();
    let Some(cidr) = parse_cidr(&block["cidr"]) else {
        return true;
    };
    let Some(exceptions) = block["except"].as_array() else {
        return true;
    };
    exceptions
        .iter()
        .filter_map(parse_cidr)
        .all(|exception| cidr.contains(exception.ip()) && cidr.prefix() < exception.prefix())
}

/// Whether `name` is a valid container port name: a short DNS label with at least one letter.
fn is_port_name(name: &str) -> bool {
    name.len() <= MAX_PORT_NAME
        && is_dns_label(name)
        && !name.contains("--")
        && name.bytes().any(|byte| byte.is_ascii_lowercase())
}

/// Whether `key` is a valid Kubernetes label key: `NAME` or `DOMAIN/NAME`.
fn is_label_key(key: &str) -> bool {
    match key.split_once('/') {
        Some((prefix, name)) => is_subdomain(prefix) && is_label_name(name),
        None => is_label_name(key),
    }
}

fn is_label_name(name: &str) -> bool {
    name.len() <= MAX_LABEL && is_word(name, "-_.")
}

fn is_subdomain(name: &str) -> bool {
    name.len() <= MAX_SUBDOMAIN && name.split('.').all(is_dns_label)
}

fn is_dns_label(name: &str) -> bool {
    is_word(name, "-") && !name.bytes().any(|byte| byte.is_ascii_uppercase())
}

/// Whether `word` consists of letters, digits and `separators`, with no separator at either end.
fn is_word(word: &str, separators: &str) -> bool {
    let is_alphanumeric = |character: char| character.is_ascii_alphanumeric();
    word.starts_with(is_alphanumeric)
        && word.ends_with(is_alphanumeric)
        && word
            .chars()
            .all(|character| is_alphanumeric(character) || separators.contains(character))
}
