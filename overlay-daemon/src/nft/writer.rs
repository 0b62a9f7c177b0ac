//! Writes a table that consists of rules, which rarely change, and of sets of addresses.
//!
//! If only addresses differ, the table is patched rather than replaced, so that its counters and
//! dynamic sets survive. That also holds for a table that a previous daemon has left.

use std::array;
use std::collections::BTreeSet;
use std::net::IpAddr;

use netlink::nft::Transaction;

use super::{AddressSet, ManagedTable};

/// The addresses in each set of a [`SetWriter`].
pub type Addresses<const N: usize> = [BTreeSet<IpAddr>; N];

/// The writer of a table with `N` address sets. Equal values of `R` stand for equal rules.
#[derive(Debug)]
pub struct SetWriter<T, R, const N: usize> {
    pub table: T,
    sets: [AddressSet; N],
    /// The content after the last successful write.
    written: Option<(R, Addresses<N>)>,
}

impl<T: ManagedTable, R: Clone + PartialEq, const N: usize> SetWriter<T, R, N> {
    pub fn new(table: T, sets: [AddressSet; N]) -> Self {
        Self {
            table,
            sets,
            written: None,
        }
    }

    /// Brings the table up to date, and returns whether that changed it. `define` adds the empty
    /// sets, the chains and the rules. The kernel is only read if [`Self::current`] is `None`.
    pub fn write(
        &mut self,
        rules: &R,
        wanted: Addresses<N>,
        define: impl Fn(&mut Transaction),
    ) -> netlink::Result<bool> {
        let sets = self.sets;
        let fill = |transaction: &mut Transaction, addresses: &Addresses<N>| {
            define(transaction);
            for (set, addresses) in sets.iter().zip(addresses) {
                set.update(transaction, &BTreeSet::new(), addresses);
            }
        };
        if self.current(rules).is_none() {
            let found = self.read()?;
            if self.table.verify(|transaction| fill(transaction, &found))? {
                self.written = Some((rules.clone(), found));
            }
        }
        if let Some(written) = self.current(rules) {
            let differences = array::from_fn(|index| &written[index] ^ &wanted[index]);
            if let Some(has_changed) = self.try_toggle(&differences) {
                return Ok(has_changed);
            }
        }
        self.table
            .replace(|transaction| fill(transaction, &wanted))?;
        self.written = Some((rules.clone(), wanted));
        Ok(true)
    }

    /// Deletes each of the `differences` from its set if it is there, and adds it otherwise. The
    /// cost does not depend on the size of the sets. Returns whether there were any, or `None` if
    /// the caller has to use [`Self::write`].
    pub fn try_toggle(&mut self, differences: &Addresses<N>) -> Option<bool> {
        let (_, written) = self.written.as_mut()?;
        let is_patched = self.table.try_patch(|transaction| {
            for ((set, written), changed) in self.sets.iter().zip(&*written).zip(differences) {
                set.update(transaction, &(changed & written), &(changed - written));
            }
        });
        if !is_patched {
            return None;
        }
        for (written, changed) in written.iter_mut().zip(differences) {
            for address in changed {
                if !written.remove(address) {
                    written.insert(*address);
                }
            }
        }
        Some(differences.iter().any(|changed| !changed.is_empty()))
    }

    /// The addresses in the table, if it is known to be intact and to have these rules.
    pub fn current(&self, rules: &R) -> Option<&Addresses<N>> {
        let (written_rules, addresses) = self.written.as_ref()?;
        (written_rules == rules && self.table.is_intact()).then_some(addresses)
    }

    /// The addresses of the last write. Before the first, those that a previous daemon has left.
    pub fn last_written(&mut self) -> netlink::Result<Addresses<N>> {
        match &self.written {
            Some((_, addresses)) => Ok(addresses.clone()),
            None => self.read(),
        }
    }

    /// Whether the table was written, and is no longer intact.
    pub fn has_drifted(&self) -> bool {
        self.written.is_some() && !self.table.is_intact()
    }

    /// Deletes the table. Returns whether it existed.
    pub fn delete(&mut self) -> netlink::Result<bool> {
        self.written = None;
        self.table.delete()
    }

    fn read(&mut self) -> netlink::Result<Addresses<N>> {
        let mut found = array::from_fn(|_| BTreeSet::new());
        for (set, addresses) in self.sets.iter().zip(&mut found) {
            *addresses = set.read_from(&mut self.table)?;
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use netlink::nft::{Family, Table};

    use super::super::fake::{FakeTable, Write};
    use super::*;

    const HOSTS: AddressSet = AddressSet("hosts4", "hosts6");
    type Writer = SetWriter<FakeTable, &'static str, 1>;

    fn new_writer() -> Writer {
        SetWriter::new(FakeTable::new(Table::new(Family::Inet, "test")), [HOSTS])
    }

    /// Writes a table with this chain and these addresses, and checks the result.
    fn write(writer: &mut Writer, chain: &'static str, addresses: &[&str]) -> Vec<Write> {
        let wanted = [addresses.iter().map(|ip| ip.parse().unwrap()).collect()];
        let define = |transaction: &mut Transaction| {
            HOSTS.define(transaction);
            transaction.add_regular_chain(chain);
        };
        let has_changed = writer.write(&chain, wanted.clone(), define).unwrap();
        assert_eq!(writer.read().unwrap(), wanted);
        assert_eq!(writer.current(&chain), Some(&wanted));
        let writes = writer.table.writes();
        assert_eq!(has_changed, !writes.is_empty());
        writes
    }

    #[test]
    fn only_other_rules_drift_or_a_failed_patch_replace_the_table() {
        let writer = &mut new_writer();
        assert_eq!(write(writer, "a", &["10.0.0.1", "::1"]), [Write::Replace]);
        assert_eq!(write(writer, "a", &["10.0.0.1", "::1"]), []);
        assert_eq!(write(writer, "a", &["10.0.0.1", "::2"]), [Write::Patch]);
        assert_eq!(write(writer, "b", &["::2"]), [Write::Replace]);
        writer.table.drift();
        assert!(writer.has_drifted());
        assert_eq!(write(writer, "b", &["::2"]), [Write::Replace]);
        writer.table.fail_writes(1);
        assert_eq!(write(writer, "b", &["::3"]), [Write::Replace]);
    }

    #[test]
    fn restart_writes_only_differences() {
        let mut first = new_writer();
        write(&mut first, "a", &["::1"]);
        let restarted = || SetWriter::new(first.table.clone(), [HOSTS]);
        assert_eq!(write(&mut restarted(), "a", &["::1"]), []);
        assert_eq!(write(&mut restarted(), "a", &["::2"]), [Write::Patch]);
        assert_eq!(write(&mut restarted(), "b", &["::2"]), [Write::Replace]);
    }
}
