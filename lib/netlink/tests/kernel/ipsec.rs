//! IPsec policies.
use netlink::xfrm;

use crate::sandbox::try_run;
use crate::tools::sh;

pub fn policy_of_each_direction_is_found() {
    assert!(!xfrm::has_policies().unwrap());
    if let Err(complaint) = try_run("ip", &["xfrm", "policy", "count"]) {
        println!("\nskipped: the kernel has no IPsec: {complaint}");
        return;
    }
    for direction in ["in", "out", "fwd"] {
        let policy = format!("src 10.1.0.0/16 dst 10.2.0.0/16 dir {direction}");
        sh(&format!("ip xfrm policy add {policy} action block"));
        assert!(xfrm::has_policies().unwrap(), "{direction}");
        sh(&format!("ip xfrm policy delete {policy}"));
        assert!(!xfrm::has_policies().unwrap(), "{direction}");
    }
}
