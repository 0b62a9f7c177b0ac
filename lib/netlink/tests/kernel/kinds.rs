//! macvlan and TAP links, moving links, and supported kinds.
use netlink::link::{self, MacVlanMode, NewLink};
use nix::errno::Errno;
use serde_json::json;

use crate::sandbox::another_netns;
use crate::tools::*;

pub fn macvlan_is_created_in_another_namespace() {
    let (mut host, pod) = (handle(), another_netns());
    accept(&mut host, veth("below", "other", &pod).request());
    for mode in [
        MacVlanMode::Private,
        MacVlanMode::Vepa,
        MacVlanMode::Bridge,
        MacVlanMode::Passthrough,
    ] {
        let wanted = NewLink {
            name: "eth0",
            netns: Some(&pod),
            lower: Some(index("below")),
            mtu: Some(1400),
            mac: (mode != MacVlanMode::Passthrough).then(|| mac(7)),
        };
        accept(&mut host, wanted.macvlan(mode, Some(2000)));
        let mut inside = netlink::Handle::in_netns(&pod).unwrap();
        let made = inside.link("eth0").unwrap().unwrap();
        assert_eq!(made.kind.as_deref(), Some("macvlan"));
        assert_eq!((made.macvlan, made.mtu, made.up), (Some(mode), 1400, false));
        assert_eq!(made.peer_index, Some(index("below")));
        let shown = pod.run(|| ip_one("link show dev eth0")).unwrap();
        assert_eq!(shown["linkinfo"]["info_data"]["bcqueuelen"], 2000);
        if mode != MacVlanMode::Passthrough {
            assert_eq!(shown["address"], "02:00:00:00:00:07");
        }
        accept(&mut inside, link::delete(made.index));
    }
    let lost = NewLink {
        name: "eth0",
        netns: Some(&pod),
        ..NewLink::default()
    };
    let error = refuse(&mut host, lost.macvlan(MacVlanMode::Bridge, None));
    assert_refused(&error, Errno::EINVAL, "create macvlan eth0");
}

pub fn moved_link_keeps_its_alternative_names() {
    let (mut host, pod, here) = (
        handle(),
        another_netns(),
        netlink::netns::Netns::current().unwrap(),
    );
    accept(&mut host, veth("one", "two", &here).request());
    let mark = "heddle-0123456789abcdef-0123456789abcdef";
    assert_eq!(host.link_by_alternative_name(mark).unwrap(), None);
    host.execute(vec![
        link::add_alternative_name(index("one"), mark),
        link::add_alternative_name(index("one"), "another"),
    ])
    .unwrap();
    accept(
        &mut host,
        link::move_to_netns(index("one"), &pod, "eth0", "one of them"),
    );
    assert_eq!(host.link("one").unwrap(), None);
    let mut inside = netlink::Handle::in_netns(&pod).unwrap();
    let moved = inside.link_by_alternative_name(mark).unwrap().unwrap();
    assert_eq!((moved.name.as_str(), moved.up), ("eth0", false));
    assert_eq!(moved.alias.as_deref(), Some("one of them"));
    assert_eq!(moved.alternative_names, [mark, "another"]);
    inside
        .execute(vec![
            link::delete_alternative_name(moved.index, mark),
            link::rename(moved.index, "eth1"),
        ])
        .unwrap();
    assert_eq!(inside.link_by_alternative_name(mark).unwrap(), None);
    let error = refuse(
        &mut inside,
        link::delete_alternative_name(moved.index, mark),
    );
    assert!(error.is_not_found(), "{error}");
    accept(
        &mut inside,
        link::move_to_netns(moved.index, &here, "one", ""),
    );
    let back = ip_one("link show dev one");
    assert_eq!(
        (&back["ifalias"], &back["altnames"]),
        (&json!(null), &json!(["another"]))
    );
}

pub fn link_is_not_moved_if_the_name_exists() {
    let (mut host, pod, here) = (
        handle(),
        another_netns(),
        netlink::netns::Netns::current().unwrap(),
    );
    accept(&mut host, veth("one", "two", &here).request());
    accept(&mut host, veth("three", "one", &pod).request());
    let error = refuse(
        &mut host,
        link::move_to_netns(index("one"), &pod, "one", ""),
    );
    assert!(error.is_already_exists(), "{error}");
    assert!(host.link("one").unwrap().is_some(), "it is where it was");
}

pub fn tap_is_persistent() {
    let mut host = handle();
    for multi_queue in [true, false] {
        let tap = netlink::tap::Tap {
            name: "tap7",
            multi_queue,
            ..netlink::tap::Tap::default()
        };
        tap.create().unwrap();
        let shown = ip_one("link show dev tap7");
        let data = &shown["linkinfo"]["info_data"];
        assert_eq!(
            (&data["type"], &data["persist"], &data["multi_queue"]),
            (&json!("tap"), &json!(true), &json!(multi_queue))
        );
        let made = host.link("tap7").unwrap().unwrap();
        assert_eq!((made.kind.as_deref(), made.up), (Some("tun"), false));
        accept(&mut host, link::delete(made.index));
        let bridge = make_bridge(&mut host, "tap7");
        assert!(
            tap.create().unwrap_err().is_already_exists(),
            "of another kind"
        );
        accept(&mut host, link::delete(bridge));
    }
}

pub fn supported_link_kinds_are_detected_without_creating_links() {
    let mut host = handle();
    for (kind, known) in [("veth", true), ("bridge", true), ("nonsense", false)] {
        assert_eq!(host.supports_link_kind(kind).unwrap(), known, "{kind}");
    }
    assert_eq!(ip("link show").len(), 1, "only lo is there");
}
