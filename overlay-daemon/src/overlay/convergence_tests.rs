//! The kernel state depends only on the final set of nodes, not on the order of membership changes,
//! passes and external changes. The kernel is a model here; the lab tests use the real one.

use std::collections::BTreeMap;
use std::sync::Arc;

use ipnetwork::IpNetwork;
use netlink::Link;
use netlink::link::VxlanInfo;
use node_api::Node;
use node_api::config::Config;
use node_api::names::vtep_mac;
use node_api::trust::Trust;
use node_api::view::View;
use proptest::prelude::*;

use crate::overlay::diff::{self, Change};
use crate::overlay::exits::Exits;
use crate::overlay::observed::{Observed, ObservedDevice};
use crate::overlay::plan::{AffectedKeys, Desired, Plan, plan};
use crate::overlay::stale::StaleObjects;
use crate::overlay::underlay::{Underlay, UplinkRoute};

/// The interface indices of the VXLAN devices.
const DEVICES: [u32; 2] = [9, 10];
const UPLINK: u32 = 2;

#[derive(Clone, Debug)]
enum Event {
    /// A node is new or has changed.
    Updated(Node),
    Removed(String),
    Pass {
        is_complete: bool,
    },
    /// Another program deletes every nth object.
    ObjectsDeleted(usize),
    /// Another program deletes a VXLAN device.
    DeviceDeleted(usize),
}

fn node() -> impl Strategy<Value = Node> {
    let cidrs = prop_oneof![Just(0_u8), 1..6_u8];
    // The first underlay address, and their number.
    let families = prop_oneof![3 => Just((0, 2)), 1 => Just((0, 1)), 1 => Just((1, 1))];
    let fields = (1..8_u8, 1..8_u8, prop::bool::ANY, cidrs, families);
    fields.prop_map(|(name, host, near, share, (first, count))| {
        let subnet = if near { 1 } else { 2 };
        let name = format!("n{name}");
        let endpoints = [
            format!("192.0.{subnet}.{host}").parse().unwrap(),
            format!("fd00:{subnet}::{host}").parse().unwrap(),
        ];
        let endpoints = endpoints.into_iter().skip(first).take(count).collect();
        let pod_cidrs: Vec<IpNetwork> = match share {
            0 => Vec::new(),
            share => vec![
                format!("10.32.{share}.0/24").parse().unwrap(),
                format!("fd32:0:0:{share}::/64").parse().unwrap(),
            ],
        };
        Node {
            vtep_mac: vtep_mac(&name),
            name,
            endpoints,
            pod_cidrs,
            tunnel_keys: None,
            is_trusting: false,
        }
    })
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        4 => node().prop_map(Event::Updated),
        2 => (1..8_u8).prop_map(|name| Event::Removed(format!("n{name}"))),
        2 => prop::bool::ANY.prop_map(|is_complete| Event::Pass { is_complete }),
        1 => (1..4_usize).prop_map(Event::ObjectsDeleted),
        1 => (0..2_usize).prop_map(Event::DeviceDeleted),
    ]
}

fn underlay() -> Underlay {
    Underlay {
        index: UPLINK,
        name: "eth0".into(),
        mtu: 1500,
        endpoints: vec![
            "192.0.1.100".parse().unwrap(),
            "fd00:1::100".parse().unwrap(),
        ],
        routes: vec![
            UplinkRoute {
                dst: "192.0.1.0/24".parse().unwrap(),
                is_on_link: true,
                gateway: None,
                mtu: None,
            },
            UplinkRoute {
                dst: "fd00:1::/64".parse().unwrap(),
                is_on_link: true,
                gateway: None,
                mtu: None,
            },
            UplinkRoute {
                dst: "192.0.2.4/32".parse().unwrap(),
                is_on_link: false,
                gateway: Some("192.0.1.1".parse().unwrap()),
                mtu: Some(1400),
            },
        ],
        vxlan_port: 8472,
        uses_vxlan: true,
        vpn: None,
        vpn_routes: Vec::new(),
        plain_links: Default::default(),
        previous_routes: Default::default(),
        exits: Exits::default(),
        is_ipv6_enabled: [true; 2],
        findings: Default::default(),
        trust: Trust::everywhere(),
        tunnels: None,
        handovers: Default::default(),
    }
}

fn own() -> Node {
    Node {
        name: "own".into(),
        endpoints: Vec::new(),
        vtep_mac: vtep_mac("own"),
        pod_cidrs: vec![
            "10.32.9.0/24".parse().unwrap(),
            "fd32:0:0:9::/64".parse().unwrap(),
        ],
        tunnel_keys: None,
        is_trusting: false,
    }
}

fn config() -> Config {
    Config {
        cluster_cidrs: vec!["10.32.0.0/16".parse().unwrap()],
        ..Config::default()
    }
}

fn desired(nodes: &BTreeMap<String, Node>) -> Desired {
    let view = View::new(nodes.values().cloned(), &config().cluster_cidrs);
    plan(&view, &own(), &underlay(), &config())
}

/// A pass of the reconciler on the model. Only `affected` objects are compared, if given.
fn pass(
    kernel: &mut Observed,
    desired: &Desired,
    is_complete: bool,
    affected: Option<&AffectedKeys>,
) {
    for change in diff::devices(desired, kernel, StaleObjects::Delete) {
        apply(kernel, desired, &change);
    }
    let mut changes = diff::missing(desired, kernel, UPLINK, affected);
    if is_complete {
        changes.extend(diff::stale(desired, kernel, affected));
    }
    let mut cached = kernel.clone();
    for change in changes {
        apply(kernel, desired, &change);
        change.record(&mut cached);
    }
    assert_eq!(&cached, kernel);
}

/// Changes the model as the kernel would, including its errors.
fn apply(kernel: &mut Observed, desired: &Desired, change: &Change) {
    match change {
        Change::CreateDevice(number) => {
            let device = &desired.devices[*number];
            let family = |info: VxlanInfo| info.local.unwrap().is_ipv4();
            for other in kernel.devices.iter().flat_map(|device| &device.link) {
                let is_same = family(other.vxlan.unwrap()) == family(device.info);
                assert!(!is_same && other.name != device.name, "EEXIST");
            }
            kernel.devices[*number].link = Some(Link {
                index: DEVICES[*number],
                name: device.name.into(),
                mac: Some(device.mac),
                mtu: device.mtu,
                up: true,
                vxlan: Some(device.info),
                ..Link::default()
            });
        }
        Change::DeleteDevice(id) => delete_device(kernel, number(id.index)),
        Change::SetUp(id) => link(kernel, id.index).up = true,
        Change::SetDown(id) => link(kernel, id.index).up = false,
        Change::SetMtu(id, mtu) => link(kernel, id.index).mtu = *mtu,
        Change::SetMac(id, mac) => link(kernel, id.index).mac = Some(*mac),
        Change::AddAddress(id, network) => {
            assert!(
                device(kernel, id.index).addresses.insert(*network),
                "EEXIST"
            )
        }
        Change::DeleteAddress(id, network) => {
            assert!(device(kernel, id.index).addresses.remove(network))
        }
        Change::ReplaceFdb(row) => {
            // Other destinations of the MAC address are kept.
            let all = device(kernel, row.dev).fdb.entry(row.mac).or_default();
            assert!(!all.contains(row), "unnecessary");
            match all.first_mut() {
                Some(first) => *first = *row,
                None => all.push(*row),
            }
        }
        Change::DeleteFdb(row) => {
            let fdb = &mut device(kernel, row.dev).fdb;
            let left = fdb.get_mut(&row.mac).unwrap();
            assert!(left.contains(row), "ENOENT");
            left.retain(|other| other != row);
            if left.is_empty() {
                fdb.remove(&row.mac);
            }
        }
        Change::ReplaceNeighbour(row) => {
            device(kernel, row.dev).neighbours.insert(row.ip, row.mac);
        }
        Change::DeleteNeighbour(row) => {
            let neighbours = &mut device(kernel, row.dev).neighbours;
            assert!(neighbours.remove(&row.ip).is_some());
        }
        Change::AddNexthop(row) => {
            assert!(kernel.nexthops.insert(row.id, *row).is_none(), "EEXIST")
        }
        Change::ReplaceNexthop(row) => assert!(kernel.nexthops.insert(row.id, *row).is_some()),
        Change::DeleteNexthop(row) => {
            kernel.nexthops.remove(&row.id).unwrap();
            kernel
                .routes
                .retain(|_, routes| routes[0].nexthop_id != Some(row.id));
        }
        Change::AddRoute(row) => {
            assert!(
                kernel.nexthops.contains_key(&row.nexthop_id.unwrap()),
                "EINVAL"
            );
            assert!(
                kernel.routes.insert(row.dst, vec![row.clone()]).is_none(),
                "EEXIST"
            );
        }
        Change::ReplaceRoute(row) => {
            assert!(
                kernel.nexthops.contains_key(&row.nexthop_id.unwrap()),
                "EINVAL"
            );
            assert!(kernel.routes.insert(row.dst, vec![row.clone()]).is_some());
            assert!(
                !desired.appends_routes,
                "replaces a route of another overlay"
            );
        }
        // The kernel may have deleted it with its nexthop.
        Change::DeleteRoute(row) => drop(kernel.routes.remove(&row.dst)),
    }
}

fn is_in_sync(kernel: &Observed, desired: &Desired) -> bool {
    diff::devices(desired, kernel, StaleObjects::Delete).is_empty()
        && diff::missing(desired, kernel, UPLINK, None).is_empty()
        && diff::stale(desired, kernel, None).is_empty()
}

fn number(index: u32) -> usize {
    DEVICES.iter().position(|device| *device == index).unwrap()
}

fn device(kernel: &mut Observed, index: u32) -> &mut ObservedDevice {
    let device = &mut kernel.devices[number(index)];
    assert!(device.link.is_some(), "ENODEV");
    device
}

fn link(kernel: &mut Observed, index: u32) -> &mut Link {
    device(kernel, index).link.as_mut().unwrap()
}

fn delete_device(kernel: &mut Observed, number: usize) {
    let lost: Vec<u32> = kernel
        .nexthops
        .values()
        .filter(|row| row.dev == DEVICES[number])
        .map(|row| row.id)
        .collect();
    kernel.nexthops.retain(|id, _| !lost.contains(id));
    kernel
        .routes
        .retain(|_, routes| !routes[0].nexthop_id.is_some_and(|id| lost.contains(&id)));
    kernel.devices[number] = ObservedDevice::default();
}

fn delete_objects(kernel: &mut Observed, every: usize) {
    let mut number = 0;
    let mut keeps = || {
        number += 1;
        number % (every + 1) != 0
    };
    kernel.routes.retain(|_, _| keeps());
    for device in &mut kernel.devices {
        device.neighbours.retain(|_, _| keeps());
        device.fdb.retain(|_, _| keeps());
    }
}

proptest! {
    #[test]
    #[ignore = "slow"]
    fn kernel_state_depends_only_on_the_final_set(
        events in prop::collection::vec(event(), 0..40),
        appends_routes in prop::bool::ANY,
    ) {
        let desired = |nodes: &BTreeMap<String, Node>| {
            let mut desired = desired(nodes);
            desired.appends_routes = appends_routes;
            desired
        };
        let (mut nodes, mut kernel) = (BTreeMap::new(), Observed::default());
        for event in events {
            match event {
                Event::Updated(node) => drop(nodes.insert(node.name.clone(), node)),
                Event::Removed(name) => drop(nodes.remove(&name)),
                Event::Pass { is_complete } => pass(&mut kernel, &desired(&nodes), is_complete, None),
                Event::ObjectsDeleted(every) => delete_objects(&mut kernel, every),
                Event::DeviceDeleted(number) => delete_device(&mut kernel, number),
            }
        }
        let last = desired(&nodes);
        pass(&mut kernel, &last, true, None);
        let mut fresh = Observed::default();
        pass(&mut fresh, &last, true, None);
        prop_assert_eq!(&kernel, &fresh);
        prop_assert!(is_in_sync(&kernel, &last));
    }

    #[test]
    #[ignore = "slow"]
    fn incremental_views_and_plans_equal_those_from_scratch(events in prop::collection::vec(event(), 0..40)) {
        let (mut nodes, mut previous, mut previous_view) = (BTreeMap::new(), None, None::<View>);
        let mut kernel = Observed::default();
        for event in events {
            match event {
                Event::Updated(node) => drop(nodes.insert(node.name.clone(), node)),
                Event::Removed(name) => drop(nodes.remove(&name)),
                _ => continue,
            }
            let view = Arc::new(View::new(nodes.values().cloned(), &config().cluster_cidrs));
            let sorted: Vec<Arc<Node>> = nodes.values().cloned().map(Arc::new).collect();
            let updated = View::apply_changes(previous_view.take(), &sorted, &config().cluster_cidrs);
            prop_assert_eq!(&updated, &*view);
            previous_view = Some(updated);
            let plan = Plan::update(previous, &view, &own(), &underlay(), &config());
            prop_assert_eq!(plan.desired(), &desired(&nodes));
            // Comparing only the affected objects is sufficient.
            pass(&mut kernel, plan.desired(), true, plan.affected());
            prop_assert!(is_in_sync(&kernel, plan.desired()));
            previous = Some(plan);
        }
    }

    #[test]
    #[ignore = "slow"]
    fn a_view_does_not_depend_on_the_order(nodes in prop::collection::vec(node(), 0..12).prop_shuffle()) {
        let mut sorted = nodes.clone();
        sorted.sort_by(|a, b| format!("{a:?}").cmp(&format!("{b:?}")));
        prop_assert_eq!(View::new(nodes, &config().cluster_cidrs), View::new(sorted, &config().cluster_cidrs));
    }
}
