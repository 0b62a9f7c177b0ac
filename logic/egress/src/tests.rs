use std::net::IpAddr;

use base::IpFamily;
use policy::SelectedAddress;
use serde_json::{Value, json};

use crate::Placement::{ForeignPool, Held, NoPool, OnLink, OtherLan};
use crate::constants::{MAX_EXCLUDE_LENGTH, MAX_EXCLUSIONS};
use crate::{
    ANNOTATION, ApiService, EXCLUDE_ANNOTATION, EgressProblem, ExclusionError, MAX_SLOT, Placement,
    Plan, Selections, Service, Treatment,
};

const ADDRESS: &str = "192.0.2.200";
const LOCAL: &str = "10.32.1.2";
const REMOTE: &str = "10.32.2.2";

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

/// A Service that selects the pods with the label `app=NAME`.
fn object(name: &str, addresses: &[&str]) -> Value {
    let ingress: Vec<_> = addresses.iter().map(|ip| json!({"ip": ip})).collect();
    json!({
        "metadata": {"namespace": "shop", "name": name, "annotations": {ANNOTATION: "true"}},
        "spec": {"type": "LoadBalancer", "selector": {"app": name}},
        "status": {"loadBalancer": {"ingress": ingress}},
    })
}

/// The Service `a`, with a list of exclusions.
fn excluding(list: &str) -> Value {
    let mut object = object("a", &[ADDRESS]);
    object["metadata"]["annotations"][EXCLUDE_ANNOTATION] = list.into();
    object
}

fn model(object: Value) -> Option<Service> {
    let object: ApiService = serde_json::from_value(object).unwrap();
    // As after a start from the journal.
    let stored = serde_json::to_value(object).unwrap();
    serde_json::from_value::<ApiService>(stored)
        .unwrap()
        .into_model()
}

/// The plan of n1 for Services with their pods. Only [`REMOTE`] runs on another node.
fn plan(objects: Vec<(Value, Vec<&str>)>, placement: Placement) -> Plan {
    let mut services = Vec::new();
    let mut selections = Selections::new();
    for (object, pods) in objects {
        let service = model(object).unwrap();
        let pods = pods.into_iter().map(|pod| SelectedAddress {
            address: ip(pod),
            is_local: pod != REMOTE,
        });
        if let Ok(selector) = &service.selector {
            selections.insert(selector.clone(), pods.collect());
        }
        services.push(service);
    }
    Plan::new("n1", &services, &selections, |_, _| placement).unwrap()
}

fn problems(plan: &Plan) -> Vec<EgressProblem> {
    let reports = plan.reports.iter();
    reports.flat_map(|report| report.problems.clone()).collect()
}

#[test]
fn local_pod_always_has_a_treatment_and_a_remote_one_only_on_the_holder() {
    let address = ip(ADDRESS);
    let other_lan = EgressProblem::OtherLan {
        node: "n1".into(),
        address,
    };
    let (translate, refuse) = (Treatment::Translate(address), Treatment::Refuse);
    for (placement, local, remote, problem) in [
        (Held, translate, Some(translate), None),
        (
            OnLink(2),
            Treatment::Forward { address, slot: 200 },
            None,
            None,
        ),
        (OtherLan, refuse, None, Some(other_lan)),
        (NoPool, refuse, None, Some(EgressProblem::NoPool(address))),
        (
            ForeignPool,
            refuse,
            None,
            Some(EgressProblem::ForeignPool(address)),
        ),
    ] {
        let plan = plan(
            vec![(object("a", &[ADDRESS]), vec![LOCAL, REMOTE])],
            placement,
        );
        assert_eq!(plan.pods[&ip(LOCAL)].treatment, local);
        assert_eq!(plan.pods.get(&ip(REMOTE)).map(|pod| pod.treatment), remote);
        assert_eq!(plan.gateways.is_empty(), placement != OnLink(2));
        assert_eq!(problems(&plan), Vec::from_iter(problem));
    }
}

#[test]
fn node_without_selected_pods_has_no_gateway_and_no_problem() {
    for placement in [OnLink(2), OtherLan] {
        let plan = plan(vec![(object("a", &[ADDRESS]), vec![REMOTE])], placement);
        assert!(plan.gateways.is_empty() && problems(&plan).is_empty());
    }
}

#[test]
fn pods_of_a_service_without_an_address_are_refused() {
    let mut former = object("a", &[ADDRESS]);
    former["spec"]["type"] = "ClusterIP".into();
    let mut chosen = object("a", &[]);
    chosen["spec"]["externalIPs"] = json!([ADDRESS]);
    for (object, problem) in [
        (chosen, EgressProblem::NoAddress),
        (former, EgressProblem::NoLoadBalancer),
        (
            object("a", &["2001:db8::1"]),
            EgressProblem::MissingFamily(IpFamily::Ipv4),
        ),
    ] {
        let plan = plan(vec![(object, vec![LOCAL])], Held);
        assert_eq!(plan.pods[&ip(LOCAL)].treatment, Treatment::Refuse);
        assert_eq!(problems(&plan), [problem]);
    }
}

#[test]
fn only_the_value_true_and_a_selector_select_pods() {
    let selector = |value: Value, labels: Value| {
        let mut object = object("a", &[ADDRESS]);
        object["metadata"]["annotations"][ANNOTATION] = value;
        object["spec"]["selector"] = labels;
        model(object).map(|service| service.selector.map(drop))
    };
    let labels = || json!({"app": "a"});
    let invalid = EgressProblem::InvalidValue("yes".into());
    assert_eq!(selector(json!("true"), labels()), Some(Ok(())));
    assert_eq!(selector(json!("false"), labels()), None);
    assert_eq!(selector(Value::Null, labels()), None);
    assert_eq!(selector(json!("yes"), labels()), Some(Err(invalid)));
    for empty in [Value::Null, json!({})] {
        let expected = Some(Err(EgressProblem::NoSelector));
        assert_eq!(selector(json!("true"), empty), expected);
    }
}

#[test]
fn oldest_load_balancer_applies_to_a_pod() {
    let created = |mut object: Value, year: u16| {
        object["metadata"]["creationTimestamp"] = format!("{year}-01-01T00:00:00Z").into();
        (object, vec![LOCAL])
    };
    let mut headless = object("c", &[]);
    headless["spec"]["type"] = "ClusterIP".into();
    let objects = vec![
        created(object("a", &["192.0.2.201"]), 2026),
        created(object("b", &[ADDRESS]), 2025),
        created(headless, 2024),
    ];
    let plan = plan(objects, Held);
    assert_eq!(
        plan.pods[&ip(LOCAL)].treatment,
        Treatment::Translate(ip(ADDRESS))
    );
    let overlap = EgressProblem::Overlap("shop/b".into());
    assert_eq!(plan.reports[0].problems, [overlap].into());
}

#[test]
fn gateways_have_different_slots_until_none_is_left() {
    let pods: Vec<_> = (0..=MAX_SLOT).map(|n| format!("10.32.1.{n}")).collect();
    let objects = pods.iter().enumerate().map(|(n, pod)| {
        let address = format!("10.0.{n}.7");
        (object(&format!("s{n}"), &[&address]), vec![pod.as_str()])
    });
    let plan = plan(objects.collect(), OnLink(2));
    let mut slots: Vec<_> = plan.gateways.values().map(|gateway| gateway.slot).collect();
    slots.sort_unstable();
    assert_eq!(slots, Vec::from_iter(1..=MAX_SLOT));
    assert_eq!(plan.pods.len(), pods.len());
    assert_eq!(
        problems(&plan),
        [EgressProblem::NoSlot { node: "n1".into() }]
    );
}

#[test]
fn there_is_no_plan_until_the_pods_of_each_service_are_known() {
    let services = [model(object("a", &[ADDRESS])).unwrap()];
    let plan = Plan::new("n1", &services, &Selections::new(), |_, _| Held);
    assert_eq!(plan, None);
}

#[test]
fn treatment_is_parsed_back_from_its_name() {
    let address = ip("2001:db8::c8");
    for treatment in [
        Treatment::Translate(ip(ADDRESS)),
        Treatment::Forward { address, slot: 7 },
        Treatment::Refuse,
    ] {
        let name = treatment.to_string();
        assert!(!name.contains(':'));
        assert_eq!(Treatment::from_name(&name), Some(treatment));
    }
}

#[test]
fn exclusions_apply_only_on_the_pods_own_node() {
    let object = excluding(" fd00::/8, 172.20.0.0/24,\n172.20.0.0/24,198.51.100.7,");
    let plan = plan(vec![(object, vec![LOCAL, REMOTE])], Held);
    let expected = ["172.20.0.0/24", "198.51.100.7/32", "fd00::/8"].map(|it| it.parse().unwrap());
    assert_eq!(plan.pods[&ip(LOCAL)].exclusions.cidrs(), expected);
    assert_eq!(plan.reports[0].exclusions.cidrs(), expected);
    assert_eq!(plan.pods[&ip(REMOTE)].exclusions.cidrs(), []);
    assert_eq!(problems(&plan), []);
}

#[test]
fn invalid_list_exempts_nothing_and_keeps_the_egress_address() {
    let hosts = |count: usize| -> String { (0..count).map(|n| format!("10.0.0.{n},")).collect() };
    let longest = model(excluding(&hosts(MAX_EXCLUSIONS))).unwrap().exclusions;
    assert_eq!(longest.unwrap().cidrs().len(), MAX_EXCLUSIONS);

    let no_cidr = |entry: &str| ExclusionError::NoCidr(entry.into());
    let host_bits = ExclusionError::HostBits("10.0.0.5/8".parse().unwrap());
    for (entry, error) in [
        ("storage".into(), no_cidr("storage")),
        ("10.0.0.0/33".into(), no_cidr("10.0.0.0/33")),
        ("10/8".into(), no_cidr("10/8")),
        ("::/0 0.0.0.0/0".into(), no_cidr("::/0 0.0.0.0/0")),
        ("ü".repeat(60), no_cidr(&"ü".repeat(50))),
        ("10.0.0.5/8".into(), host_bits),
        (hosts(MAX_EXCLUSIONS), ExclusionError::TooLarge),
        (" ".repeat(MAX_EXCLUDE_LENGTH), ExclusionError::TooLarge),
    ] {
        let object = excluding(&format!("172.20.0.0/24,{entry}"));
        let plan = plan(vec![(object, vec![LOCAL])], Held);
        let pod = &plan.pods[&ip(LOCAL)];
        assert_eq!(pod.treatment, Treatment::Translate(ip(ADDRESS)));
        assert_eq!(pod.exclusions.cidrs(), []);
        assert_eq!(problems(&plan), [EgressProblem::InvalidExclusions(error)]);
    }
}

#[test]
fn journal_keeps_only_the_start_of_an_oversized_list() {
    let object: ApiService = serde_json::from_value(excluding(&"1".repeat(250_000))).unwrap();
    let stored = serde_json::to_string(&object).unwrap();
    assert!(stored.len() < 2 * MAX_EXCLUDE_LENGTH);
}

#[test]
fn exempt_family_needs_no_egress_address() {
    let missing = EgressProblem::MissingFamily(IpFamily::Ipv6);
    for (list, expected) in [("::/0", vec![]), ("0.0.0.0/0,::/1", vec![missing])] {
        let plan = plan(vec![(excluding(list), vec!["fd32::2"])], Held);
        assert_eq!(problems(&plan), expected);
    }
}
