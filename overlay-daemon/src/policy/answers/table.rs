//! The nftables table `inet heddle_domains`. It sees answers after NAT, so their source is the
//! address that the pod queried.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};
use std::time::Duration;

use netlink::nft::{Chain, Concatenation, DynamicSet, Expr, Hook, IpFamily, KeyPart, Op, Type};
use node_api::config::Config;
use tracing::debug;

use crate::nft::{AddressSet, KernelTable, SetWriter, lacks_feature};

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
/// The pods whose answers are held in the kernel's queue.
const PODS: AddressSet = AddressSet("pods4", "pods6");
const RATES: AddressSet = AddressSet("rates4", "rates6");

/// The table that queues the answers to pods with domain rules, and with `flow_history` logs the
/// others.
pub struct AnswerTable {
    /// The rules depend on whether there are pods.
    writer: SetWriter<KernelTable, bool, 1>,
    bridge: String,
    /// Serves as both the queue number and the nflog group.
    number: u16,
    has_history: bool,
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
            writer: SetWriter::new(table, [PODS]),
            bridge: config.bridge.clone(),
            number: config.domain_queue,
            has_history: config.flow_history,
        }
    }

    pub fn has_drifted(&self) -> bool {
        self.writer.has_drifted()
    }

    pub fn delete(&mut self) -> netlink::Result<()> {
        self.writer.delete().map(drop)
    }

    /// Makes the table hold the answers to `pods`. Falls back to the iptables queue target if the
    /// kernel lacks the nftables `queue` statement. If both fail, returns the first error, which
    /// names the missing feature.
    pub fn write(&mut self, pods: &BTreeSet<IpAddr>) -> netlink::Result<()> {
        match self.write_with(pods, &Expr::queue(self.number)) {
            Err(error) if lacks_feature(&error) => {
                // `nft` lists this target as a `queue` statement, which this kernel cannot load.
                let queue = Expr::rest_is_not_saved().then(Expr::iptables_queue(self.number));
                let fallback = self.write_with(pods, &queue);
                fallback.map_err(|fallback_error| {
                    debug!(error = %fallback_error, "cannot use the queue of iptables either");
                    error
                })
            }
            result => result,
        }
    }

    /// `queue` is only used, and thus only needs kernel support, if there are pods.
    fn write_with(&mut self, pods: &BTreeSet<IpAddr>, queue: &Expr) -> netlink::Result<()> {
        let has_pods = !pods.is_empty();
        let rules = self.rules(has_pods.then_some(queue));
        self.writer
            .write(&has_pods, [pods.clone()], |transaction| {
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
                    transaction.add_set(PODS.name(family), key);
                    transaction.add_dynamic_set(&DynamicSet {
                        name: RATES.name(family),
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
                for (chain, rule) in &rules {
                    transaction.add_rule(chain, rule.clone(), None);
                }
            })?;
        Ok(())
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
                || Concatenation::new(family, &[KeyPart::Destination]).in_set(PODS.name(family));
            // The rate limit applies to all answers that the daemon reads.
            let read = if self.has_history {
                Expr::default()
            } else {
                to_selected()
            };
            let flood = read.then(Expr::destination_over_rate(
                RATES.name(family),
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
