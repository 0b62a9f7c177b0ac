//! The rules after random changes, compared with the oracle.

use proptest::collection::vec;
use proptest::prelude::*;

use super::properties::{PORTS, addresses, change};
use super::world::{NODES, World};
use crate::Compiler;

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn rules_equal_the_oracle_a_new_compiler_and_the_applied_changes(
        changes in vec((change(), any::<bool>()), 1..60),
        max_sets in prop_oneof![Just(None), (0..8usize).prop_map(Some)],
    ) {
        let mut world = World::default();
        if let Some(max_sets) = max_sets {
            world.nodes = [(); NODES].map(|()| Compiler::with_max_sets(max_sets));
        }
        for (change, is_applied) in changes {
            world.change(change);
            if is_applied {
                world.update();
            }
        }
        world.update();
        let new = World::restarted(&world.objects);
        for (node, compiler) in world.nodes.iter_mut().enumerate() {
            prop_assert_eq!(compiler.rules(), world.mirrors[node].rules());
            // Which selectors share a set depends on the order of the changes.
            if max_sets.is_none() {
                prop_assert_eq!(compiler.rules(), new.nodes[node].rules());
            }
            prop_assert!(compiler.take_changes().is_empty());
        }

        let addresses = addresses();
        for source in &addresses {
            for destination in addresses.iter().filter(|other| other.is_ipv4() == source.is_ipv4()) {
                for port in PORTS {
                    let (protocol, number) = port.unzip();
                    prop_assert_eq!(
                        world.allows(*source, *destination, protocol, number),
                        world.objects.allow(*source, *destination, port),
                        "{} to {}, {:?}", source, destination, port
                    );
                }
            }
        }
    }
}
