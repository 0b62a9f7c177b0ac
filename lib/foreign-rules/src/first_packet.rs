//! The first packet of a connection, and the verdicts that a rule can have for that packet.

use std::net::IpAddr;

use super::bits::{Byte, Truth, known};
use super::evaluate::{Evaluator, Packets};
use super::passage::{NAME_LENGTH, family_of, interface_name};
use super::steps::{Field, Header, Rule, Step, Verdict};

/// The bit of the state `new`, in nftables and in the matches of iptables.
const NEW: u32 = 1 << 3;
/// `LOOPBACK_IFINDEX`.
const LOOPBACK: u32 = 1;
/// Expressions with an effect that match every packet. Any other one, such as `limit`, may end its rule.
const STATEMENTS: [&str; 4] = ["ct", "meta", "notrack", "payload"];

/// The first packet of a connection, without a mark and without NAT, on other interfaces than loopback. `None` is an unknown value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstPacket {
    /// Source address. The unspecified address stands for any address of its family.
    pub source: IpAddr,
    /// Destination address. The unspecified address stands for any address of its family.
    pub destination: IpAddr,
    /// Name of the input interface.
    pub input: Option<String>,
    /// Name of the output interface; `None` for a packet to the host itself.
    pub output: Option<String>,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Destination port.
    pub port: Option<u16>,
}

impl FirstPacket {
    /// The verdicts of a rule that can apply, each with whether it does.
    pub(super) fn verdicts<'a>(&'a self, rule: &'a Rule) -> Vec<(Truth, &'a Verdict)> {
        let mut evaluator = Evaluator::new(self);
        let mut previous = None;
        for step in rule {
            match (previous.replace(step), step) {
                // Known bits cannot express "any index but that of loopback".
                (
                    Some(Step::Load(_, Field::InputIndex | Field::OutputIndex)),
                    Step::Compare { is_inverted, .. },
                ) if step.compared_value() == Some(&LOOPBACK.to_ne_bytes()) => {
                    evaluator.require(Truth::of(*is_inverted));
                }
                (_, Step::Effect(name)) if !STATEMENTS.contains(&name.as_str()) => {
                    evaluator.require(Truth::Varying);
                    evaluator.execute(step);
                }
                _ => evaluator.execute(step),
            }
        }
        evaluator.verdicts
    }

    /// RFC 791, section 3.1; RFC 8200, section 3; RFC 9293, section 3.1. What follows these bytes is unknown.
    fn header(&self, header: Header) -> Vec<Byte> {
        let address = |address: IpAddr| {
            let bytes = match address {
                IpAddr::V4(address) => known(&address.octets()),
                IpAddr::V6(address) => known(&address.octets()),
            };
            if address.is_unspecified() {
                unknown(bytes.len())
            } else {
                bytes
            }
        };
        let (before_protocol, after_protocol) = if self.source.is_ipv4() {
            (9, 2)
        } else {
            (6, 1)
        };
        match (header, self.port) {
            (Header::Network, _) => [
                unknown(before_protocol),
                known(&[self.protocol]),
                unknown(after_protocol),
                address(self.source),
                address(self.destination),
            ]
            .concat(),
            (Header::Transport, Some(port)) => [unknown(2), known(&port.to_be_bytes())].concat(),
            (Header::Transport | Header::Link, _) => Vec::new(),
        }
    }
}

impl Packets for FirstPacket {
    fn load(&self, field: &Field) -> Vec<Byte> {
        let name = |name: Option<&str>| name.map_or_else(|| unknown(NAME_LENGTH), interface_name);
        match field {
            Field::Value(bytes) => known(bytes),
            Field::Header(header, offset, length) => {
                let bytes = self.header(*header).into_iter().skip(*offset);
                bytes
                    .chain(std::iter::repeat(Byte::CONSTANT))
                    .take(*length)
                    .collect()
            }
            Field::Family => known(&[family_of(self.source)]),
            Field::Protocol => known(&[self.protocol]),
            Field::InputName => name(self.input.as_deref()),
            Field::OutputName => name(self.output.as_deref()),
            Field::State | Field::IptablesState => known(&NEW.to_ne_bytes()),
            Field::Mark | Field::Status => known(&[0; 4]),
            Field::IsLocal if self.output.is_none() && !self.destination.is_multicast() => {
                known(&[1])
            }
            Field::EtherType
            | Field::IsLocal
            | Field::InputIndex
            | Field::OutputIndex
            | Field::Direction
            | Field::Origin
            | Field::Constant
            | Field::Varying => unknown(NAME_LENGTH),
        }
    }
}

fn unknown(length: usize) -> Vec<Byte> {
    vec![Byte::CONSTANT; length]
}
