//! Exemptions from the source check: the additional sources that a pod requests, and the
//! `sourceExemptions` key with which the operator allows them.

use base::subnet_of;
use cni::{Call, Error, Result};
use ipnetwork::IpNetwork;
use netlink::Mac;
use serde::Deserialize;

use crate::shared::keys::ALLOWED_SOURCES;

const KEY: &str = "sourceExemptions";
/// The `runtimeConfig` key that holds a pod's annotations. The runtime passes it to plugins that
/// declare the capability of the same name.
const ANNOTATIONS: &str = "io.kubernetes.cri.pod-annotations";
const ANNOTATION: &str = "heddle.dev/allowed-sources";
const NAMESPACE: &str = "K8S_POD_NAMESPACE";
/// Requests that the check be disabled entirely.
const ANY: &str = "any";
/// Bounds the number of rules that each of the pod's frames has to traverse.
const MAX_SOURCES: usize = 32;

/// What a pod may send besides frames with its own MAC and addresses.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Exemption {
    /// Source addresses.
    pub ranges: Vec<IpNetwork>,
    /// Source MACs, which can be combined with all addresses of the pod.
    pub macs: Vec<Mac>,
    /// All frames are accepted.
    pub is_unchecked: bool,
}

/// An entry of `sourceExemptions`.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default, deny_unknown_fields)]
struct Permission {
    /// The Kubernetes namespaces that this entry applies to. Empty means all pods.
    namespaces: Vec<String>,
    ranges: Vec<String>,
    macs: bool,
    any: bool,
}

/// One item of a request.
#[derive(Clone, Copy)]
enum Source {
    Range(IpNetwork),
    Mac(Mac),
    Any,
}

impl Exemption {
    /// Parses the pod's request, taken from the first of these that is present: its annotation,
    /// `args.cni.allowedSources`, or `ALLOWED_SOURCES` in `CNI_ARGS`.
    ///
    /// # Errors
    /// Code 7 if the request or `sourceExemptions` is malformed, or if `sourceExemptions` doesn't
    /// allow the request.
    pub fn from_call(call: &Call) -> Result<Self> {
        let mut permissions: Vec<Permission> = call.conf.parse_key(&[KEY])?;
        // A malformed range is reported even for a pod without a request.
        for permission in &permissions {
            permission.ranges()?;
        }
        let Some((origin, request)) = request(call)? else {
            return Ok(Self::default());
        };
        let namespace = call.args.value(NAMESPACE);
        permissions.retain(|permission| {
            let mut names = permission.namespaces.iter();
            permission.namespaces.is_empty() || names.any(|name| Some(name.as_str()) == namespace)
        });
        Self::parse(origin, &request, &permissions)
    }

    /// Whether the pod may send frames from a MAC other than the one that ADD assigned.
    pub fn allows_other_macs(&self) -> bool {
        self.is_unchecked || !self.macs.is_empty()
    }

    /// Parses a comma-separated request. Every item must be allowed by one of `permissions`.
    /// `origin` identifies the request in error messages.
    fn parse(origin: &str, request: &str, permissions: &[Permission]) -> Result<Self> {
        let items = request.split(',').map(str::trim);
        let items: Vec<_> = items.filter(|item| !item.is_empty()).collect();
        if items.len() > MAX_SOURCES {
            return Err(Error::invalid_config(format!(
                "{origin} has {} sources, but {MAX_SOURCES} are allowed: use larger ranges",
                items.len()
            )));
        }
        let mut exemption = Self::default();
        for item in items {
            let source = Source::parse(item).ok_or_else(|| {
                Error::invalid_config(format!(
                    "{origin}: \"{item:.64}\" is not a source: write addresses, CIDRs, unicast MACs or \"{ANY}\", separated by commas"
                ))
            })?;
            let mut is_allowed = false;
            for permission in permissions {
                is_allowed |= permission.allows(source)?;
            }
            if !is_allowed {
                return Err(Error::invalid_config(format!(
                    "{origin}: the source check does not allow {item} for this pod: remove it, or allow it in \"source_exemptions\" of the daemon (\"{KEY}\" of the plugin)"
                )));
            }
            match source {
                Source::Range(range) => exemption.ranges.push(range),
                Source::Mac(mac) => exemption.macs.push(mac),
                Source::Any => exemption.is_unchecked = true,
            }
        }
        Ok(exemption)
    }
}

/// Where the request is from, and its text.
fn request(call: &Call) -> Result<Option<(&'static str, String)>> {
    let annotation = call.conf.raw()["runtimeConfig"][ANNOTATIONS][ANNOTATION].as_str();
    let in_conf: Option<String> = call.conf.parse_key(&["args", "cni", "allowedSources"])?;
    let in_environment = call.args.value(ALLOWED_SOURCES);
    let requests = [
        (ANNOTATION, annotation.map(str::to_owned)),
        ("args.cni.allowedSources", in_conf),
        (ALLOWED_SOURCES, in_environment.map(str::to_owned)),
    ];
    // The first request that is present wins, even if it is empty.
    let mut requests = requests.into_iter();
    Ok(requests.find_map(|(origin, text)| Some((origin, text?))))
}

impl Source {
    /// `None` unless the text is `any`, a unicast MAC other than zero, an address or a CIDR.
    fn parse(text: &str) -> Option<Self> {
        if text == ANY {
            return Some(Self::Any);
        }
        if let Ok(mac) = text.parse::<Mac>() {
            return (!mac.is_multicast() && mac != Mac::default()).then_some(Self::Mac(mac));
        }
        parse_range(text).map(Self::Range)
    }
}

impl Permission {
    fn allows(&self, source: Source) -> Result<bool> {
        if self.any {
            return Ok(true);
        }
        Ok(match source {
            Source::Range(range) => {
                let covers = |allowed: &IpNetwork| {
                    allowed.contains(range.ip()) && allowed.prefix() <= range.prefix()
                };
                self.ranges()?.iter().any(covers)
            }
            Source::Mac(_) => self.macs,
            Source::Any => false,
        })
    }

    fn ranges(&self) -> Result<Vec<IpNetwork>> {
        let parse = |text: &String| {
            parse_range(text).ok_or_else(|| {
                Error::invalid_config(format!(
                    "\"{KEY}\": {text:?} is not a range: write a CIDR such as 10.8.0.0/24"
                ))
            })
        };
        self.ranges.iter().map(parse).collect()
    }
}

/// An address or a CIDR. Host bits are rejected: `10.8.0.1/24` could mean either.
fn parse_range(text: &str) -> Option<IpNetwork> {
    let (address, prefix) = match text.split_once('/') {
        Some((address, prefix)) => (address, Some(prefix)),
        None => (text, None),
    };
    let address: std::net::IpAddr = address.parse().ok()?;
    let range = match prefix {
        Some(prefix) => IpNetwork::new(address, prefix.parse().ok()?).ok()?,
        None => address.into(),
    };
    (subnet_of(range) == range).then_some(range)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(request: &str) -> Result<Exemption> {
        let permission = Permission {
            ranges: vec!["10.8.0.0/16".into(), "fd08::/48".into()],
            ..Permission::default()
        };
        Exemption::parse(ANNOTATION, request, &[permission])
    }

    #[test]
    fn ranges_within_the_configured_exemptions_are_allowed() {
        let ranges = parse(" 10.8.1.0/24, fd08::1,").unwrap().ranges;
        assert_eq!(
            ranges,
            ["10.8.1.0/24", "fd08::1/128"].map(|text| text.parse().unwrap())
        );
        for request in [
            "10.8.0.0/15",
            "0.0.0.0/0",
            "::/0",
            "::ffff:10.8.0.1",
            "02:00:00:00:00:01",
            ANY,
        ] {
            let error = parse(request).unwrap_err();
            assert!(error.msg.contains("does not allow"), "{error}");
        }
    }

    #[test]
    fn malformed_requests_are_rejected() {
        for request in [
            "10.8",
            "10.8.0.1/24",
            "10.8.0.0/33",
            "ff:ff:ff:ff:ff:ff",
            "[\"10.8.0.1\"]",
        ] {
            let error = parse(request).unwrap_err();
            assert!(error.msg.contains("is not a source"), "{error}");
        }
        assert!(parse(&"10.8.0.1,".repeat(MAX_SOURCES + 1)).is_err());
    }
}
