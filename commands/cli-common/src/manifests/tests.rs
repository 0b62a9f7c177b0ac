use flows::{Basis, SuggestedPolicy, Suggestion};
use itertools::Itertools;
use policy::NetworkPolicy;
use proptest::prelude::*;
use serde_json::json;

use super::*;

const HEAD: &str = "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {name: p}\n";
const CLUSTER_HEAD: &str = "apiVersion: policy.networking.k8s.io/v1alpha2\nkind: ClusterNetworkPolicy\nmetadata: {name: p}\n";

fn applied(bytes: &[u8]) -> Vec<String> {
    let contents = read(bytes, "shop").unwrap();
    contents.policies.iter().map(AnyPolicy::name).collect()
}

#[test]
fn numbers_are_read_as_kubectl_reads_them() {
    let objects = objects(b"port: 08080\nid: 100000000000000000000\n").unwrap();
    assert_eq!(objects, [json!({"port": 8080, "id": 1e20})]);
}

#[test]
fn common_encodings_and_document_layouts_are_accepted() {
    let object = json!({"apiVersion": PolicyKind::Namespaced.api_version(), "kind": PolicyKind::Namespaced.name(), "metadata": {"name": "p"}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "s"}});
    let typed = json!({"apiVersion": PolicyKind::Namespaced.api_version(), "kind": "NetworkPolicyList", "items": [{"metadata": {"name": "p"}}]});
    let calico = "apiVersion: projectcalico.org/v3\nkind: NetworkPolicy\nmetadata: {name: c}\n";
    for text in [
        format!("\u{feff}# comment\n---\n{HEAD}---\n# nothing\n---\n").replace('\n', "\r\n"),
        format!(
            "{calico}---\napiVersion: v1\nkind: ConfigMap\ndata: {{9000: .inf}}\n---\n{HEAD}spec:\n"
        ),
        format!("{object:#}").replace("  ", "\t"),
        format!("{service}\n{object}\n"),
        format!("{service:#}\n---\n{object:#}\n").replace("  ", "\t"),
        json!({"apiVersion": "v1", "kind": "List", "items": [service, object]}).to_string(),
        typed.to_string(),
        format!("\u{feff}{calico}a: 1\na: \"one\ntwo\nthree\"\n---\n\u{feff}{HEAD}"),
    ] {
        assert_eq!(applied(text.as_bytes()), ["shop/p"], "{text}");
        assert_eq!(
            names(text.as_bytes(), "shop").unwrap(),
            ["shop/p"],
            "{text}"
        );
    }
    let utf16: Vec<u8> = format!("\u{feff}{HEAD}")
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    assert_eq!(applied(&utf16), ["shop/p"]);
    let cluster = format!(
        "{CLUSTER_HEAD}spec: {{tier: Admin, priority: 1, subject: {{pods: {{podSelector: {{}}, namespaceSelector: }}}}}}"
    );
    assert_eq!(applied(cluster.as_bytes()), ["ClusterNetworkPolicy/p"]);
}

#[test]
fn errors_name_the_invalid_field() {
    let spec = |spec: &str| format!("{HEAD}spec: {spec}");
    let cluster = |rest: &str| {
        format!("{CLUSTER_HEAD}spec: {{tier: Admin, subject: {{namespaces: {{}}}}, {rest}}}")
    };
    for (text, expected) in [
        (
            spec("{podselector: {}}"),
            "spec.podselector is an unknown field",
        ),
        (
            spec("{podSelector: {app: web}}"),
            "spec.podSelector.app is an unknown field",
        ),
        (
            spec("{egress: [{from: []}]}"),
            "spec.egress[0].from is an unknown field",
        ),
        (
            spec("{podSelector: {matchLabels: {a: no}}}"),
            "matchLabels.a is false: use a text in quotes",
        ),
        (
            spec("{podSelector: {matchLabels: {a: }}}"),
            "matchLabels.a is null",
        ),
        (
            spec("{podSelector: {matchLabels: {a: '*'}}}"),
            "matchLabels.a is \"*\"",
        ),
        (
            spec("{ingress: [{ports: [{port: '80'}]}]}"),
            "ports[0].port is \"80\"",
        ),
        (spec("{ingress: {from: []}}"), "use a list"),
        (
            spec("{ingress: [{from: [{ipBlock: {cidr: 10.0.0.0/8, except: [11.0.0.0/9]}}]}]}"),
            "a part of cidr",
        ),
        (
            format!("{HEAD}podSelector: {{}}"),
            "NetworkPolicy p: podSelector is an unknown field",
        ),
        (
            spec("\n\u{a0}podSelector: {}"),
            r"\u{a0}podSelector is an unknown field",
        ),
        (
            HEAD.replace("name: p", "name: p, namespce: a"),
            "metadata.namespce",
        ),
        (
            HEAD.replace("name: p", "name: P_1"),
            "metadata.name is \"P_1\"",
        ),
        (
            HEAD.replace("NetworkPolicy", "Networkpolicy"),
            "kind is \"Networkpolicy\"",
        ),
        (
            HEAD.replace("networking.k8s.io/v1", "extensions/v1beta1"),
            "use \"networking.k8s.io/v1\"",
        ),
        (
            "just text".to_owned(),
            "object 1: kind or apiVersion is missing",
        ),
        ("a: [".to_owned(), "is neither YAML nor JSON"),
        (cluster(""), "spec.priority is missing"),
        (cluster("priority: 1001"), "from 0 to 1000"),
        (
            cluster("priority: 1, ingress: [{action: Deny, from: [{networks: []}]}]"),
            "from[0].networks is an unknown",
        ),
        (
            cluster("priority: 1, egress: [{action: Deny, to: [{nodes: {}, namespaces: {}}]}]"),
            "exactly one",
        ),
    ] {
        let message = read(text.as_bytes(), "shop").unwrap_err().to_string();
        assert!(
            message.contains(expected) && !message.contains('\n'),
            "{text}: {message}"
        );
    }
}

#[test]
fn ports_with_a_leading_zero_are_octal_as_for_kubectl() {
    let read_port = |port| {
        read(
            format!("{HEAD}spec: {{ingress: [{{ports: [{{port: {port}}}]}}]}}").as_bytes(),
            "a",
        )
        .unwrap()
    };
    assert_eq!(read_port("0443"), read_port("291"));
}

#[test]
fn suggestion_has_comments_and_quotes_what_kubectl_would_misread() {
    let selector = json!({"matchLabels": {"at": "12:30", "no": "no"}});
    let policy =
        json!({"metadata": {"namespace": "shop", "name": "p"}, "spec": {"podSelector": selector}});
    let suggestion = suggestion_of(&serde_json::from_value(policy).unwrap(), "Deployment web");
    let yaml = write("shop", &suggestion).unwrap();
    for part in [
        "# Note: Deployment web\n---\n# Deployment web\napiVersion: networking.k8s.io/v1\n",
        r#"at: "12:30""#,
        r#""no": "no""#,
    ] {
        assert!(yaml.contains(part) && !yaml.contains("null"), "{yaml}");
    }
}

/// A suggestion with `text` in each of its comments.
fn suggestion_of(policy: &NetworkPolicy, text: &str) -> Suggestion {
    Suggestion {
        cluster_policies: Vec::new(),
        policies: vec![SuggestedPolicy {
            subject: text.to_owned(),
            policy: policy.clone(),
        }],
        flows: 1,
        notes: vec![text.to_owned()],
        basis: Basis {
            since: None,
            until: None,
            problems: vec![text.to_owned()],
            gaps: vec![text.to_owned()],
            decisive_gaps: Vec::new(),
        },
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn any_text_is_read_or_rejected_in_one_line(
        text in r#"(a|0|no|<<|: |- |\? |&a |\*a|!a|!!int |---|\n| |[]\[{},:"'|>#%\\\t\r\x00é]){0,24}"#,
    ) {
        match objects(text.as_bytes()) {
            // The kubectl plugin passes the objects on as JSON.
            Ok(parsed) => {
                let json = parsed.iter().join("\n");
                prop_assert_eq!(objects(json.as_bytes()).unwrap(), parsed);
            }
            Err(error) => {
                let message = error.to_string();
                prop_assert!(message.contains("line ") && !message.contains('\n'), "{}", message);
            }
        }
    }

    #[test]
    fn special_characters_survive_a_yaml_round_trip(
        text in "no|Y|null|~|1e3|0x1f|010|1_000|12:30|2026-01-01|<<|-|a: b #c|\n---\nkind: x|[ -~\n\r\t\u{85}\u{2028}\u{feff}é]{0,12}",
    ) {
        let selector = json!({"matchLabels": {&text: text}, "matchExpressions": [{"key": text, "operator": "In", "values": [text]}]});
        let policy = json!({"metadata": {"namespace": text, "name": text}, "spec": {"podSelector": selector}});
        let policy: NetworkPolicy = serde_json::from_value(policy).unwrap();
        let yaml = write(&text, &suggestion_of(&policy, &text)).unwrap();
        let parsed = objects(yaml.as_bytes()).unwrap();
        let read: Vec<NetworkPolicy> = serde_json::from_value(parsed.into()).unwrap();
        prop_assert_eq!(read, [policy], "{}", yaml);
    }
}
