//! Events of the monitor.
use std::os::fd::AsFd;

use netlink::address::{self, Flags};
use netlink::nft::{self, Family, Table, Transaction};
use netlink::{Event, FdbEntry, Handle, Monitor, Neighbour, Nexthop, link};
use nix::poll::{PollFd, PollFlags, poll};

use crate::routes::via;
use crate::sandbox::another_netns;
use crate::tools::*;

const TABLE: Table = Table {
    family: Family::Inet,
    name: "events",
};

/// All events until none arrives for a while.
fn received(monitor: &mut Monitor) -> Vec<Event> {
    let mut events = Vec::new();
    while readable(monitor, 200) {
        monitor.drain(|event| events.push(event)).unwrap();
    }
    // Clear the destinations, so that `route_event` matches a route to any destination.
    for event in &mut events {
        if let Event::Route { destination, .. } = event {
            *destination = None;
        }
    }
    events
}

fn readable(monitor: &impl AsFd, millis: u8) -> bool {
    let mut descriptors = [PollFd::new(monitor.as_fd(), PollFlags::POLLIN)];
    poll(&mut descriptors, millis).unwrap() > 0
}

/// A bridge that sends no events without a change.
fn quiet_bridge(handle: &mut Handle) -> u32 {
    sh("echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6");
    let dev = make_bridge(handle, "br0");
    sh("ip address add 10.0.0.1/24 dev br0");
    dev
}

pub fn only_links_send_events_if_requested() {
    let mut host = handle();
    let dev = quiet_bridge(&mut host);
    let mut monitor = Monitor::links().unwrap();
    accept(&mut host, via("10.1.0.0/24", "10.0.0.2").create());
    assert_eq!(received(&mut monitor), []);
    accept(&mut host, link::set_alias(dev, "x"));
    assert!(received(&mut monitor).contains(&Event::Link(dev)));
}

pub fn each_kind_of_change_sends_an_event() {
    let mut host = handle();
    let dev = quiet_bridge(&mut host);
    let vxlan = make_vxlan(&mut host, "vx", 1, "192.0.2.1");
    let mut monitor = Monitor::route().unwrap();
    assert_eq!(received(&mut monitor), []);
    let neighbour = Neighbour {
        dev,
        ip: addr("10.0.0.9"),
        mac: mac(9),
        protocol: None,
    };
    let row = FdbEntry {
        dev: vxlan,
        mac: mac(8),
        dst: addr("192.0.2.8"),
        port: None,
        via: None,
    };
    let nexthop = Nexthop {
        id: 5,
        gw: addr("10.0.0.2"),
        dev,
        protocol: 176,
        onlink: false,
    };
    let route = via("10.1.0.0/24", "10.0.0.2");
    let foreign = netlink::Route {
        protocol: Some(99),
        ..via("10.2.0.0/24", "10.0.0.2")
    };
    let any_link = Event::Route {
        protocol: 99,
        only_link: None,
        destination: None,
    };
    let changes = [
        (link::set_alias(dev, "x"), Event::Link(dev)),
        (neighbour.replace(), Event::Neighbour(dev)),
        (neighbour.delete(), Event::Neighbour(dev)),
        (row.replace(), Event::Neighbour(vxlan)),
        (row.delete(), Event::Neighbour(vxlan)),
        (nexthop.create(), Event::Nexthop(176)),
        (nexthop.delete(), Event::Nexthop(176)),
        (route.create(), route_event(176, dev)),
        (route.delete(), route_event(176, dev)),
        (foreign.create(), route_event(99, dev)),
        (
            netlink::Route {
                mtu: Some(1400),
                ..foreign.clone()
            }
            .replace(),
            any_link,
        ),
        (
            netlink::Route {
                dst: net("0.0.0.0/0"),
                ..foreign.clone()
            }
            .create(),
            any_link,
        ),
    ];
    for (request, event) in changes {
        let what = format!("{request:?}");
        accept(&mut host, request);
        let mut events = received(&mut monitor);
        events.dedup();
        assert_eq!(events, [event], "{what}");
    }
    let network = net("10.7.0.1/24");
    for request in [
        address::add(dev, network, Flags::default()),
        address::delete(dev, network),
    ] {
        accept(&mut host, request);
        let events = received(&mut monitor);
        assert!(events.contains(&Event::Address(dev)), "{events:?}");
        // The kernel adds and deletes the routes to the subnet.
        assert!(
            events
                .iter()
                .all(|e| [Event::Address(dev), route_event(2, dev)].contains(e)),
            "{events:?}"
        );
    }
    accept(&mut host, link::delete(vxlan));
    assert!(received(&mut monitor).contains(&Event::Link(vxlan)));
}

pub fn ipv6_changes_send_events() {
    let mut host = handle();
    let dev = make_bridge(&mut host, "br0");
    sh("ip address add fd00::1/64 dev br0 nodad");
    let mut monitor = Monitor::route().unwrap();
    received(&mut monitor);
    let neighbour = Neighbour {
        dev,
        ip: addr("fd00::9"),
        mac: mac(9),
        protocol: None,
    };
    let changes = [
        (via("fd01::/64", "fd00::2").create(), route_event(176, dev)),
        (
            address::add(dev, net("fd07::1/64"), Flags::default()),
            Event::Address(dev),
        ),
        (neighbour.replace(), Event::Neighbour(dev)),
    ];
    for (request, event) in changes {
        accept(&mut host, request);
        assert!(received(&mut monitor).contains(&event), "{event:?}");
    }
}

pub fn changes_in_other_namespaces_send_no_event() {
    let mut host = handle();
    let dev = quiet_bridge(&mut host);
    let pod = another_netns();
    let (mut routes, mut rules) = (
        Monitor::route().unwrap(),
        nft::Notifications::subscribe().unwrap(),
    );
    host.links().unwrap();
    host.routes(Default::default()).unwrap();
    ip("address show");
    pod.run(|| sh("ip link add br1 type bridge; nft add table inet elsewhere"))
        .unwrap();
    refuse(&mut host, link::set_mtu(4242, 1400));
    assert_eq!(
        (received(&mut routes), changed_tables(&mut rules)),
        (vec![], vec![])
    );

    accept(&mut host, via("10.1.0.0/24", "10.0.0.2").create());
    assert_eq!(
        (received(&mut routes), changed_tables(&mut rules)),
        (vec![route_event(176, dev)], vec![])
    );
    let mut transaction = Transaction::new(TABLE);
    transaction.add_table();
    nft::Handle::new().unwrap().commit(&transaction).unwrap();
    assert_eq!(received(&mut routes), []);
    assert_eq!(changed_tables(&mut rules), [Some(TABLE.name.to_owned())]);
}

pub fn event_makes_the_monitor_readable() {
    let mut host = handle();
    let dev = quiet_bridge(&mut host);
    let mut monitor = Monitor::route().unwrap();
    assert!(!readable(&monitor, 50));
    // This returns although there is no event.
    monitor.drain(|event| panic!("{event:?}")).unwrap();
    accept(&mut host, link::set_alias(dev, "x"));
    assert!(readable(&monitor, 250));
    monitor.drain(|_| ()).unwrap();
    assert!(!readable(&monitor, 50), "drained to the end");
}

pub fn lost_events_are_reported_as_overrun() {
    let mut host = handle();
    let dev = quiet_bridge(&mut host);
    let mut monitor = Monitor::route().unwrap();
    let many = (0..5000).map(|number| link::set_alias(dev, &format!("alias {number}")));
    host.execute(many.collect()).unwrap();
    let events = received(&mut monitor);
    let lost = events
        .iter()
        .filter(|event| **event == Event::Overrun)
        .count();
    assert!(
        lost > 0 && events.len() < 5000,
        "{lost} of {}",
        events.len()
    );
    assert!(
        events.contains(&Event::Link(dev)),
        "events before the overrun are delivered"
    );
    assert_eq!(received(&mut monitor), [], "the overrun is reported once");
    accept(&mut host, link::set_alias(dev, "after"));
    assert_eq!(received(&mut monitor), [Event::Link(dev)]);
}

pub fn lost_ruleset_events_are_reported_as_overrun() {
    let mut monitor = nft::Notifications::subscribe().unwrap();
    let mut handle = nft::Handle::new().unwrap();
    let mut transaction = Transaction::new(TABLE);
    transaction.add_table();

    transaction.add_set("many", nft::Type::Ipv4Address);
    let keys =
        (0..100_000_u32).map(|number| nft::Key::from(std::net::IpAddr::from(number.to_be_bytes())));
    transaction.add_elements("many", &keys.map(Into::into).collect::<Vec<_>>());
    handle.commit(&transaction).unwrap();
    assert!(changed_tables(&mut monitor).contains(&None));
    let mut end = Transaction::new(TABLE);
    end.add_regular_chain("end");
    handle.commit(&end).unwrap();
    assert_eq!(changed_tables(&mut monitor), [Some(TABLE.name.to_owned())]);
}

fn route_event(protocol: u8, link: u32) -> Event {
    let only_link = Some(link);
    Event::Route {
        protocol,
        only_link,
        destination: None,
    }
}

/// The table of each pending notification; `None` for an overrun.
fn changed_tables(notifications: &mut nft::Notifications) -> Vec<Option<String>> {
    let mut tables = Vec::new();
    while readable(notifications, 50) {
        let drained = notifications.drain(|notification| match notification {
            nft::Notification::Changed { table, .. } => tables.push(Some(table.to_owned())),
            nft::Notification::Overrun => tables.push(None),
        });
        drained.unwrap();
    }
    tables
}
