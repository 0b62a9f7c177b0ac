//! The truth table.

use super::ConditionRule::{Health, Keep, LiftTaint, Recovery, Taint, Withdraw};
use super::Sign::{Absent, Pending, Present, Unreadable};
use super::*;

/// The signs that a row has, by the names of their fields.
#[derive(Clone, Copy, PartialEq)]
enum Has {
    Plugin,
    Boot,
    RoutedAddresses,
    Migration,
    ForeignCondition,
    Crio,
}
use Has::{Boot, Crio, ForeignCondition, Migration, Plugin, RoutedAddresses};

#[derive(Debug, PartialEq)]
enum Overlay {
    Builds,
    Yields,
}
use Overlay::{Builds, Yields};

/// The situation; Heddle elsewhere, a DaemonSet, routes; further signs; the result.
type Row = (
    &'static str,
    [Sign; 3],
    &'static [Has],
    Overlay,
    ConditionRule,
);

#[rustfmt::skip]
const TABLE: &[Row] = &[
    ("containerd's example",              [Present, Absent, Absent],     &[],                         Builds, Taint),
    ("leftovers of kubeadm reset",        [Present, Absent, Absent],     &[Plugin],                   Builds, Taint),
    ("a removed network's condition",     [Present, Absent, Absent],     &[Plugin, ForeignCondition], Builds, Withdraw),
    ("a cloud provider's routes",         [Present, Absent, Absent],     &[ForeignCondition],         Builds, Withdraw),
    ("CRI-O's example",                   [Present, Absent, Absent],     &[Crio],                     Builds, Withdraw),
    ("a trial beside flannel",            [Absent, Pending, Pending],    &[Plugin, ForeignCondition], Yields, Withdraw),
    ("a trial beside Antrea",             [Absent, Pending, Pending],    &[Plugin],                   Yields, Withdraw),
    ("minikube, or a file on all nodes",  [Absent, Pending, Pending],    &[],                         Builds, Withdraw),
    ("a new node before flannel starts",  [Present, Present, Absent],    &[Plugin],                   Yields, Withdraw),
    ("the way back",                      [Present, Present, Present],   &[Plugin],                   Yields, Withdraw),
    ("a hand-made network with routes",   [Present, Absent, Present],    &[],                         Builds, Withdraw),
    ("flanneld as a service of the host", [Present, Absent, Present],    &[Plugin],                   Yields, Withdraw),
    ("the same, before flanneld starts",  [Present, Absent, Absent],     &[Plugin, Boot],             Yields, Keep),
    ("containerd's example at boot",      [Present, Absent, Absent],     &[Boot],                     Builds, Taint),
    ("a hand-made network with a router", [Present, Absent, Absent],     &[RoutedAddresses],          Builds, Withdraw),
    ("a migration",                       [Present, Absent, Absent],     &[Plugin, Migration],        Builds, Withdraw),
    ("a migration, Nodes not listed",     [Pending, Pending, Pending],   &[Plugin, Migration],        Builds, Withdraw),
    ("no permission for DaemonSets",      [Present, Unreadable, Absent], &[Plugin],                   Yields, Withdraw),
    ("routes cannot be read",             [Present, Absent, Unreadable], &[Plugin],                   Yields, Withdraw),
    ("Nodes not listed",                  [Pending, Pending, Pending],   &[Plugin],                   Yields, Keep),
    ("DaemonSets not listed",             [Present, Pending, Absent],    &[Plugin],                   Yields, Keep),
    ("routes not read",                   [Present, Absent, Pending],    &[],                         Builds, Keep),
    ("routes, DaemonSets not listed",     [Present, Pending, Present],   &[Plugin],                   Yields, Withdraw),
];

fn signs(network: PodNetwork, found: [Sign; 3], has: &[Has]) -> Signs {
    let [heddle_elsewhere, daemon_set, routes] = found;
    Signs {
        network,
        has_plugin: has.contains(&Plugin),
        is_booting: has.contains(&Boot),
        has_routed_addresses: has.contains(&RoutedAddresses),
        is_migrating: has.contains(&Migration),
        heddle_elsewhere,
        survey: Survey { daemon_set, routes },
        has_foreign_condition: has.contains(&ForeignCondition),
        has_crio: has.contains(&Crio),
    }
}

#[test]
fn evidence_decides_the_role_if_another_conflist_sorts_first() {
    let network = PodNetwork::Other {
        file: "10-flannel.conflist".into(),
        plugin: "flannel".into(),
    };
    for (situation, found, has, overlay, condition) in TABLE {
        let expected = Role {
            yields_to: (*overlay == Yields).then(|| "flannel".to_owned()),
            condition: *condition,
        };
        let role = Role::decide(&signs(network.clone(), *found, has));
        assert_eq!(role, expected, "{situation}");
    }
}

#[test]
fn evidence_is_ignored_unless_another_conflist_sorts_first() {
    for (network, condition) in [
        (PodNetwork::Heddle, Health),
        (PodNetwork::HeddleByName, Health),
        (PodNetwork::Uncertain, Recovery),
        (PodNetwork::Delegated, LiftTaint),
    ] {
        for (situation, found, has, ..) in TABLE {
            let signs = signs(network.clone(), *found, has);
            let expected = Role {
                yields_to: None,
                condition,
            };
            assert_eq!(Role::decide(&signs), expected, "{situation}");
            assert_eq!(signs.suspect(), None, "{situation}");
        }
    }
}
