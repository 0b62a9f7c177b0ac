//! The gate's tables. `bridge heddle_gate` removes the tag from the frames that enter the bridge.
//!
//! A flush empties all maps at once, but leaves each chain running until its hook is removed, so the
//! rules depend on a map. A packet can lose its tag just before that moment, and meet the other
//! tables' empty maps just after it. So *late* chains ask the map again behind those tables: one in
//! the same table for bridged frames, and two in `inet heddle_gate` for the others.
//!
//! The rules have no effect in a saved ruleset, because its other tables are stale.

use netlink::nft::{Element, Expr, Family, Handle, Hook, Key, Op, Table, Transaction, Type, Value};

use crate::nft::{KernelTable, ManagedTable, lacks_feature, replacement};

pub const TABLE: Table = Table::new(Family::Bridge, "heddle_gate");
pub const LATE_TABLE: Table = Table::new(Family::Inet, TABLE.name);

/// The tag's value in the packet mark, as in `bpf/gate.h`.
const TAG: u32 = 0x6865_0000;
const TAG_MASK: u32 = 0xffff_0000;
const OPEN: &str = "open";
const UNTAG: &str = "untag";
const PASS: &str = "pass";
const RECHECK: &str = "recheck";
/// The priority shifts that place a chain before or behind all others.
const EARLY: i32 = -10_000;
const LATE: i32 = 10_000;

pub fn fill(transaction: &mut Transaction) {
    // The frame may belong to another bridge, so only the filters may drop it.
    add_recheck(transaction, Expr::replace_mark_bits(TAG_MASK, TAG));
    transaction.add_chain_with_rules(
        "bridged",
        Some(Hook::FORWARD.shifted(LATE)),
        vec![Expr::goto(RECHECK)],
    );

    transaction.add_chain_with_rules(UNTAG, None, vec![Expr::replace_mark_bits(TAG_MASK, 0)]);
    transaction.add_elements(OPEN, &[jump(TAG, UNTAG)]);
    let rule = Expr::rest_is_not_saved().then(Expr::mark_bits_vmap(TAG_MASK, OPEN));
    for (name, hook) in [
        ("from-ports", Hook::BRIDGE_PREROUTING),
        ("from-host", Hook::OUTPUT),
        // br_netfilter can send a translated frame out of the bridge device, which tags it again,
        // and then continue here.
        ("translated", Hook::FORWARD),
    ] {
        transaction.add_chain_with_rules(name, Some(hook.shifted(EARLY)), vec![rule.clone()]);
    }
}

pub fn fill_late(transaction: &mut Transaction, bridge: &str) {
    add_recheck(transaction, Expr::drop_packet());
    let rule = Expr::input_interface(bridge, Op::Equal).then(Expr::goto(RECHECK));
    for (name, hook) in [("forward", Hook::FORWARD), ("input", Hook::LATE_INPUT)] {
        transaction.add_chain_with_rules(name, Some(hook.shifted(LATE)), vec![rule.clone()]);
    }
}

/// Adds the map, and a chain that accepts every packet unless the map has been emptied.
fn add_recheck(transaction: &mut Transaction, otherwise: Expr) {
    transaction.add_chain_with_rules(PASS, None, vec![Expr::accept()]);
    transaction.add_verdict_map(OPEN, Type::Number);
    transaction.add_elements(OPEN, &[jump(0, PASS)]);
    let rules = [Expr::mark_bits_vmap(0, OPEN), otherwise];
    let rules = rules.map(|rule| Expr::rest_is_not_saved().then(rule));
    transaction.add_chain_with_rules(RECHECK, None, rules.into());
}

fn jump(mark: u32, chain: &str) -> Element {
    Element {
        value: Some(Value::Jump(chain.to_owned())),
        ..Key::number(mark).into()
    }
}

/// Deletes either table without dropping packets, and returns whether it existed. A deletion empties
/// the map as a flush does, so the late chains stop asking it first.
pub fn delete(table: &mut KernelTable) -> netlink::Result<bool> {
    match table.patch(|transaction| transaction.flush_chain(RECHECK)) {
        Err(error) if !lacks_feature(&error) => Err(error),
        _ => table.delete(),
    }
}

/// Whether the kernel has the table exactly as [`fill`] writes it.
pub fn is_open() -> netlink::Result<bool> {
    Ok(Handle::new()?.fingerprint(TABLE)? == replacement(TABLE, fill).fingerprint())
}
