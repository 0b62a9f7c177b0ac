//! Evaluates rules against the first packet of a connection.
//!
//! There is only one packet here, so both constant and varying mean "unknown".

use std::net::IpAddr;

use netlink::nft::IpFamily;

use super::bits::{Byte, Truth, known, known_address};
use super::evaluate::{Evaluator, Packets};
use super::packet_flow::{NAME_LENGTH, family_of, interface_name};
use super::steps::{DecodedRule, Field, Header, IpHeader, Step, Verdict};

/// The bit for the `new` state, in both nftables and iptables matches.
pub(super) const NEW: u32 = 1 << 3;
/// `LOOPBACK_IFINDEX`.
const LOOPBACK: u32 = 1;
/// Effects that always let the rule continue. Any other effect, such as `limit`, may end the rule
/// early.
const STATEMENTS: [&str; 4] = ["ct", "meta", "notrack", "payload"];

/// The first packet of a connection. It has no mark, is not NATed and doesn't use the loopback
/// interface. `None` means that a value is unknown.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FirstPacket {
    /// Source address. The unspecified address stands for any address of its family.
    pub source: IpAddr,
    /// Destination address. The unspecified address stands for any address of its family.
    pub destination: IpAddr,
    pub input: Option<String>,
    /// Name of the output interface; `None` for a packet to the host itself.
    pub output: Option<String>,
    /// Protocol number (`IPPROTO_…`).
    pub protocol: u8,
    /// Destination port.
    pub port: Option<u16>,
}

impl FirstPacket {
    /// Returns the rule's verdicts that may apply to this packet, each with how certain that is.
    pub(super) fn verdicts<'a>(&'a self, rule: &'a DecodedRule) -> Vec<(Truth, &'a Verdict)> {
        let mut evaluator = Evaluator::new(self);
        // Whether the previous step loaded an interface index.
        let mut has_loaded_index = false;
        for step in rule {
            match step {
                // We know that neither interface is loopback, but known bits can't express "any
                // index except that one".
                Step::Compare { is_inverted, .. }
                    if has_loaded_index
                        && step.compared_value() == Some(&LOOPBACK.to_ne_bytes()) =>
                {
                    evaluator.require(Truth::Never.inverted_if(*is_inverted));
                }
                // An effect such as `limit` may end the rule, so the later verdicts are uncertain.
                Step::Effect(name) if !STATEMENTS.contains(&name.as_str()) => {
                    evaluator.require(Truth::Varying);
                    evaluator.execute(step);
                }
                _ => evaluator.execute(step),
            }
            has_loaded_index =
                matches!(step, Step::Load(_, Field::InputIndex | Field::OutputIndex));
        }
        evaluator.verdicts
    }

    /// What is known about the start of a header. Everything after these bytes is unknown.
    fn header(&self, header: Header) -> Vec<Byte> {
        match header {
            Header::Link => Vec::new(),
            Header::Network => {
                // In both families, the destination directly follows the source.
                let offsets = IpHeader::of(IpFamily::of(self.source));
                let mut bytes = unknown(offsets.source);
                bytes[offsets.protocol] = Byte::known(self.protocol);
                bytes.extend(address_bytes(self.source));
                bytes.extend(address_bytes(self.destination));
                bytes
            }
            Header::Transport => match self.port {
                // The source port precedes the destination port.
                Some(port) => [unknown(2), known(&port.to_be_bytes())].concat(),
                None => Vec::new(),
            },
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
            // The packet has no mark, and a new connection has no status bits yet.
            Field::Mark | Field::Status => known(&[0; 4]),
            // A packet without an output interface is for the host itself.
            Field::IsLocal if self.output.is_none() && !self.destination.is_multicast() => {
                known(&[1])
            }
            // `NAME_LENGTH` is also the size of a register, which is enough for any of these
            // fields.
            Field::EtherType
            | Field::IsLocal
            | Field::InputIndex
            | Field::OutputIndex
            | Field::Direction
            | Field::ConnectionMark
            | Field::Origin
            | Field::Port
            | Field::BetweenPods(_)
            | Field::Constant
            | Field::Varying => unknown(NAME_LENGTH),
        }
    }
}

/// The bytes of an address. All of them are unknown for the unspecified address.
fn address_bytes(address: IpAddr) -> Vec<Byte> {
    let bytes = known_address(address);
    if address.is_unspecified() {
        unknown(bytes.len())
    } else {
        bytes
    }
}

/// Returns unknown bytes. They count as constant, because there is only one packet.
fn unknown(length: usize) -> Vec<Byte> {
    vec![Byte::CONSTANT; length]
}
