//! Which nodes to ask about a connection, and with which addresses. A node knows only its own pods
//! by name.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::ends::{End, Host, PortMapping};

/// The destination port of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TracedPort {
    /// `None` means all ports if the destination is a Service, and otherwise protocols without
    /// ports.
    pub number: Option<u16>,
    /// The name of the protocol, in lower case.
    pub protocol: String,
}

/// The arguments of `heddle policy trace` on one node.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Question {
    /// Whether `node` differs from the source's node. This field makes egress questions sort first.
    is_ingress: bool,
    /// The node to ask.
    pub node: String,
    pub from: IpAddr,
    pub to: IpAddr,
    pub port: TracedPort,
}

/// Builds the questions about a connection, for each address family that both ends have. The
/// source's node decides egress. The destination's node, or each Service endpoint's node, decides
/// ingress.
pub fn policy_questions(source: &Host, destination: &End, port: &TracedPort) -> BTreeSet<Question> {
    let mut questions = BTreeSet::new();
    // An end outside of the cluster has no node to ask.
    let mut ask = |node: &Option<String>, to: IpAddr, port: &TracedPort| {
        if let (Some(name), Some(from)) = (node, same_family(&source.addresses, to)) {
            questions.insert(Question {
                is_ingress: *node != source.node,
                node: name.clone(),
                from,
                to,
                port: port.clone(),
            });
        }
    };
    match destination {
        End::Host(host) => {
            for address in &host.addresses {
                ask(&source.node, *address, port);
                ask(&host.node, *address, port);
            }
        }
        // The clients of a headless Service connect to its endpoints directly.
        End::Service {
            addresses,
            backends,
        } if addresses.is_empty() => {
            for backend in backends {
                ask(&source.node, backend.address, port);
                ask(&backend.node, backend.address, port);
            }
        }
        End::Service {
            addresses,
            backends,
        } => {
            // The source node's answer also covers the endpoints on that node.
            for address in addresses {
                ask(&source.node, *address, port);
            }
            let remote = backends.iter().filter(|backend| {
                backend.node != source.node && same_family(addresses, backend.address).is_some()
            });
            for backend in remote {
                for target in backend
                    .ports
                    .iter()
                    .filter_map(|mapping| target_port(mapping, port))
                {
                    ask(&backend.node, backend.address, &target);
                }
            }
        }
    }
    questions
}

/// The endpoint's port, if the mapping applies to `port`.
fn target_port(mapping: &PortMapping, port: &TracedPort) -> Option<TracedPort> {
    let protocol = mapping.protocol.to_lowercase();
    let applies = |number| number == mapping.port && protocol == port.protocol;
    port.number.is_none_or(applies).then_some(TracedPort {
        number: Some(mapping.target),
        protocol,
    })
}

/// Source and destination for `heddle trace` on the source's node, for each address family that
/// both have.
pub fn trace_operands(source: &Host, destination: &End) -> Vec<[String; 2]> {
    let addresses = match destination {
        End::Service { addresses, .. } if !addresses.is_empty() => addresses.clone(),
        _ => destination.host().unwrap_or_default().addresses,
    };
    let operands = |to: IpAddr| {
        let from = if source.is_node {
            "node".to_owned()
        } else {
            same_family(&source.addresses, to)?.to_string()
        };
        Some([from, to.to_string()])
    };
    addresses.into_iter().filter_map(operands).collect()
}

/// The first address in the same family as `other`.
fn same_family(addresses: &[IpAddr], other: IpAddr) -> Option<IpAddr> {
    let mut addresses = addresses.iter().copied();
    addresses.find(|address| address.is_ipv4() == other.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::super::ends::Backend;
    use super::*;

    fn parse(addresses: &[&str]) -> Vec<IpAddr> {
        addresses.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn host(node: Option<&str>, addresses: &[&str]) -> Host {
        Host {
            addresses: parse(addresses),
            node: node.map(Into::into),
            is_node: false,
        }
    }

    fn service(addresses: &[&str]) -> End {
        let ports = [("TCP", 80, 8080), ("UDP", 53, 5353)];
        let ports = ports.map(|(protocol, port, target)| PortMapping {
            protocol: protocol.into(),
            port,
            target,
        });
        let backends = [("n1", "10.1.1.9"), ("n2", "10.1.2.9"), ("n2", "fd00:2::9")];
        let backends = backends.map(|(node, address)| Backend {
            address: address.parse().unwrap(),
            node: Some(node.into()),
            ports: ports.to_vec(),
        });
        End::Service {
            addresses: parse(addresses),
            backends: backends.into(),
        }
    }

    fn asked(source: &Host, destination: &End, number: Option<u16>) -> Vec<String> {
        let protocol = "tcp".into();
        let questions = policy_questions(source, destination, &TracedPort { number, protocol });
        let text = |it: Question| {
            let (number, protocol) = (it.port.number.unwrap_or(0), it.port.protocol);
            format!("{} {} {number}/{protocol}", it.node, it.to)
        };
        questions.into_iter().map(text).collect()
    }

    #[test]
    fn nodes_of_both_ends_are_asked_once_for_each_common_family() {
        let client = host(Some("n2"), &["10.1.2.5", "fd00:2::5"]);
        let to = |node, address| End::Host(host(node, &[address]));
        assert_eq!(
            asked(&client, &to(Some("n1"), "fd00:1::9"), Some(80)),
            ["n2 fd00:1::9 80/tcp", "n1 fd00:1::9 80/tcp"]
        );
        for node in [Some("n2"), None] {
            let questions = asked(&client, &to(node, "10.1.2.9"), Some(80));
            assert_eq!(questions, ["n2 10.1.2.9 80/tcp"]);
        }
        let outside = host(None, &["192.0.2.1"]);
        assert!(asked(&outside, &to(None, "192.0.2.2"), None).is_empty());
        assert!(asked(&outside, &to(Some("n1"), "fd00:1::9"), None).is_empty());
    }

    #[test]
    fn nodes_of_endpoints_are_asked_with_the_target_port() {
        let client = host(Some("n1"), &["10.1.1.5", "fd00:1::5"]);
        assert_eq!(
            asked(&client, &service(&["10.96.0.9"]), Some(80)),
            ["n1 10.96.0.9 80/tcp", "n2 10.1.2.9 8080/tcp"]
        );
        assert_eq!(
            asked(&client, &service(&["10.96.0.9"]), None)[1..],
            ["n2 10.1.2.9 5353/udp", "n2 10.1.2.9 8080/tcp"]
        );
        let client = host(Some("n1"), &["fd00:1::5"]);
        assert_eq!(
            asked(&client, &service(&[]), Some(8080)),
            ["n1 fd00:2::9 8080/tcp", "n2 fd00:2::9 8080/tcp"]
        );
    }

    #[test]
    fn trace_gets_addresses_of_each_common_family() {
        let mut client = host(Some("n1"), &["10.1.1.5", "fd00:1::5"]);
        let operands = |client: &Host, to| trace_operands(client, &service(to));
        assert_eq!(
            operands(&client, &["fd00::9", "10.96.0.9"]),
            [["fd00:1::5", "fd00::9"], ["10.1.1.5", "10.96.0.9"]]
        );
        assert_eq!(operands(&client, &[]), [["10.1.1.5", "10.1.1.9"]]);
        client.addresses.pop();
        assert!(operands(&client, &["fd00::9"]).is_empty());
        client.is_node = true;
        assert_eq!(operands(&client, &["fd00::9"]), [["node", "fd00::9"]]);
    }
}
