//! An isolated client, its resolver, and hosts outside of the cluster.
use std::net::{IpAddr, TcpStream};

use anyhow::{Context, ensure};
use lab::inspect::sh;
use lab::kubernetes::FakeObjects;
use lab::overlay::{Member, Placed};
use lab::probe::dns::Client;
use lab::probe::{TcpEcho, echo_byte, open_echo};
use lab::wait::TIMEOUT;
use lab::{Daemon, Result, Space, wait};
use serde_json::{Value, json};

use crate::network_policy::attempt::Outcome;
use crate::network_policy::cluster_policies::{KIND, define_kind};
use crate::network_policy::testbed::{Testbed, connect, policy, send_all_errors};

pub const RESOLVERS: [&str; 2] = ["10.96.0.10", "fd96::10"];
pub const PORT: u16 = 443;
/// A name such as `198-18-0-1.git.test` has that address.
const DNSMASQ: &str = "dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --no-hosts --local-ttl=1 --edns-packet-max=4096 \
    --synth-domain=git.test,0.0.0.0,255.255.255.255 --synth-domain=v6.git.test,2001:db8::/64 --synth-domain=other.test,198.18.0.0/15 \
    --host-record=edge.cdn.test,198.19.0.1,2001:db8::1:1 --cname=www.git.test,alias.cdn.test --cname=alias.cdn.test,edge.cdn.test \
    --host-record=_a_b.cdn.test,198.19.0.1 --host-record=git.test,198.19.0.2 --host-record=exact.test,198.19.0.3 --cname=exact.test.default.svc.cluster.local,exact.test";

pub struct Site {
    pub client: Placed,
    pub resolver: Placed,
    _servers: (Daemon, TcpEcho),
    pub testbed: Testbed,
}

impl Site {
    /// The client is on the first node, and the resolver on `node`. There is no policy yet.
    pub fn new(node: usize, config: &str) -> Result<Self> {
        let objects = FakeObjects::default();
        define_kind(&objects);
        objects.set("services", json!({"metadata": {"namespace": "kube-system", "name": "kube-dns"}, "spec": {"clusterIPs": RESOLVERS}}));
        let testbed = Testbed::with_objects(objects, 24, config)?;
        let (client, resolver) = (
            testbed.add(0, "client", "app=client")?,
            testbed.add(node, "dns", "app=dns")?,
        );
        let ([v4, v6], own, outside) = (
            RESOLVERS,
            testbed.members[0].node.space(),
            testbed.fabric.space(),
        );
        sh(
            own,
            &format!(
                "nft 'table inet proxy {{ chain c {{ type nat hook prerouting priority dstnat; ip daddr {v4} dnat ip to {}; ip6 daddr {v6} dnat ip6 to {}; }}; }}'",
                resolver.addresses[0], resolver.addresses[1]
            ),
        )?;
        send_all_errors(own)?;
        sh(
            outside,
            "ip link set lo up; for hosts in 198.18.0.0/15 169.254.7.7 2001:db8::/64; do ip route add local $hosts dev lo; done",
        )?;
        let servers = (
            dnsmasq(resolver.pod.space())?,
            TcpEcho::start(outside, ([0_u16; 8], PORT).into())?,
        );
        Ok(Self {
            client,
            resolver,
            _servers: servers,
            testbed,
        })
    }

    pub fn node(&self) -> &Member {
        &self.testbed.members[0]
    }

    /// Clients may use port 53 of all addresses, and [`PORT`] of these names.
    pub fn allow(&self, names: &[&str]) -> Result {
        self.set_rules(&[rule("Accept", names)])?;
        self.wait_for_resolver(RESOLVERS[0])
    }

    pub fn set_rules(&self, rules: &[Value]) -> Result {
        let (objects, clients) = (
            &self.testbed.objects,
            json!({"matchLabels": {"app": "client"}}),
        );
        let spec = json!({"tier": "Admin", "priority": 1, "subject": {"pods": {"namespaceSelector": {}, "podSelector": clients}}, "egress": rules});
        objects.set(
            KIND,
            json!({"metadata": {"name": "names", "uid": "u1"}, "spec": spec}),
        );
        let ports = json!([{"port": 53}, {"port": 53, "protocol": "UDP"}]);
        objects.set("networkpolicies", policy("p", &json!({"podSelector": clients, "policyTypes": ["Egress"], "egress": [{"ports": ports}]})));
        self.testbed.wait_until_applied()
    }

    /// Waits until the daemon reads the answers of a resolver.
    pub fn wait_for_resolver(&self, resolver: &str) -> Result {
        let name = format!("198-19-255-{}.other.test", resolver.len());
        wait::until(TIMEOUT, "a trusted resolver", || {
            self.dig(resolver, &name)?;
            self.expect_output(
                &format!("policy trace default/client {name}"),
                "is resolved",
            )
            .map(drop)
        })
    }

    pub fn dns(&self) -> Result<Client> {
        Client::new(self.client.pod.space(), RESOLVERS[0].parse()?)
    }

    /// At least one address.
    pub fn dig(&self, resolver: &str, arguments: &str) -> Result<Vec<IpAddr>> {
        let output = sh(
            self.client.pod.space(),
            &format!("dig +short +tries=1 +time=20 @{resolver} {arguments}"),
        )?;
        let addresses: Vec<_> = output
            .lines()
            .filter_map(|line| line.parse().ok())
            .collect();
        ensure!(!addresses.is_empty(), "{arguments}: {output}");
        Ok(addresses)
    }

    pub fn open(&self, name: &str) -> Result<TcpStream> {
        let address = self.dns()?.resolve(name)?[0];
        open_echo(self.client.pod.space(), (address, PORT).into()).context(name.to_owned())
    }

    /// Returns the exit code.
    pub fn expect_output(&self, arguments: &str, text: &str) -> Result<i32> {
        let output = self.node().heddle(arguments).output()?;
        ensure!(
            output
                .stdout
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
                .contains(text),
            "{arguments}: {output:?}"
        );
        output.status.code().context("a signal")
    }
}

pub fn rule(action: &str, names: &[&str]) -> Value {
    json!({"action": action, "to": [{"domainNames": names}], "protocols": [{"tcp": {"destinationPort": {"number": PORT}}}]})
}

/// `many.git.test` has 100 addresses of each family.
pub fn dnsmasq(space: &Space) -> Result<Daemon> {
    let many = (1..=100)
        .map(|host| format!("--host-record=many.git.test,198.19.1.{host},2001:db8::2:{host}"))
        .collect::<Vec<_>>();
    let server = Daemon::start(
        space,
        &DNSMASQ
            .split_whitespace()
            .chain(many.iter().map(String::as_str))
            .collect::<Vec<_>>(),
    )?;
    wait::until(TIMEOUT, "dnsmasq", || {
        server.log()?.find("started").context(server.log()?)
    })?;
    Ok(server)
}

/// One attempt for each address.
pub fn expect(pod: &Placed, addresses: &[IpAddr], expected: Outcome) -> Result {
    for address in addresses {
        let outcome = connect(pod.pod.space(), (*address, PORT).into())?;
        ensure!(
            outcome == expected,
            "{} to {address}: {outcome:?}",
            pod.pod.name()
        );
    }
    Ok(())
}

pub fn echo(connection: &TcpStream) -> Outcome {
    echo_byte(connection).into()
}

/// A name for each number.
pub fn host(number: u16) -> String {
    format!("198-18-{}-{}.git.test", number >> 8, number & 0xff)
}
