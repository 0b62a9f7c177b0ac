//! The nftables table `inet heddle_domains`. It sees answers after NAT, so their source is the
//! address that the pod queried.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use netlink::nft::{Chain, Concatenation, DynamicSet, Expr, Hook, IpFamily, KeyPart, Op, Type};
use node_api::config::Config;
use tracing::debug;

use crate::enforcement::compiled::change_addresses;
use crate::nft::{KernelTable, ManagedTable, Operation, lacks_feature};

const POSTROUTING: &str = "postrouting";
const TO_PODS: &str = "to-pods";
const ANSWERS: &str = "answers";
/// Answers are held only while this set is non-empty, so that a hung daemon does not break DNS. Its
/// only element is the number 0, which expires unless the daemon renews it.
const LEASE: &str = "lease";
const LEASE_TIME: Duration = Duration::from_millis(1800);
/// The port ("discard") and the content of the datagram that renews the lease.
const RENEWAL_PORT: u16 = 9;
const RENEWAL_PAYLOAD: [u8; 4] = *b"HDNS";
/// The rate (packets per second) and burst limits per pod. Excess packets pass unread, so that they
/// don't fill the queue that all pods share.
const RATE: u32 = 5000;
const BURST: u32 = 1000;
const MAX_PODS: u32 = 8192;

/// The table that queues the answers to pods with domain rules, and with `flow_history` logs the
/// others.
pub struct AnswerTable {
    table: KernelTable,
    bridge: String,
    /// Serves as both the queue number and the nflog group.
    number: u16,
    has_history: bool,
    /// The pods whose answers are held, or `None` if the table has not been written.
    written: Option<BTreeSet<IpAddr>>,
}

/// Renews the lease by sending a datagram that a rule consumes. Using a transaction would make
/// other programs reread the whole ruleset every time.
pub struct HoldLease(UdpSocket);

impl HoldLease {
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
        // Ignore the result: the rule drops the datagram, so even a successful renewal returns
        // EPERM.
        let _ = self
            .0
            .send_to(&RENEWAL_PAYLOAD, (Ipv4Addr::LOCALHOST, RENEWAL_PORT));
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

    /// Makes the table hold the answers to `pods`.
    pub fn write(&mut self, pods: &BTreeSet<IpAddr>) -> netlink::Result<()> {
        // `written` stays `None` after a failure, so that the next call replaces the table.
        match self.written.take() {
            // A table without pods has no queue rules, so it cannot be patched.
            Some(written) if self.table.is_intact() && !written.is_empty() => {
                self.table.patch(|transaction| {
                    change_addresses(transaction, Operation::Delete, pod_set, &(&written - pods));
                    change_addresses(transaction, Operation::Add, pod_set, &(pods - &written));
                })?;
            }
            _ => self.replace_with_any_queue(pods)?,
        }
        self.written = Some(pods.clone());
        Ok(())
    }

    /// Replaces the table, falling back to the iptables queue target if the kernel lacks the
    /// nftables `queue` statement. If both fail, returns the first error, which names the missing
    /// feature.
    fn replace_with_any_queue(&mut self, pods: &BTreeSet<IpAddr>) -> netlink::Result<()> {
        match self.replace(pods, &Expr::queue(self.number)) {
            Err(error) if lacks_feature(&error) => {
                // `nft` lists this target as a `queue` statement, which this kernel cannot load.
                let queue = Expr::rest_is_not_saved().then(Expr::iptables_queue(self.number));
                let fallback = self.replace(pods, &queue);
                fallback.map_err(|fallback_error| {
                    debug!(error = %fallback_error, "cannot use the queue of iptables either");
                    error
                })
            }
            result => result,
        }
    }

    /// Writes the whole table. `queue` is only used, and thus only needs kernel support, if there
    /// are pods.
    fn replace(&mut self, pods: &BTreeSet<IpAddr>, queue: &Expr) -> netlink::Result<()> {
        let rules = self.rules((!pods.is_empty()).then_some(queue));
        self.table.replace(|transaction| {
            // The size leaves room for expired elements, which count until the kernel collects
            // them.
            transaction.add_dynamic_set(&DynamicSet {
                name: LEASE,
                key: Type::Number,
                size: 16,
                timeout: Some(LEASE_TIME),
            });
            for family in IpFamily::ALL {
                let key = Type::address(family);
                transaction.add_set(pod_set(family), key);
                transaction.add_dynamic_set(&DynamicSet {
                    name: rate_set(family),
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
            change_addresses(transaction, Operation::Add, pod_set, pods);
        })
    }

    /// All rules in their order, each with its chain. Without `queue`, no answer is held.
    fn rules(&self, queue: Option<&Expr>) -> Vec<(&'static str, Expr)> {
        let lease = |family| Concatenation::new(family, &[KeyPart::Number(0)]);
        let renewal = Expr::udp_payload(RENEWAL_PORT, RENEWAL_PAYLOAD)
            .then(Expr::output_interface("lo", Op::Equal));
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
            // A node-local cache bypasses connection tracking. An input interface index of 0 means
            // that this host sent the packet.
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
                || Concatenation::new(family, &[KeyPart::Destination]).in_set(pod_set(family));
            // The rate limit applies to all answers that the daemon reads.
            let read = if self.has_history {
                Expr::default()
            } else {
                to_selected()
            };
            let flood = read.then(Expr::destination_over_rate(
                rate_set(family),
                family,
                RATE,
                BURST,
            ));
            rules.push((ANSWERS, flood.then(Expr::accept())));
            let held = to_selected().then(lease(family).in_set(LEASE));
            if let Some(queue) = queue {
                rules.push((ANSWERS, held.then(queue.clone())));
            }
        }
        if self.has_history {
            rules.push((ANSWERS, Expr::log(self.number, "dns")));
        }

        rules
    }
}

/// Names the set of the pods whose DNS answers are held in the kernel's queue.
fn pod_set(family: IpFamily) -> &'static str {
    family.choose("pods4", "pods6")
}

fn rate_set(family: IpFamily) -> &'static str {
    family.choose("rates4", "rates6")
}
