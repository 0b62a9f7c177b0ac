//! The faults, each with what a connection meets and with the cause that `trace` has to name.
use serde_json::{Value, json};

use self::Change::{Objects, Rule, Script};
use super::Fate::{self, Closed, Lost, Works};
use crate::egress::testbed::service;
use crate::network_policy::testbed::policy;
use crate::trace::site::Place::{self, Client, ClientHost, FarHost, FarServer, NearServer, Router};
use crate::trace::site::Target::{self, Far, Host, Near, Outside, Service};
use crate::trace::site::{OPEN, Site};

/// The port of servers that listen only on loopback.
pub const LOOPBACK_ONLY: u16 = 8081;
/// The port of a server with a full accept queue.
pub const STUCK: u16 = 8082;
const UNUSED: u16 = 8083;

const DROP: &str = "tcp dport 8080 drop";
const REJECT: &str = "tcp dport 8080 reject";
const RESET: &str = "tcp dport 8080 reject with tcp reset";
const DROP_REPLIES: &str = "tcp sport 8080 drop";
const NAMED_RULE: &str = "rule 1 in rules refuses connections to port 8080";

pub struct Fault {
    pub name: &'static str,
    pub change: Change,
    pub target: Target,
    pub fate: Fate,
    /// A part of the trace's JSON.
    pub cause: &'static str,
}

pub enum Change {
    /// The fault is in the destination's port.
    None,
    /// A firewall rule at a hook.
    Rule(Place, &'static str, &'static str),
    /// A script, and another that reverts it.
    Script(Place, &'static str, &'static str),
    /// A change at the API server.
    Objects(fn(&Site)),
}

#[rustfmt::skip]
pub fn common() -> Vec<Fault> {
    vec![
        fault("a wrong port", Change::None, Near(UNUSED), Closed, "no socket listens"),
        fault("a server on loopback", Change::None, Near(LOOPBACK_ONLY), Closed, "listens on 127.0.0.1:8081, [::1]:8081"),
        fault("a far server on loopback", Change::None, Far(LOOPBACK_ONLY), Closed, "such as 127.0.0.1"),
        fault("the own host rejects", Rule(ClientHost, "input", REJECT), Host(OPEN), Lost, NAMED_RULE),
        fault("the far host resets", Rule(FarHost, "forward", RESET), Far(OPEN), Lost, "forwarded packets to port 8080"),
        fault("the far server drops", Rule(FarServer, "input", DROP), Far(OPEN), Lost, "no answer"),
        fault("an ingress policy", Objects(|site| isolate(site, "server", "Ingress")), Far(OPEN), Lost, "refused by ingress"),
    ]
}

#[rustfmt::skip]
pub fn of_servers_and_containers() -> Vec<Fault> {
    vec![
        fault("a wrong port far away", Change::None, Far(UNUSED), Closed, "the server is down"),
        fault("a host's server on loopback", Change::None, Host(LOOPBACK_ONLY), Closed, "listens on 127.0.0.1:8081"),
        fault("a full accept queue", Change::None, Near(STUCK), Lost, "its queue may be full"),
        fault("the server drops", Rule(NearServer, "input", DROP), Near(OPEN), Lost, NAMED_RULE),
        fault("the server resets", Rule(NearServer, "input", RESET), Near(OPEN), Lost, NAMED_RULE),
        fault("the far server rejects", Rule(FarServer, "input", REJECT), Far(OPEN), Lost, "ICMP error"),
        fault("the server drops its replies", Rule(FarServer, "output", DROP_REPLIES), Far(OPEN), Lost, "no answer"),
        fault("the server has no route back", Script(FarServer, "for a in $CLIENT; do ip route add blackhole $a; done", "for a in $CLIENT; do ip route del blackhole $a; done"), Far(OPEN), Lost, "no answer"),
        fault("the client drops", Rule(Client, "output", DROP), Far(OPEN), Lost, "the source's own firewall"),
        fault("the client resets", Rule(Client, "output", RESET), Far(OPEN), Lost, "the source's own firewall"),
        fault("the client drops the replies", Rule(Client, "input", DROP_REPLIES), Near(OPEN), Lost, "no answer"),
        fault("the client has no route", Script(Client, "for a in $FAR; do ip route add prohibit $a; done", "for a in $FAR; do ip route del prohibit $a; done"), Far(OPEN), Lost, "a prohibit route"),
        fault("the server drops only ICMP echoes and UDP", Rule(FarServer, "input", "meta l4proto { icmp, udp } drop"), Far(OPEN), Works, ""),
    ]
}

#[rustfmt::skip]
pub fn of_hosts_and_paths() -> Vec<Fault> {
    vec![
        fault("the own host drops", Rule(ClientHost, "input", DROP), Host(OPEN), Lost, NAMED_RULE),
        fault("the own host resets", Rule(ClientHost, "input", RESET), Host(OPEN), Lost, NAMED_RULE),
        fault("the own host does not forward the port", Rule(ClientHost, "forward", DROP), Far(OPEN), Lost, "rule 1 in rules"),
        fault("the own host drops after routing", Rule(ClientHost, "postrouting", DROP), Far(OPEN), Lost, "no answer"),
        fault("the own host has no route", Script(ClientHost, "for a in $FAR; do ip route add unreachable $a; done", "for a in $FAR; do ip route del unreachable $a; done"), Far(OPEN), Lost, "an unreachable route"),
        fault("the far host does not forward the port", Rule(FarHost, "forward", DROP), Far(OPEN), Lost, "firewall on n3"),
        fault("the far host drops before routing", Rule(FarHost, "prerouting", DROP), Far(OPEN), Lost, "no answer"),
        fault("the far host drops the replies", Rule(FarHost, "forward", DROP_REPLIES), Far(OPEN), Lost, "no answer"),
        fault("the far host has no route", Script(FarHost, "for a in $FAR; do ip route add blackhole $a; done", "for a in $FAR; do ip route del blackhole $a; done"), Far(OPEN), Lost, "route of n3"),
        fault("the far host has no route back", Script(FarHost, "for a in $CLIENT; do ip route add blackhole $a; done", "for a in $CLIENT; do ip route del blackhole $a; done"), Far(OPEN), Lost, ""),
        fault("the router drops VXLAN", Rule(Router, "forward", "udp dport 8472 drop"), Far(OPEN), Lost, ""),
        fault("the router drops one direction", Rule(Router, "forward", "iifname sw2 drop"), Far(OPEN), Lost, ""),
        // The evaluation of rules assumes packets without a mark, and so predicts a loss.
        fault("a mark exempts the port", Script(FarHost, "nft 'table inet fault { chain marks { type filter hook prerouting priority 0; tcp dport 8080 meta mark set 8; }; chain rules { type filter hook forward priority 0; meta mark 8 accept; tcp dport 8080 drop; }; }'", "nft delete table inet fault"), Far(OPEN), Works, "the probe has passed"),
    ]
}

#[rustfmt::skip]
pub fn of_objects() -> Vec<Fault> {
    vec![
        fault("an egress policy", Objects(|site| isolate(site, "mail", "Egress")), Outside, Lost, "refused by egress"),
        fault("a policy on the same host", Objects(|site| isolate(site, "server", "Ingress")), Near(OPEN), Lost, "refused by ingress"),
        fault("a policy behind a Service", Objects(|site| isolate(site, "server", "Ingress")), Service, Lost, "refused by ingress"),
        fault("a Service without endpoints", Objects(|site| site.set_endpoints(&[], OPEN)), Service, Lost, "has no endpoints"),
        fault("a wrong target port", Objects(|site| site.set_endpoints(&[&site.far], UNUSED)), Service, Closed, ""),
        fault("an endpoint on loopback", Objects(|site| site.set_endpoints(&[&site.near], LOOPBACK_ONLY)), Service, Closed, "listens on 127.0.0.1:8081"),
        fault("an endpoint that drops", Rule(FarServer, "input", DROP), Service, Lost, "no answer"),
        fault("no egress address", Objects(|site| site.bed.objects.set("services", service("mail", &[]))), Outside, Lost, "has none that this node can use"),
        fault("the server drops the egress addresses", Rule(Router, "input", "tcp dport 7000 ip saddr 192.0.1.200 drop; tcp dport 7000 ip6 saddr fd00:1::c8 drop"), Outside, Lost, "no answer"),
        fault("the server allows only the egress addresses", Rule(Router, "input", "tcp dport 7000 ip saddr != 192.0.1.200 drop; tcp dport 7000 ip6 saddr != fd00:1::c8 drop"), Outside, Works, ""),
        fault("no route back to the egress address", Script(Router, "ip route add blackhole 192.0.1.200; ip route add blackhole fd00:1::c8", "ip route del blackhole 192.0.1.200; ip route del blackhole fd00:1::c8"), Outside, Lost, ""),
    ]
}

fn fault(
    name: &'static str,
    change: Change,
    target: Target,
    fate: Fate,
    cause: &'static str,
) -> Fault {
    Fault {
        name,
        change,
        target,
        fate,
        cause,
    }
}

/// Refuses all connections of the pods with the label `app` in one direction.
fn isolate(site: &Site, app: &str, direction: &str) {
    let spec: Value =
        json!({"podSelector": {"matchLabels": {"app": app}}, "policyTypes": [direction]});
    site.bed.objects.set("networkpolicies", policy("p", &spec));
}
