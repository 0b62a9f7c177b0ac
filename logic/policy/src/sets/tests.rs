//! Tests of the names of sets.

use super::*;
use crate::definition::PodSelector;
use crate::selector::Selector;

/// Labels are chosen by users, who can construct two selectors with the same hash.
#[test]
fn selectors_with_the_same_hash_have_different_sets() {
    let definition = |namespace: &str| {
        Arc::new(Definition::Pods(PodSelector {
            namespaces: NamespaceSelector::Named(namespace.into()),
            pods: Selector::default(),
        }))
    };
    let (first, second) = (definition("a"), definition("b"));
    let (mut sets, cluster, mut output) = <(Sets, Cluster, Output)>::default();
    let first_names = sets.acquire(&first, &cluster, &mut output);
    // Pretends that the hash of the first one is that of the second.
    let set = sets.sets.remove(&first.stable_hash()).unwrap();
    sets.sets.insert(second.stable_hash(), set);
    sets.numbers.insert(first.clone(), second.stable_hash());

    let second_names = sets.acquire(&second, &cluster, &mut output);
    assert_ne!(first_names, second_names);
    assert_eq!(output.rules().sets.len(), 4);
    assert_eq!(sets.acquire(&first, &cluster, &mut output), first_names);
    assert_eq!(sets.acquire(&second, &cluster, &mut output), second_names);
}
