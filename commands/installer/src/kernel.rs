//! The kernel features that plugins and the daemon need with their default configuration.

use std::fs;

pub use netlink::features::Feature;
use netlink::features::{self, BRIDGE, CONNTRACK, COUNTER, FIB, MASQUERADE, VETH, VXLAN};

/// The features that the kernel does not have; `None` without the privileges to probe.
pub fn missing_features() -> Option<Vec<Feature>> {
    features::missing(&[VETH, BRIDGE, VXLAN, MASQUERADE, CONNTRACK, FIB, COUNTER])
}

/// The advice to print if the running kernel lacks `feature`.
pub fn feature_remedy(feature: &Feature) -> String {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    remedy_on_kernel(feature, release.trim())
}

fn remedy_on_kernel(feature: &Feature, release: &str) -> String {
    // On the Raspberry Pi, Ubuntu ships the vxlan module in a separate package, so the usual advice
    // to run modprobe would fail.
    if *feature == VXLAN && release.ends_with("-raspi") {
        return "run `apt install linux-modules-extra-raspi`, and reboot".to_owned();
    }
    feature.remedy()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ubuntu_on_a_pi_needs_a_package_for_vxlan() {
        let remedy = |release| remedy_on_kernel(&VXLAN, release);
        assert!(remedy("5.15.0-1061-raspi").contains("linux-modules-extra-raspi"));
        assert!(remedy("6.6.31+rpt-rpi-v8").contains("modprobe -a vxlan"));
    }
}
