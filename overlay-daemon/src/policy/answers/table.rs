//! The nftables table `inet heddle_domains`. It sees an answer after NAT, with the source that the pod has asked.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use netlink::nft::{
    Chain, Concatenation, DynamicSet, Expr, Hook, IpFamily, Key, KeyPart, Op, Transaction, Type,
};
use node_api::config::Config;

use crate::enforcement::compiled::{Operation, change};
use crate::nft::{KernelTable, ManagedTable, lacks_feature};

const POSTROUTING: &str = "postrouting";
const TO_PODS: &str = "to-pods";
const ANSWERS: &str = "answers";
/// Answers are held only while this set has an element, so that a daemon that hangs does not stop DNS.
const LEASE: &str = "lease";
const LEASE_TIME: Duration = Duration::from_millis(1800);
/// The discard port, and the content of a renewal.
const RENEWAL: (u16, [u8; 4]) = (9, *b"HDNS");
/// The packets per second to one pod, and their burst. Further ones pass unread, so that they do not fill the queue of all pods.
const RATE: u32 = 5000;
const BURST: u32 = 1000;
const MAX_PODS: u32 = 8192;

pub struct AnswerTable {
    table: KernelTable,
    bridge: String,
    number: u16,
    has_history: bool,
    /// The pods whose answers are held; `None` without the table.
    written: Option<BTreeSet<IpAddr>>,
}

/// Renews the lease by a datagram that a rule consumes. A transaction would make other programs read the whole ruleset again each time.
pub struct Lease(UdpSocket);

impl Lease {
    pub const INTERVAL: Duration = Duration::from_millis(300);

    pub fn new() -> netlink::Result<Self> {
        UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))
            .map(Self)
            .map_err(|source| netlink::Error::Io {
                doing: "open a socket on 127.0.0.1".into(),
                source,
            })
    }

    pub fn renew(&self) {
        // The rule drops it, for which the kernel returns EPERM.
        let _ = self.0.send_to(&RENEWAL.1, (Ipv4Addr::LOCALHOST, RENEWAL.0));
    }
}

impl AnswerTable {
    pub fn new(config: &Config, table: KernelTable) -> Self {
        Self {
            table,
            bridge: config.bridge.clone(),
            number: config.domain_queue,
            has_history: config.flow_history,
            written: None,
        }
    }

    pub fn has_drifted(&self) -> bool {
        self.written.is_some() && !self.table.is_intact()
    }

    pub fn delete(&mut self) -> netlink::Result<()> {
        self.written = None;
        self.table.delete().map(drop)
    }

    /// Only a table with pods needs a kernel with a queue.
    pub fn write(&mut self, pods: &BTreeSet<IpAddr>) -> netlink::Result<()> {
        if let Some(written) = self
            .written
            .take()
            .filter(|written| self.table.is_intact() && !written.is_empty())
        {
            self.table.patch(|transaction| {
                change_pods(transaction, Operation::Delete, &(&written - pods));
                change_pods(transaction, Operation::Add, &(pods - &written));
            })?;
        } else {
            match self.replace(pods, &Expr::queue(self.number)) {
                Err(error) if lacks_feature(&error) => self
                    .replace(pods, &Expr::iptables_queue(self.number))
                    .map_err(|_| error)?,
                result => result?,
            }
        }
        self.written = Some(pods.clone());
        Ok(())
    }

    fn replace(&mut self, pods: &BTreeSet<IpAddr>, queue: &Expr) -> netlink::Result<()> {
        let rules = self.rules(Some(queue).filter(|_| !pods.is_empty()));
        self.table.replace(|transaction| {
            // An expired element counts until the kernel has collected it.
            transaction.add_dynamic_set(&DynamicSet {
                name: LEASE,
                key: Type::Number,
                size: 16,
                timeout: Some(LEASE_TIME),
            });
            for family in IpFamily::ALL {
                let key = Type::address(family);
                transaction.add_set(selected(family), key);
                transaction.add_dynamic_set(&DynamicSet {
                    name: rates(family),
                    key,
                    size: MAX_PODS,
                    timeout: Some(Duration::from_secs(10)),
                });
            }
            for (name, hook) in [
                (ANSWERS, None),
                (TO_PODS, None),
                (POSTROUTING, Some(Hook::LAST_POSTROUTING)),
            ] {
                transaction.add_chain(&Chain { name, hook });
            }
            for (chain, rule) in rules {
                transaction.add_rule(chain, rule, None);
            }
            change_pods(transaction, Operation::Add, pods);
        })
    }

    fn rules(&self, queue: Option<&Expr>) -> Vec<(&'static str, Expr)> {
        let lease = |family| Concatenation::new(family, &[KeyPart::Number(0)]);
        let renewal =
            Expr::udp_payload(RENEWAL.0, RENEWAL.1).then(Expr::output_interface("lo", Op::Equal));
        let mut rules = vec![
            (
                POSTROUTING,
                Expr::source_port(domain_rules::PORT, Op::Equal)
                    .then(Expr::output_interface(&self.bridge, Op::Equal))
                    .then(Expr::goto(TO_PODS)),
            ),
            (
                POSTROUTING,
                renewal
                    .then(lease(IpFamily::Ipv4).record(LEASE, &[], LEASE_TIME))
                    .then(Expr::drop_packet()),
            ),
            (
                TO_PODS,
                Expr::ct_direction_reply().then(Expr::goto(ANSWERS)),
            ),
            // A node-local cache bypasses connection tracking.
            (
                TO_PODS,
                Expr::ct_state_untracked()
                    .then(Expr::input_interface_index(0))
                    .then(Expr::source_is_local(Op::Equal))
                    .then(Expr::goto(ANSWERS)),
            ),
        ];
        for family in IpFamily::ALL {
            let to_selected =
                || Concatenation::new(family, &[KeyPart::Destination]).in_set(selected(family));
            let read = if self.has_history {
                Expr::default()
            } else {
                to_selected()
            };
            let flood = read.then(Expr::destination_over_rate(
                rates(family),
                family,
                RATE,
                BURST,
            ));
            rules.push((ANSWERS, flood.then(Expr::accept())));
            let held = to_selected().then(lease(family).in_set(LEASE));
            rules.extend(queue.map(|queue| (ANSWERS, held.then(queue.clone()))));
        }
        rules.extend(
            self.has_history
                .then(|| (ANSWERS, Expr::log(self.number, "dns"))),
        );
        rules
    }
}

fn change_pods(transaction: &mut Transaction, operation: Operation, pods: &BTreeSet<IpAddr>) {
    for family in IpFamily::ALL {
        let elements: Vec<_> = pods
            .iter()
            .filter(|pod| IpFamily::of(**pod) == family)
            .map(|pod| Key::from(*pod).into())
            .collect();
        change(transaction, operation, selected(family), &elements);
    }
}

fn selected(family: IpFamily) -> &'static str {
    family.choose("pods4", "pods6")
}

fn rates(family: IpFamily) -> &'static str {
    family.choose("rates4", "rates6")
}
