//! Keeps the kernel's table in sync with the compiler's elements.
//!
//! An intact table is patched with the changes. Otherwise, the table is compared with what it
//! should contain, and left alone if it matches. Replacing it would lose the affinities, so if it
//! has any, we first try to patch the differences.

use std::collections::HashMap;

use netlink::nft::{IpFamily, Transaction};
use services::{Changes, Compiler, Frontend};
use tracing::debug;

use super::kernel::ServiceKernel;
use super::rules::Layout;
use super::sets::{self, Encoded, Set};
use crate::nft::{ManagedTable, Operation};

pub(super) struct ServiceWriter<T> {
    table: T,
    bridge: String,
    /// The layout of the last write, which the table has while it is intact.
    layout: Option<Layout>,
}

/// How much of the table a write covered.
#[derive(Debug, PartialEq)]
pub(super) enum WriteScope {
    /// Only the changes.
    Changes,
    /// The whole table. The write removed these frontends from it.
    Everything(Vec<Frontend>),
}

/// How the elements in the kernel differ from the compiler's.
struct Differences {
    /// The elements that only the kernel has, or has with another value.
    surplus: Vec<Encoded>,
    missing: Vec<Encoded>,
}

impl<T: ManagedTable> ServiceWriter<T> {
    pub fn new(table: T, bridge: String) -> Self {
        Self {
            table,
            bridge,
            layout: None,
        }
    }

    /// Updates the table to match the compiler's results. `changes` is what changed since the
    /// previous call.
    pub fn write(
        &mut self,
        kernel: &mut impl ServiceKernel,
        compiler: &Compiler,
        changes: &Changes,
    ) -> netlink::Result<WriteScope> {
        let layout = Layout::new(&self.bridge, compiler);
        let has_new_layout = self.layout.as_ref() != Some(&layout);
        self.layout = Some(layout.clone());
        let is_patched = self.table.try_patch(|transaction| {
            let [deleted, added] = changes.elements();
            sets::change(transaction, Operation::Delete, sets::encode_all(deleted));
            sets::change(transaction, Operation::Add, sets::encode_all(added));
            if has_new_layout {
                layout.rewrite(transaction);
            }
        });
        if is_patched {
            return Ok(WriteScope::Changes);
        }
        let removed = self.repair(kernel, compiler, &layout)?;
        Ok(WriteScope::Everything(removed))
    }

    /// Repairs a table whose content is unknown. Returns the frontends that were removed from it.
    fn repair(
        &mut self,
        kernel: &mut impl ServiceKernel,
        compiler: &Compiler,
        layout: &Layout,
    ) -> netlink::Result<Vec<Frontend>> {
        let fill = |transaction: &mut Transaction| {
            sets::declare(transaction);
            layout.fill(transaction);
            let elements = sets::encode_all(compiler.elements());
            sets::change(transaction, Operation::Add, elements);
        };
        let is_equal = self.table.verify(fill)?;
        if is_equal {
            return Ok(Vec::new());
        }
        let mut removed = Vec::new();
        // Comparing the elements takes longer than writing them all, so it is done only to keep
        // affinities.
        if self.has_affinities()? {
            match self.patch_differences(kernel, compiler, layout) {
                Ok(frontends) => {
                    removed = frontends;
                    // The patch only fixes elements and some chains, so any other damage still
                    // requires replacing the table.
                    let is_repaired = self.table.verify(fill)?;
                    if is_repaired {
                        return Ok(removed);
                    }
                }
                Err(error) => {
                    debug!(%error, "cannot patch the table of the Services, so its affinities are lost")
                }
            }
        }
        removed.extend(self.former_frontends(compiler)?);
        self.table.replace(fill)?;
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

    /// The frontends that are in the table but not in the compiler.
    fn former_frontends(&mut self, compiler: &Compiler) -> netlink::Result<Vec<Frontend>> {
        let mut former = Vec::new();
        for family in IpFamily::ALL {
            let keys = self.table.keys(&Set::Frontends.name(family))?;
            let frontends = keys.iter().filter_map(sets::decode_frontend);
            former.extend(frontends.filter(|frontend| compiler.route(frontend).is_none()));
        }
        Ok(former)
    }

    /// Writes the elements that differ, and the rules that depend on the layout. Returns the
    /// removed frontends.
    fn patch_differences(
        &mut self,
        kernel: &mut impl ServiceKernel,
        compiler: &Compiler,
        layout: &Layout,
    ) -> netlink::Result<Vec<Frontend>> {
        let Differences { surplus, missing } = find_differences(kernel, compiler)?;
        let removed = surplus
            .iter()
            .filter(|((set, _), _)| *set == Set::Frontends)
            .filter_map(|(_, element)| sets::decode_frontend(&element.key))
            .collect();
        self.table.patch(|transaction| {
            sets::change(transaction, Operation::Delete, surplus);
            sets::change(transaction, Operation::Add, missing);
            layout.rewrite(transaction);
        })?;
        Ok(removed)
    }
}

/// Reads all compiled sets from the kernel, and compares them with the compiler's elements.
fn find_differences(
    kernel: &mut impl ServiceKernel,
    compiler: &Compiler,
) -> netlink::Result<Differences> {
    // The kernel's elements that no element of the compiler has matched yet, by set and key.
    let mut unmatched = HashMap::new();
    for family in IpFamily::ALL {
        for set in Set::COMPILED {
            for element in kernel.elements(&set.name(family))? {
                unmatched.insert(((set, family), element.key.clone()), element);
            }
        }
    }
    let mut missing = Vec::new();
    for (set, element) in sets::encode_all(compiler.elements()) {
        let key = (set, element.key.clone());
        if unmatched.get(&key) == Some(&element) {
            unmatched.remove(&key);
        } else {
            missing.push((set, element));
        }
    }
    let surplus = unmatched
        .into_iter()
        .map(|((set, _), element)| (set, element))
        .collect();
    Ok(Differences { surplus, missing })
}

#[cfg(test)]
mod tests;
