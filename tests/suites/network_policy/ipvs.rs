//! Services in IPVS, whose packets pass the hooks `input` and `output` instead of `forward`.
use std::net::SocketAddr;

use anyhow::ensure;
use lab::Result;
use lab::ipvs::add_service;
use serde_json::json;

use crate::flows::command::wait_for;
use crate::network_policy::attempt::Outcome;
use crate::network_policy::testbed::{Testbed, connect, policy};

/// The address of a Service, and that of the first node.
const ADDRESSES: [(&str, &str); 2] = [("10.96.0.7", "192.0.1.11"), ("fd96::7", "fd00:1::11")];

/// Each port of the Service has one backend.
pub fn policies_apply_to_the_backends_of_ipvs() -> Result {
    let testbed = Testbed::with(24, "flow_history = true")?;
    let backends = [
        (80, testbed.add(0, "near", "app=server")?),
        (81, testbed.add(1, "far", "app=server")?),
        (82, testbed.add(0, "open", "app=open")?),
    ];
    let client = testbed.add(0, "client", "app=client")?;
    let stranger = testbed.add(0, "stranger", "app=other")?;
    let app = |name| json!({"matchLabels": {"app": name}});
    let ingress = json!({"podSelector": app("server"), "ingress": [{"from": [{"podSelector": app("client")}]}]});
    let egress = json!({"podSelector": app("client"), "policyTypes": ["Egress"], "egress": [{"to": [{"podSelector": app("server")}]}]});
    testbed
        .objects
        .set("networkpolicies", policy("in", &ingress));
    testbed
        .objects
        .set("networkpolicies", policy("out", &egress));
    testbed.wait_until_applied()?;

    let (node, outside) = (testbed.members[0].node.space(), testbed.fabric.space());
    let (mut servers, mut wrong) = (Vec::new(), Vec::new());
    for (_, backend) in &backends {
        servers.push(testbed.serve(backend, &[8080])?);
    }
    for (family, (service, gateway)) in ADDRESSES.into_iter().enumerate() {
        outside.route(service, gateway)?;
        let service = service.parse()?;
        for (port, backend) in &backends {
            let backend = SocketAddr::new(backend.addresses[family], 8080);
            add_service(node, SocketAddr::new(service, *port), &[backend])?;
        }
        for (from, allowed) in [
            (client.pod.space(), &[80, 81][..]),
            (stranger.pod.space(), &[82]),
            (outside, &[82]),
        ] {
            for (port, _) in &backends {
                let to = SocketAddr::new(service, *port);
                let outcome = connect(from, to)?;
                if (outcome == Outcome::Connected) != allowed.contains(port) {
                    wrong.push(format!("{} to {to}: {outcome:?}", from.name()));
                }
            }
        }
    }
    ensure!(wrong.is_empty(), "{wrong:?}");
    for flow in [
        "allowed default/client default/near 8080/TCP egress default/out; ingress default/in",
        "allowed default/client default/far 8080/TCP egress default/out",
        "refused default/client default/open 8080/TCP egress default/out",
        "refused default/stranger default/near 8080/TCP ingress default/in",
    ] {
        wait_for(&testbed.members[0], "", flow)?;
    }
    Ok(())
}
