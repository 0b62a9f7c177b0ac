//! Evaluates a rule's conditions against packets whose bits are only partly known.

use std::slice;
use std::sync::Arc;

use netlink::Result;

use super::bits::{Byte, Truth, is_in, uncertainty};
use super::steps::{DecodedRule, Field, Register, Step, Verdict};

/// The size of all registers in bytes: `NFT_REG32_NUM` words.
pub(super) const REGISTERS_LENGTH: usize = 80;
/// The maximum jump depth that we follow. The kernel allows 16 nested jumps in nftables, and
/// any number in iptables-legacy.
pub(super) const MAX_DEPTH: usize = 64;

/// Returns the rules of a chain in the same table.
pub(super) type ChainReader<'a> = &'a mut dyn FnMut(&str) -> Result<Arc<[DecodedRule]>>;

/// What is known about the packets that the rules are evaluated against.
pub(super) trait Packets {
    /// What is known about the bytes of a field. Empty if the packets lack the field, in which case
    /// the rule doesn't match.
    fn load(&self, field: &Field) -> Vec<Byte>;
}

/// The evaluation state of one rule.
pub(super) struct Evaluator<'a> {
    packets: &'a dyn Packets,
    registers: [Byte; REGISTERS_LENGTH],
    /// Whether the conditions so far hold.
    pub truth: Truth,
    /// The verdicts seen so far that may apply, each with how certain that is.
    pub verdicts: Vec<(Truth, &'a Verdict)>,
}

impl<'a> Evaluator<'a> {
    pub fn new(packets: &'a dyn Packets) -> Self {
        Self {
            packets,
            registers: [Byte::default(); REGISTERS_LENGTH],
            truth: Truth::Always,
            verdicts: Vec::new(),
        }
    }

    /// Applies one step to the registers, the conditions and the verdicts. Statements other than
    /// verdicts are left to the caller.
    pub fn execute(&mut self, step: &'a Step) {
        match step {
            Step::Load(to, field) => {
                let bytes = self.packets.load(field);
                self.require(Truth::of(!bytes.is_empty()));
                self.write(*to, &bytes);
            }
            Step::Mask {
                from,
                to,
                mask,
                xor,
            } => {
                let operands = self.read(*from).iter().zip(mask).zip(xor);
                let bytes: Vec<Byte> = operands
                    .map(|((byte, mask), xor)| byte.masked(*mask, *xor))
                    .collect();
                self.write(*to, &bytes);
            }
            Step::Derive { from, to } => {
                // We don't compute the function. Its result is unknown, and varies if its input
                // does.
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
            } => {
                let is_in_ranges = is_in(self.read(*register), ranges);
                self.require(is_in_ranges.inverted_if(*is_inverted));
            }
            Step::Test(register) => self.require(uncertainty(self.read(*register))),
            Step::Condition(condition) => self.require(*condition),
            Step::Verdict(verdict) => self.record_verdict(Truth::Always, verdict),
            Step::Dispatch(register, elements) => {
                for (element, verdict) in elements {
                    let key = self.read(*register);
                    let is_element = match element {
                        Some(keys) => is_in(key, slice::from_ref(keys)),
                        None => uncertainty(key),
                    };
                    self.record_verdict(is_element, verdict);
                }
            }
            // An unknown expression may write to any register.
            Step::Effect(_) => self.registers.fill(Byte::VARYING),
            Step::Set(_)
            | Step::Assign(_)
            | Step::Comment(_)
            | Step::Counter
            | Step::Log
            | Step::NewAddress(_)
            | Step::Translate(_) => {}
        }
    }

    /// Adds a condition on which the rule's later verdicts depend.
    pub fn require(&mut self, condition: Truth) {
        // The order is `Always`, `Constant`, `Varying`, `Never`, so the maximum is the AND of both
        // conditions.
        self.truth = self.truth.max(condition);
    }

    /// Whether the value that starts at this register can differ between packets.
    pub fn is_varying(&self, register: Register) -> bool {
        uncertainty(self.read(register)) == Truth::Varying
    }

    /// Whether the value that starts at this register is known to be zero.
    pub fn is_zero(&self, register: Register) -> bool {
        self.read(register)
            .iter()
            .all(|byte| *byte == Byte::known(0))
    }

    /// Records a verdict that depends on `condition` and on the earlier conditions. Skips it if it
    /// can never apply.
    fn record_verdict(&mut self, condition: Truth, verdict: &'a Verdict) {
        let truth = self.truth.max(condition);
        if truth != Truth::Never {
            self.verdicts.push((truth, verdict));
        }
    }

    /// Returns this register and all following ones, because a key can span several.
    fn read(&self, register: Register) -> &[Byte] {
        self.registers.get(register..).unwrap_or_default()
    }

    /// Writes bytes starting at `register`, and clears the registers after them. The parts of a key
    /// are loaded in order, so those registers only hold stale values.
    fn write(&mut self, register: Register, bytes: &[Byte]) {
        let targets = self.registers.get_mut(register..).unwrap_or_default();
        let (written, rest) = targets.split_at_mut(bytes.len().min(targets.len()));
        written.copy_from_slice(&bytes[..written.len()]);
        rest.fill(Byte::known(0));
    }
}
