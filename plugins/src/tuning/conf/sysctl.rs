//! A sysctl in the configuration.

use cni::{Error, Result};

/// A sysctl of the pod's network namespace.
#[derive(Debug, PartialEq, Eq)]
pub struct Sysctl {
    /// The key in the configuration.
    pub key: String,
    /// The path below `/proc/sys`.
    pub path: String,
    pub value: String,
}

impl Sysctl {
    /// Converts a key to a path. The parts of a key are separated by dots or slashes;
    /// `IFNAME` stands for the pod's interface.
    ///
    /// # Errors
    /// Code 7 for a key that is not below `net`.
    pub fn new(key: &str, value: String, ifname: &str) -> Result<Self> {
        let separators = ['.', '/'];
        let parts: Vec<&str> = key
            .trim_start_matches(separators)
            .split(separators)
            .collect();
        let path = match parts.as_slice() {
            // Only an interface name can itself contain dots.
            [
                net,
                family,
                group @ ("conf" | "neigh"),
                interface @ ..,
                name,
            ] if !interface.is_empty() => {
                format!("{net}/{family}/{group}/{}/{name}", interface.join("."))
            }
            parts => parts.join("/"),
        };
        let path = path.replacen("IFNAME", ifname, 1);
        if !is_pod_sysctl(&path) {
            return Err(Error::invalid_config(format!(
                "invalid key {key:?} in \"sysctl\": only settings below net can be changed, such as net.core.somaxconn"
            )));
        }
        Ok(Self {
            key: key.to_owned(),
            path,
            value,
        })
    }
}

/// Whether a path relative to `/proc/sys` is under `net`, the subtree that is private to each
/// network namespace.
pub fn is_pod_sysctl(path: &str) -> bool {
    let is_normalized = path.split('/').all(|part| !["", ".", ".."].contains(&part));
    is_normalized && path.starts_with("net/")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_converted_to_paths() {
        for (key, path) in [
            ("net.core.somaxconn", "net/core/somaxconn"),
            ("net.ipv4/ip_forward", "net/ipv4/ip_forward"),
            ("net/ipv4.conf.all.rp_filter", "net/ipv4/conf/all/rp_filter"),
            (
                "net/ipv4/conf/eth0.5/proxy_arp",
                "net/ipv4/conf/eth0.5/proxy_arp",
            ),
            (
                "net.ipv4.conf.eth0/5.proxy_arp",
                "net/ipv4/conf/eth0.5/proxy_arp",
            ),
            (
                "net.ipv4.conf.IFNAME.proxy_arp",
                "net/ipv4/conf/e.1/proxy_arp",
            ),
            (
                "net/ipv4/conf/IFNAME/proxy_arp",
                "net/ipv4/conf/e.1/proxy_arp",
            ),
        ] {
            let sysctl = Sysctl::new(key, String::new(), "e.1").map(|sysctl| sysctl.path);
            assert_eq!(sysctl.ok().as_deref(), Some(path), "{key}");
        }
    }

    #[test]
    fn keys_outside_net_are_rejected() {
        for key in [
            "kernel.panic",
            "net",
            "net..x",
            "net/../kernel/panic",
            "",
            "net/ipv4/",
            "net/ipv4/conf/../../../kernel/panic/",
            "net/ipv4/conf/../x",
        ] {
            assert!(Sysctl::new(key, String::new(), "eth0").is_err(), "{key}");
        }
    }
}
