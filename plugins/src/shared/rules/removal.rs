//! Removes elements, then any chains that nothing jumps to, and the table once it is empty.
//!
//! Only transactions that delete chains require an unchanged generation, because a concurrent ADD
//! might start using one of those chains.

use std::collections::HashMap;

use cni::Result;
use netlink::nft::{Handle, Transaction, Value};

use super::{MapElement, VerdictMaps};
use crate::shared::error::{ignore_concurrent_change, ignore_missing, kernel};
use crate::shared::shared_table::TablePart;

/// For each chain, how many of the removed elements jumped to it.
type RemovedJumps = HashMap<String, u32>;

impl VerdictMaps {
    /// Removes the elements that `find` returns, and any chains that this leaves unused. Both
    /// happen in one transaction, so a call that gets killed leaves no unused chain behind.
    pub(super) fn remove_elements(
        &self,
        nft: &mut Handle,
        find: impl Fn(&mut Handle) -> netlink::Result<Vec<MapElement>>,
    ) -> Result<()> {
        let removed = nft.commit_with_retry(self.table, |nft, transaction| {
            let generation = nft.generation()?;
            let elements = find(nft)?;
            for (map, element) in &elements {
                transaction.delete_elements(map, &[element.key.clone().into()]);
            }
            let removed = jumps(&elements);
            if self.has_unused_chain(nft, &removed)? {
                transaction.require_generation(generation);
                self.delete_unused_chains(nft, &removed, transaction)?;
            }
            Ok(removed)
        });
        let removed = match removed {
            // Every attempt failed because other programs keep changing the ruleset. The elements
            // still have to go.
            Err(error) if error.is_concurrent_change() => {
                let elements = find(nft).map_err(kernel)?;
                self.remove_one_by_one(nft, &elements)?
            }
            outcome => outcome.map_err(kernel)?,
        };
        // Two concurrent calls can each see the other's elements, so that neither removes the
        // chain. Check the chains again, this time with no elements to subtract.
        let remaining = removed.into_keys().map(|chain| (chain, 0)).collect();
        let has_unused = self.has_unused_chain(nft, &remaining).map_err(kernel)?;
        if has_unused {
            self.remove_unused_chains(nft)?;
        }
        Ok(())
    }

    /// Removes each element in a transaction that does not depend on the rest of the ruleset.
    fn remove_one_by_one(&self, nft: &mut Handle, elements: &[MapElement]) -> Result<RemovedJumps> {
        for (map, element) in elements {
            let mut transaction = Transaction::new(self.table);
            transaction.delete_elements(map, &[element.key.clone().into()]);
            ignore_missing(nft.commit(&transaction))?;
        }
        Ok(jumps(elements))
    }

    /// Removes all chains that nothing jumps to. If that leaves none, removes the base chain and
    /// maps too.
    pub(super) fn remove_unused_chains(&self, nft: &mut Handle) -> Result<()> {
        let removed = nft.commit_with_retry(self.table, |nft, transaction| {
            transaction.require_generation(nft.generation()?);
            self.delete_unused_chains(nft, &HashMap::new(), transaction)
        });
        ignore_concurrent_change(removed)
    }

    /// Whether any chain in `removed` is unused once the removed elements are discounted.
    fn has_unused_chain(&self, nft: &mut Handle, removed: &RemovedJumps) -> netlink::Result<bool> {
        // A chain's use count is its number of rules plus the number of jumps to it.
        for (name, removed) in removed {
            if let Some(chain) = nft.chain(self.table, name)?
                && chain.uses <= self.rule_count(nft, name)? + removed
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Number of rules in a chain to which elements jump.
    fn rule_count(&self, nft: &mut Handle, chain: &str) -> netlink::Result<u32> {
        match self.rules_per_chain {
            Some(count) => Ok(count),
            None => {
                let rules = nft.rule_handles(self.table, chain)?;
                Ok(u32::try_from(rules.len()).unwrap_or(u32::MAX))
            }
        }
    }

    /// Queues the deletion of every chain that is unused once the removed elements are discounted.
    /// If no chain remains in use, the base chain and the maps are deleted too.
    fn delete_unused_chains(
        &self,
        nft: &mut Handle,
        removed: &RemovedJumps,
        transaction: &mut Transaction,
    ) -> netlink::Result<()> {
        let chains = nft.chains(self.table)?;
        let maps = self.maps.iter().map(|map| map.name);
        let sets = self.sets.iter().map(|set| set.name);
        let part = TablePart {
            chains: &[self.base_chain],
            prefix: self.chain_prefix,
            sets: &maps.chain(sets).collect::<Vec<_>>(),
        };
        let mut unused = Vec::new();
        let mut has_used_chain = false;
        for chain in chains.iter().filter(|chain| !chain.base && part.has(chain)) {
            let removed = removed.get(&chain.name).unwrap_or(&0);
            // A chain's use count is its number of rules plus the number of jumps to it.
            if chain.uses <= self.rule_count(nft, &chain.name)? + removed {
                unused.push(&chain.name);
            } else {
                has_used_chain = true;
            }
        }
        if has_used_chain {
            for name in unused {
                transaction.delete_chain(name);
            }
        } else {
            part.delete(transaction, &chains);
        }
        Ok(())
    }
}

fn jumps(elements: &[MapElement]) -> RemovedJumps {
    let mut jumps = HashMap::new();
    for (_, element) in elements {
        if let Some(Value::Jump(chain)) = &element.value {
            *jumps.entry(chain.clone()).or_default() += 1;
        }
    }
    jumps
}
