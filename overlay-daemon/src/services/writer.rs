//! Keeps the kernel's table equal to the compiler's elements. The table is replaced only if its rules are wrong, because that would lose
//! the affinities.

use std::collections::HashMap;

use netlink::nft::{Handle, IpFamily, Transaction};
use node_host::tables::SERVICES_TABLE;
use services::{Changes, Compiler, Frontend};

use super::rules::Layout;
use super::sets::{self, Operation, Set};
use crate::nft::{KernelTable, ManagedTable};

pub(super) struct Writer {
    table: KernelTable,
    reader: Handle,
    bridge: String,
    /// That of the table, while it is intact.
    layout: Option<Layout>,
}

/// How much a write has compared.
pub(super) enum Written {
    /// Only the changes.
    Changes,
    /// The whole table, from which it has removed these frontends.
    Everything(Vec<Frontend>),
}

impl Writer {
    pub fn new(table: KernelTable, bridge: String) -> netlink::Result<Self> {
        Ok(Self {
            table,
            reader: Handle::new()?,
            bridge,
            layout: None,
        })
    }

    pub fn write(&mut self, compiler: &Compiler, changes: &Changes) -> netlink::Result<Written> {
        let layout = Layout::new(&self.bridge, compiler);
        let is_same = self.layout.replace(layout.clone()).as_ref() == Some(&layout);
        let is_patched = self.table.try_patch(|transaction| {
            let [deleted, added] = changes
                .elements()
                .map(|list| list.into_iter().filter_map(sets::encode));
            sets::change(transaction, Operation::Delete, deleted);
            sets::change(transaction, Operation::Add, added);
            if !is_same {
                layout.rewrite(transaction);
            }
        });
        if is_patched {
            return Ok(Written::Changes);
        }
        self.repair(compiler, &layout).map(Written::Everything)
    }

    fn repair(&mut self, compiler: &Compiler, layout: &Layout) -> netlink::Result<Vec<Frontend>> {
        let fill = |transaction: &mut Transaction| {
            sets::declare(transaction);
            layout.fill(transaction);
            sets::change(
                transaction,
                Operation::Add,
                compiler.elements().filter_map(sets::encode),
            );
        };
        if self.table.verify(fill)? {
            return Ok(Vec::new());
        }
        let mut removed = Vec::new();
        // Comparing the elements takes longer than writing them all.
        let is_repaired = self.has_affinities()?
            && self
                .write_differences(compiler, layout, &mut removed)
                .is_ok()
            && self.table.verify(fill)?;
        if !is_repaired {
            for family in IpFamily::ALL {
                let keys = self.table.keys(&Set::Frontends.name(family))?;
                removed.extend(
                    keys.iter()
                        .filter_map(sets::decode_frontend)
                        .filter(|frontend| compiler.route(frontend).is_none()),
                );
            }
            self.table.replace(fill)?;
        }
        Ok(removed)
    }

    fn has_affinities(&mut self) -> netlink::Result<bool> {
        for family in IpFamily::ALL {
            if !self.table.keys(&Set::Affinity.name(family))?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn write_differences(
        &mut self,
        compiler: &Compiler,
        layout: &Layout,
        removed: &mut Vec<Frontend>,
    ) -> netlink::Result<()> {
        let mut stale = HashMap::new();
        for family in IpFamily::ALL {
            for set in Set::COMPILED {
                let elements = self.reader.elements(SERVICES_TABLE, &set.name(family))?;
                stale.extend(
                    elements
                        .into_iter()
                        .map(|element| ((set, family, element.key.clone()), element)),
                );
            }
        }
        let mut missing = Vec::new();
        for ((set, family), element) in compiler.elements().filter_map(sets::encode) {
            let key = (set, family, element.key.clone());
            if stale.get(&key) == Some(&element) {
                stale.remove(&key);
            } else {
                missing.push(((set, family), element));
            }
        }
        let frontends = stale.keys().filter(|(set, ..)| *set == Set::Frontends);
        removed.extend(frontends.filter_map(|(.., key)| sets::decode_frontend(key)));
        self.table.patch(|transaction| {
            let stale = stale
                .into_iter()
                .map(|((set, family, _), element)| ((set, family), element));
            sets::change(transaction, Operation::Delete, stale);
            sets::change(transaction, Operation::Add, missing);
            layout.rewrite(transaction);
        })
    }
}
