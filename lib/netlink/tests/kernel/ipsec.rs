//! IPsec policies.
use netlink::xfrm;

use crate::sandbox::try_run;
use crate::tools::sh;

/// What the kernel lacks for the case of this name.
pub fn lacks(case: &str) -> Option<String> {
    if !case.starts_with("ipsec::") {
        return None;
    }
    let complaint = try_run("ip", &["xfrm", "policy", "count"]).err()?;
    Some(format!("the kernel has no IPsec: {}", complaint.trim()))
}

pub fn policy_of_each_direction_is_found() {
    assert!(!xfrm::has_policies().unwrap());
    for direction in ["in", "out", "fwd"] {
        let policy = format!("src 10.1.0.0/16 dst 10.2.0.0/16 dir {direction}");
        sh(&format!("ip xfrm policy add {policy} action block"));
        assert!(xfrm::has_policies().unwrap(), "{direction}");
        sh(&format!("ip xfrm policy delete {policy}"));
        assert!(!xfrm::has_policies().unwrap(), "{direction}");
    }
}
