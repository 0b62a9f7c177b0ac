use super::*;

const PEER: &str = "10.8.2.1";
static UNLISTED: KnownAddresses = KnownAddresses {
    preferred: Vec::new(),
    other: Vec::new(),
    is_hidden: false,
};

fn addresses(list: &str) -> Vec<IpAddr> {
    list.split(' ').map(|ip| ip.parse().unwrap()).collect()
}

/// Links whose names start with `wg` are VPNs.
fn uplink<'a>(name: &'a str, endpoints: &'a [IpAddr]) -> OwnLink<'a> {
    OwnLink {
        name,
        is_vpn: name.starts_with("wg"),
        is_chosen: false,
        endpoints,
        listed: &UNLISTED,
    }
}

/// Runs a pass. `route` is the link and prefix length of the route to the peer, such as `wg0/16`,
/// with `!` appended if the peer has answered, or `+` if it has worked so far. Returns the peer's VPN, `-` before it if that is
/// down, or `free`.
fn pass(links: &mut TrustedLinks, uplink: OwnLink, route: &str) -> String {
    let found = route.trim_end_matches(['!', '+']).split_once('/');
    let peer = PeerAddress {
        node: "n2",
        address: PEER.parse().unwrap(),
        route: found.map(|(link, prefix)| FoundRoute {
            link: link.to_owned(),
            index: 7,
            is_vpn: link.starts_with("wg"),
            prefix: prefix.parse().unwrap(),
        }),
        is_in_lan: false,
        has_answered: route.ends_with('!'),
        was_working: route.ends_with('+'),
    };
    links.follow_uplink(uplink);
    let vpn = links.follow_peer(peer, uplink);
    // Each result must hold after a restart.
    *links = serde_json::from_value(serde_json::to_value(&*links).unwrap()).unwrap();
    match vpn {
        Some(VpnLink { name, index: None }) => format!("-{name}"),
        Some(VpnLink { name, .. }) => name,
        None => "free".to_owned(),
    }
}

/// Each step is the uplink, the route and the expected result.
fn play(steps: &[&str]) {
    let (in_vpn, in_lan) = (addresses("10.8.1.1"), addresses("192.168.1.5"));
    let mut links = TrustedLinks::default();
    for step in steps {
        let words: Vec<_> = step.split(' ').collect();
        let own = if words[0] == "eth0" { &in_lan } else { &in_vpn };
        let result = pass(&mut links, uplink(words[0], own), words[1]);
        assert_eq!(result, words[2], "{step} in {steps:?}");
    }
}

#[test]
fn peer_waits_for_its_vpn_when_a_wider_route_takes_over() {
    for fallback in ["eth0/0", "eth0/8", "wg9/0", "wg9/1", "none"] {
        for uplink in ["wg0", "eth0"] {
            let outage = format!("{uplink} {fallback} -wg0");
            play(&["wg0 wg0/16 wg0", &outage, &outage, "wg0 wg0/16 wg0"]);
        }
        let outage = format!("eth0 {fallback} -wg0");
        play(&["eth0 wg0/16 wg0", &outage, "eth0 wg0/16 wg0"]);
    }
}

#[test]
fn equally_specific_route_replaces_the_vpn() {
    play(&["eth0 wg0/16 wg0", "eth0 eth1/16 free", "eth0 eth0/0 free"]);
    play(&["wg0 wg0/16 wg0", "wg0 wg1/32 wg1", "wg0 eth0/0 -wg1"]);
    play(&["wg0 wg0/0 wg0", "wg0 eth0/8 -wg0", "wg1 wg1/0 wg1"]);
}

#[test]
fn ordinary_links_and_vpns_for_all_traffic_pin_nothing() {
    play(&["eth0 eth0/24 free", "eth0 eth1/0 free", "eth0 none free"]);
    play(&["eth0 wg0/0 free", "eth0 wg0/1 free", "eth0 eth0/0 free"]);
}

#[test]
fn new_peer_is_assumed_to_be_in_the_nodes_own_vpn() {
    play(&["wg0 eth0/8 -wg0", "eth0 eth0/0 -wg0", "wg0 wg1/16 wg1"]);
    play(&["wg0 eth0/24 free", "wg0 eth0/0 -wg0"]);
    play(&["wg0 eth0/0 -wg0", "wg0 eth0/0! free", "wg0 eth0/0 free"]);
}

#[test]
fn answer_releases_a_pin_unless_the_node_is_still_in_the_vpn() {
    play(&["wg0 wg0/16 wg0", "wg0 eth0/0! -wg0"]);
    play(&["wg0 wg0/16 wg0", "eth0 eth0/0! free", "eth0 eth0/0 free"]);
    play(&["eth0 wg0/16! wg0", "eth0 eth0/0! free", "eth0 wg0/8 wg0"]);
}

#[test]
fn answer_through_another_vpn_moves_the_pin_there() {
    play(&[
        "wg0 wg0/32 wg0",
        "wg0 wg1/24 -wg0",
        "wg0 wg1/24! wg1",
        "wg0 wg0/32 wg0",
    ]);
}

#[test]
fn peer_that_worked_before_a_vpn_appeared_does_not_need_it() {
    play(&[
        "eth0 eth0/0 free",
        "eth0 wg0/16+ wg0",
        "eth0 wg0/16 wg0",
        "eth0 eth0/0 free",
    ]);
    play(&["eth0 wg0/16 wg0", "eth0 wg0/16+ wg0", "eth0 eth0/0+ -wg0"]);
    play(&["wg0 wg0/16+ wg0", "eth0 eth0/0+ -wg0"]);
}

#[test]
fn node_leaves_its_vpn_only_by_the_operators_decision() {
    let (in_vpn, in_lan) = (addresses("10.8.1.1"), addresses("192.168.1.5"));
    for (listed, is_chosen, expected) in [
        (&in_vpn, false, "-wg0"),
        (&in_vpn, true, "free"),
        (&in_lan, false, "free"),
    ] {
        let mut links = TrustedLinks::default();
        pass(&mut links, uplink("wg0", &in_vpn), "wg0/16");
        let other = OwnLink {
            is_chosen,
            listed: &KnownAddresses::new(listed.clone()),
            ..uplink("eth0", &in_lan)
        };
        assert_eq!(pass(&mut links, other, "eth0/0"), expected);
    }
}

#[test]
fn only_a_new_first_address_is_a_move() {
    let mut links = TrustedLinks::default();
    for (endpoints, has_answer, has_moved) in [
        ("192.168.1.5 2001:db8:1::5", false, false),
        ("192.168.1.5 2001:db8:2::5", false, false),
        // A boot at which IPv6 comes first.
        ("2001:db8:2::5", false, false),
        ("192.168.1.5", false, false),
        ("192.168.1.77 2001:db8:2::5", false, true),
        ("192.168.1.77", false, true),
        ("192.168.1.5", false, false),
        ("192.168.1.6", true, false),
        ("192.168.1.6", false, false),
        ("192.168.1.5", false, true),
        ("2001:db8:2::5", false, true),
    ] {
        let own = addresses(endpoints);
        let moved = links.follow_address(uplink("eth0", &own), has_answer);
        assert_eq!(moved.is_some(), has_moved, "{endpoints}");
    }
}
