//! The features of links, as `ethtool` switches them.
use netlink::ethtool::{self, GRO};
use nix::errno::Errno;

use crate::tools::*;

const CHECKSUMS: &str = "tx-checksum-ip-generic";

fn is_active(link: u32, feature: &str) -> bool {
    let features = ethtool::active_features(link).unwrap();
    features.iter().any(|active| active == feature)
}

pub fn one_feature_is_switched_at_a_time() {
    let device = make_vxlan(&mut handle(), "vx0", 1, "10.0.0.1");
    assert!(is_active(device, GRO));
    assert!(is_active(device, CHECKSUMS));
    for is_on in [false, false, true] {
        ethtool::set_feature(device, GRO, is_on).unwrap();
        assert_eq!(is_active(device, GRO), is_on);
        assert!(is_active(device, CHECKSUMS));
    }
}

pub fn missing_link_has_no_features() {
    assert!(ethtool::active_features(4242).unwrap().is_empty());
    let error = ethtool::set_feature(4242, GRO, false).unwrap_err();
    assert_refused(
        &error,
        Errno::ENODEV,
        "change the feature rx-gro of link 4242",
    );
}
