//! Random histories of Services, with writes that are lost or arrive late.

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;

use super::*;

const POOLS: &str = "{name = 'lan', addresses = ['192.0.2.1-192.0.2.4', 'fd00::1-fd00::2']},
    {name = 'manual', addresses = ['192.0.2.5/32'], auto_assign = false}";
const NODE: &str = "192.0.2.2";

#[derive(Clone, Debug)]
enum Step {
    Set(u8, Value, Value),
    Delete(u8),
    /// Another controller empties the status.
    Empty(u8),
    /// Makes a plan. Each of its writes takes effect at once if its bit is set.
    Plan(u8),
    /// The other writes take effect, unless their Services have changed.
    Deliver,
}

fn step() -> impl Strategy<Value = Step> {
    let text = |weight, values: &'static [&'static str]| {
        option::weighted(weight, select(values)).prop_map(Option::unwrap_or_default)
    };
    let annotations = (
        text(0.2, &["lan", "manual", "none"]),
        text(0.3, &["192.0.2.1", NODE, "192.0.2.5", "fd00::1", "192.0.2.3,fd00::2", "x"]),
        text(0.6, &["a", "a", "b"]),
    )
        .prop_map(|(pool, addresses, key)| {
            json!({"metallb.io/address-pool": pool, "metallb.io/loadBalancerIPs": addresses, "metallb.io/allow-shared-ip": key})
        });
    let spec = (
        select(&["LoadBalancer", "LoadBalancer", "LoadBalancer", "ClusterIP"][..]),
        select(vec![vec!["IPv4"], vec!["IPv6"], vec!["IPv6", "IPv4"]]),
        text(0.5, &["PreferDualStack"]),
        text(0.3, &["Local"]),
        (1..4, 0..2),
    )
        .prop_map(|(kind, families, family_policy, policy, (port, app))| {
            json!({
                "type": kind, "ipFamilies": families, "ipFamilyPolicy": family_policy, "externalTrafficPolicy": policy,
                "ports": [{"port": port}], "selector": {"app": format!("{app}")},
            })
        });
    prop_oneof![
        4 => (0..7_u8, annotations, spec).prop_map(|(name, annotations, spec)| Step::Set(name, annotations, spec)),
        1 => (0..7_u8).prop_map(Step::Delete),
        1 => (0..7_u8).prop_map(Step::Empty),
        3 => any::<u8>().prop_map(Step::Plan),
        1 => Just(Step::Deliver),
    ]
}

fn may_share(one: &Service, other: &Service) -> bool {
    one.sharing()
        .zip(other.sharing())
        .is_some_and(|(one, other)| {
            one.key == other.key
                && one.ports.is_disjoint(&other.ports)
                && one.local_selector == other.local_selector
        })
}

/// The other Services with this address that the Service `key` cannot share it with.
fn rivals<'a>(world: &'a World, key: &'a Key, address: IpAddr) -> impl Iterator<Item = &'a Key> {
    let others = world.services.iter().filter(move |(other, service)| {
        *other != key
            && service.assigned.contains(&address)
            && !may_share(service, &world.services[key])
    });
    others.map(|(other, _)| other)
}

/// Also checks that no new address is in use. `edited` are the Services that have changed since the
/// write was planned.
fn write(world: &mut World, key: &Key, change: Change, edited: &BTreeSet<Key>) {
    let before = world.services[key].assigned.clone();
    world.write(key, change);
    for address in world.services[key]
        .assigned
        .iter()
        .filter(|address| !before.contains(address))
    {
        assert_ne!(address.to_string(), NODE);
        // The owner of a Service can break the terms of sharing at any time.
        let is_excused =
            |rival: &&Key| edited.contains(*rival) && world.services[key].sharing().is_some();
        assert_eq!(
            rivals(world, key, *address).find(|rival| !is_excused(rival)),
            None,
            "{key} gets {address}"
        );
    }
}

fn replay(steps: Vec<Step>) -> World {
    let mut world = World::new(POOLS);
    world.nodes = vec![NODE.parse().unwrap()];
    let mut late: BTreeMap<Key, (Change, BTreeSet<Key>)> = BTreeMap::new();
    for step in steps {
        match step {
            Step::Set(name, annotations, spec) => {
                let key = Key::from(name.to_string());
                world.set(&key, annotations, spec).promised.clear();
                late.remove(&key);
                late.values_mut()
                    .for_each(|(_, edited)| _ = edited.insert(key.clone()));
            }
            Step::Delete(name) => {
                world.services.remove(name.to_string().as_str());
                late.remove(name.to_string().as_str());
            }
            Step::Empty(name) => {
                if let Some(service) = world.services.get_mut(name.to_string().as_str()) {
                    service.assigned.clear();
                    service.promised.clear();
                }
                late.remove(name.to_string().as_str());
            }
            Step::Plan(bits) => {
                for (index, Decision { key, change, .. }) in world.plan().into_iter().enumerate() {
                    let Some(change) = change.filter(|_| !late.contains_key(&key)) else {
                        continue;
                    };
                    if bits & (1 << index) != 0 {
                        write(&mut world, &key, change, &BTreeSet::new());
                        continue;
                    }
                    if let Change::Assign(addresses) = &change {
                        world
                            .services
                            .get_mut(&key)
                            .unwrap()
                            .promised
                            .clone_from(addresses);
                    }
                    late.insert(key, (change, BTreeSet::new()));
                }
            }
            Step::Deliver => {
                for (key, (change, edited)) in std::mem::take(&mut late) {
                    write(&mut world, &key, change, &edited);
                }
            }
        }
    }
    world
}

proptest! {
    #[test]
    fn addresses_are_unique_valid_and_stable(steps in vec(step(), 0..40)) {
        let mut world = replay(steps);
        // A new leader knows only the objects.
        world.services.values_mut().for_each(|service| service.promised.clear());
        let problems = world.settle();
        for (key, service) in &world.services {
            let Some(request) = &service.request else {
                prop_assert!(service.assigned.is_empty() && !service.has_finalizer);
                continue;
            };
            let needed = if request.accepts_one_family { 1 } else { request.families.len() };
            prop_assert!(service.assigned.len() >= needed || problems.contains_key(key));
            for &address in &service.assigned {
                prop_assert_eq!(rivals(&world, key, address).next(), None);
                let pool = world.config.pool_of(address).unwrap();
                prop_assert!(request.pool.as_ref().is_none_or(|name| *name == pool.name));
                prop_assert!(request.families.contains(&IpFamily::of(address)));
                prop_assert!(request.address(IpFamily::of(address)).is_none_or(|requested| requested == address));
            }
        }
        // Neither an older newcomer nor the deletion of a Service takes an address away.
        let before = world.services.clone();
        world.add("oldest").created.clear();
        world.services.remove("0");
        world.settle();
        for (key, old) in before.iter().filter(|(key, _)| &***key != "0") {
            prop_assert!(old.assigned.iter().all(|address| world.services[key].assigned.contains(address)));
        }
    }
}
