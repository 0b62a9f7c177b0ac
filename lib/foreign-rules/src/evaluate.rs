//! Evaluates the conditions of a rule for packets of which only some bits are known.

use std::sync::Arc;

use netlink::Result;

use super::bits::{Byte, Truth, is_in, uncertainty};
use super::steps::{Field, Register, Rule, Step, Verdict};

/// The size of all registers: `NFT_REG32_NUM` words.
pub(super) const REGISTERS: usize = 80;
/// The kernel allows 16 nested jumps in nftables, and any number in iptables-legacy.
pub(super) const MAX_DEPTH: usize = 64;

/// Returns the rules of a chain in the same table.
pub(super) type Reader<'a> = &'a mut dyn FnMut(&str) -> Result<Arc<[Rule]>>;

/// What is known about the packets for which rules are evaluated.
pub(super) trait Packets {
    fn load(&self, field: &Field) -> Vec<Byte>;
}

/// The state of one rule between two of its steps.
pub(super) struct Evaluator<'a> {
    packets: &'a dyn Packets,
    registers: [Byte; REGISTERS],
    /// Whether the conditions so far hold.
    pub truth: Truth,
    /// The verdicts so far that can apply, each with whether it does.
    pub verdicts: Vec<(Truth, &'a Verdict)>,
}

impl<'a> Evaluator<'a> {
    pub fn new(packets: &'a dyn Packets) -> Self {
        Self {
            packets,
            registers: [Byte::default(); REGISTERS],
            truth: Truth::Always,
            verdicts: Vec::new(),
        }
    }

    /// Statements other than verdicts are left to the caller.
    pub fn execute(&mut self, step: &'a Step) {
        match step {
            Step::Load(to, field) => self.write(*to, &self.packets.load(field)),
            Step::Mask {
                from,
                to,
                mask,
                xor,
            } => {
                let bytes = self.read(*from).iter().zip(mask).zip(xor);
                let bytes: Vec<Byte> = bytes
                    .map(|((byte, mask), xor)| byte.masked(*mask, *xor))
                    .collect();
                self.write(*to, &bytes);
            }
            Step::Derive { from, to } => {
                let field = if self.is_varying(*from) {
                    Field::Varying
                } else {
                    Field::Constant
                };
                self.write(*to, &self.packets.load(&field));
            }
            Step::Compare {
                register,
                ranges,
                is_inverted,
            } => self.require(is_in(self.read(*register), ranges).inverted_if(*is_inverted)),
            Step::Test(register) => self.require(uncertainty(self.read(*register))),
            Step::Condition(condition) => self.require(*condition),
            Step::Verdict(verdict) => self.decide(Truth::Always, verdict),
            Step::Dispatch(register, elements) => {
                for (element, verdict) in elements {
                    let key = self.read(*register);
                    let is_element = match element {
                        Some(element) => is_in(key, &[element.clone()..=element.clone()]),
                        None => uncertainty(key),
                    };
                    self.decide(is_element, verdict);
                }
            }
            // An unknown expression may write to any register.
            Step::Effect(_) => self.registers.fill(Byte::VARYING),
            Step::Set(_)
            | Step::Assign(_)
            | Step::Comment(_)
            | Step::Counter
            | Step::Log
            | Step::Translate(_) => {}
        }
    }

    /// Adds a condition.
    pub fn require(&mut self, condition: Truth) {
        self.truth = self.truth.max(condition);
    }

    pub fn is_varying(&self, register: Register) -> bool {
        uncertainty(self.read(register)) == Truth::Varying
    }

    fn decide(&mut self, condition: Truth, verdict: &'a Verdict) {
        let truth = self.truth.max(condition);
        if truth != Truth::Never {
            self.verdicts.push((truth, verdict));
        }
    }

    /// The register and all that follow it, because a key can span several.
    fn read(&self, register: Register) -> &[Byte] {
        self.registers.get(register..).unwrap_or_default()
    }

    /// Also clears the following registers, which belong to an earlier value: the parts of a key are loaded in order.
    fn write(&mut self, register: Register, bytes: &[Byte]) {
        let bytes = bytes
            .iter()
            .copied()
            .chain(std::iter::repeat(Byte::default()));
        for (target, byte) in self.registers.iter_mut().skip(register).zip(bytes) {
            *target = byte;
        }
    }
}
