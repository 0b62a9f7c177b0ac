use std::collections::VecDeque;

use netlink::conntrack::BE_LIBERAL;
use netlink::conntrack::TcpState::{
    Close, CloseWait, Established, FinWait, LastAck, Opening, TimeWait,
};

use super::*;

const TIMEOUTS: [&str; 7] = [
    "established",
    "max_retrans",
    "fin_wait",
    "close_wait",
    "last_ack",
    "time_wait",
    "close",
];

/// Each timeout has its position in [`TIMEOUTS`] as its value.
fn timeout(name: &str) -> Option<u32> {
    let position = TIMEOUTS.iter().position(|known| *known == name)?;
    Some(position.try_into().unwrap())
}

/// Answers each read with the next entry.
struct Script {
    entries: VecDeque<Tracked>,
    changes: Vec<TcpChange>,
}

impl Conntrack for Script {
    fn entry(&mut self, _: u8, _: &Tuple) -> netlink::Result<Option<Tracked>> {
        Ok(self.entries.pop_front())
    }

    fn change_tcp(&mut self, _: &Tuple, change: &TcpChange) -> netlink::Result<()> {
        self.changes.push(*change);
        Ok(())
    }

    fn tcp_timeout(&self, name: &str) -> Option<u32> {
        timeout(name)
    }
}

fn entry(state: TcpState, tcp_flags: u8) -> Tracked {
    let original = Tuple {
        source: [10, 32, 1, 2].into(),
        source_port: 1000,
        destination: [10, 32, 2, 2].into(),
        destination_port: 80,
    };
    Tracked {
        connection: Connection {
            protocol: 6,
            original,
            reply: original.reversed(),
        },
        has_reply: true,
        is_renumbered: false,
        has_destination_nat: false,
        is_counted: false,
        helper: None,
        tcp_state: Some(state),
        tcp_flags,
    }
}

/// The result of a correction whose reads find these entries, and the timeout of each change.
fn run(entries: &[Tracked], condition: TcpCondition) -> (Option<Tracked>, Vec<Option<u32>>) {
    let mut script = Script {
        entries: entries.iter().cloned().collect(),
        changes: Vec::new(),
    };
    let corrected = correct(&mut script, &entry(Established, 0).connection, condition).unwrap();
    let timeouts = script.changes.iter().map(|change| change.timeout);
    (corrected, timeouts.collect())
}

#[test]
fn most_final_observation_of_either_direction_decides() {
    for (tcp_flags, has_stray_reset, retransmissions, condition) in [
        (SYN | RST | FIN, true, 3, TcpCondition::Replaced),
        (RST | FIN, true, 3, TcpCondition::Reset),
        (FIN, true, 3, TcpCondition::Closing),
        (0, true, 3, TcpCondition::StrayReset),
        (0, false, 3, TcpCondition::Stalled),
        (0, false, 2, TcpCondition::Open),
    ] {
        let seen = Observation {
            tcp_flags,
            has_stray_reset,
            retransmissions,
            ..Observation::default()
        };
        assert_eq!(TcpCondition::of(&[seen, Observation::default()]), condition);
        assert_eq!(TcpCondition::of(&[Observation::default(), seen]), condition);
    }
}

#[test]
fn clearing_unacknowledged_flag_restores_the_state_timeout() {
    let flags = DATA_UNACKNOWLEDGED | MAXACK_SET;
    for (state, name) in [
        (Established, "established"),
        (FinWait, "fin_wait"),
        (CloseWait, "close_wait"),
        (LastAck, "last_ack"),
        (TimeWait, "time_wait"),
        (Close, "close"),
    ] {
        let expected = TcpChange {
            cleared_flags: flags,
            timeout: timeout(name),
            ..TcpChange::default()
        };
        let change = needed_change(state, flags | BE_LIBERAL, TcpCondition::Open, timeout);
        assert_eq!(change, Some(expected));
        assert_eq!(
            needed_change(state, BE_LIBERAL, TcpCondition::Open, timeout),
            None
        );
    }
    let change = needed_change(Established, MAXACK_SET, TcpCondition::Open, timeout).unwrap();
    assert_eq!((change.cleared_flags, change.timeout), (MAXACK_SET, None));
}

#[test]
fn condition_sets_state_and_timeout() {
    for (condition, state, new_state, name) in [
        (TcpCondition::Reset, Established, Some(Close), "close"),
        (
            TcpCondition::StrayReset,
            Close,
            Some(Established),
            "established",
        ),
        (TcpCondition::StrayReset, Established, None, "established"),
        (TcpCondition::Stalled, Established, None, "max_retrans"),
    ] {
        let change = needed_change(state, 0, condition, timeout).unwrap();
        assert_eq!((change.state, change.timeout), (new_state, timeout(name)));
    }
    assert_eq!(
        needed_change(FinWait, 0, TcpCondition::Reset, timeout),
        None
    );
}

#[test]
fn entry_of_a_new_connection_is_left_alone() {
    for (state, condition) in [
        (Opening, TcpCondition::Open),
        (Established, TcpCondition::Replaced),
    ] {
        let change = needed_change(state, DATA_UNACKNOWLEDGED, condition, timeout);
        assert_eq!(change, None);
    }
}

#[test]
fn timeout_is_set_again_only_if_a_packet_has_advanced_the_state() {
    let first = entry(Established, DATA_UNACKNOWLEDGED);
    for flags in [0, DATA_UNACKNOWLEDGED] {
        let reads = [first.clone(), entry(FinWait, flags), entry(FinWait, 0)];
        let expected = vec![timeout("established"), timeout("fin_wait")];
        assert_eq!(
            run(&reads, TcpCondition::Open),
            (Some(entry(FinWait, 0)), expected)
        );
    }
    for (condition, state, name) in [
        (TcpCondition::Open, Established, "established"),
        (TcpCondition::Open, Opening, "established"),
        (TcpCondition::Reset, Close, "close"),
    ] {
        let reads = [first.clone(), entry(state, 0)];
        let expected = (Some(entry(state, 0)), vec![timeout(name)]);
        assert_eq!(run(&reads, condition), expected);
    }
}

#[test]
fn reversed_entry_matches_but_entry_with_different_nat_does_not() {
    let mut reversed = entry(Established, 0);
    let connection = &mut reversed.connection;
    std::mem::swap(&mut connection.original, &mut connection.reply);
    assert!(run(&[reversed], TcpCondition::Open).0.is_some());

    let mut translated = entry(Established, DATA_UNACKNOWLEDGED);
    translated.connection.reply.source_port = 8080;
    assert_eq!(run(&[translated], TcpCondition::Open), (None, Vec::new()));
}
