//! Human-readable text for the parts of a flow. Names are not escaped.

use std::fmt;

use policy::Protocol;
use policy::isolation::{INTERNAL_NETWORK, NO_COMMON_NETWORK, PORT_NOT_ALLOWED};

use crate::end::End;
use crate::flow::{Flow, Reason, Verdict};

/// IP protocol numbers.
const ICMP: u8 = 1;
const ICMPV6: u8 = 58;

impl Flow {
    /// Port and protocol, such as `80/TCP` or `ICMP`.
    pub fn destination(&self) -> String {
        let protocol = match (Protocol::from_number(self.protocol), self.protocol) {
            (Some(protocol), _) => protocol.to_string(),
            (None, ICMP) => "ICMP".to_owned(),
            (None, ICMPV6) => "ICMPv6".to_owned(),
            (None, number) => format!("protocol-{number}"),
        };
        match self.port {
            Some(port) => format!("{port}/{protocol}"),
            None => protocol,
        }
    }
}

/// `NAMESPACE/NAME`, the name of a container, `node NAME`, or the address.
impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.pod, &self.node) {
            (Some(pod), _) => match &pod.namespace {
                Some(namespace) => write!(f, "{namespace}/{}", pod.name),
                None => f.write_str(&pod.name),
            },
            (None, Some(node)) if self.is_node => write!(f, "node {node}"),
            (None, _) => write!(f, "{}", self.address),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Allowed => "allowed",
            Self::Refused => "refused",
        })
    }
}

/// For example `egress shop/dns; ingress shop/a, shop/b`. Empty without a policy or a guard.
impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Network isolation reasons are stored in `guard`, but are shown without the "guard"
        // prefix.
        if let Some(reason @ (NO_COMMON_NETWORK | INTERNAL_NETWORK | PORT_NOT_ALLOWED)) =
            self.guard.as_deref()
        {
            return f.write_str(reason);
        }
        let parts = [
            ("egress", &self.egress[..]),
            ("ingress", &self.ingress[..]),
            ("guard", self.guard.as_slice()),
        ];
        let mut separator = "";
        for (kind, names) in parts.iter().filter(|(_, names)| !names.is_empty()) {
            write!(f, "{separator}{kind} {}", names.join(", "))?;
            separator = "; ";
        }
        Ok(())
    }
}
