//! Routes with several next hops.
use crate::routes::uplink;
use crate::tools::{handle, sh};

pub fn route_with_several_paths_is_found_in_any_table() {
    let mut host = handle();
    uplink(&mut host);
    sh("ip route add 10.9.0.0/16 via 10.0.0.2");
    assert!(!host.has_multipath().unwrap());
    for route in [
        "10.1.0.0/16 nexthop via 10.0.0.2 nexthop via 10.0.0.3",
        "10.1.0.0/16 table 7 nexthop via 10.0.0.2 nexthop via 10.0.0.3",
        "fd01::/64 nexthop via fd00::2 nexthop via fd00::3",
    ] {
        sh(&format!("ip route add {route}"));
        assert!(host.has_multipath().unwrap(), "{route}");
        sh(&format!("ip route delete {route}"));
        assert!(!host.has_multipath().unwrap(), "{route}");
    }
}

pub fn group_of_nexthops_is_found() {
    let mut host = handle();
    uplink(&mut host);
    sh("ip nexthop add id 1 via 10.0.0.2 dev br0
        ip nexthop add id 2 via 10.0.0.3 dev br0");
    assert!(!host.has_multipath().unwrap());
    sh("ip nexthop add id 3 group 1/2");
    assert!(host.has_multipath().unwrap());
}
