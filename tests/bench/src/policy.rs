//! NetworkPolicies: the cost of a packet, of an ADD and of a change with few and with thousands of
//! pods, the end of forbidden connections, and the daemon's memory.
pub mod domains;
mod kube_router;
pub mod pair;
mod revocation;

use anyhow::Context;
use lab::Result;

use self::pair::{PODS_PER_POLICY, Pair};
use crate::changes::{RANKS, time};
use crate::progress;
use crate::row::{Findings, Row};
use crate::times::{MEDIAN, Times};

/// The numbers of pods in the cluster.
const SIZES: [usize; 3] = [10, 1_000, 10_000];
const ROUNDS: usize = 9;
const ADDS: usize = 100;
/// All packets pass the rules.
const SLOW: &str = "fast_path = false";

pub fn run() -> Result<Findings> {
    progress("policy: start of the clusters");
    let mut plain = Pair::new(None, SLOW)?;
    let pairs =
        SIZES.map(|pods| Pair::new(Some(pods), SLOW).with_context(|| format!("{pods} pods")));
    let pairs = pairs.into_iter().collect::<Result<Vec<_>>>()?;
    let largest = pairs.last().context("a cluster")?;
    let mut findings = Findings {
        rows: packets(&plain, &pairs)?,
        ..Findings::default()
    };
    findings.rows.extend(adds(&plain, largest)?);
    progress("policy: changes");
    let times = time(1, |_, number| largest.change(number as u8))?.remove(0);
    for (rank, name) in RANKS {
        let what = format!("a changed pod among 10000, watch event to nftables, {name}");
        let id = format!("policy.event.{name}");
        findings.rows.push(Row::time(id, what, &times, rank));
    }
    for (pair, pods) in pairs.iter().zip(SIZES) {
        let what = format!(
            "{pods} pods, {} policies: the daemon's memory",
            pods / PODS_PER_POLICY
        );
        let memory = pair.members[1].memory()?;
        let row = Row::new(format!("policy.memory.{pods}"), what, "MiB", memory);
        findings.rows.push(row.floor(plain.members[1].memory()?));
    }
    let rows = revocation::run(largest, "policy.revocation", "among 10000 pods")?;
    findings.rows.extend(rows);
    plain.stop()?;
    for (pair, pods) in pairs.into_iter().zip(SIZES) {
        let what = format!("{pods} pods: the kernel's memory for the rules");
        let id = format!("policy.kernel_memory.{pods}");
        let row = Row::new(id, what, "MiB", pair.delete_rules()?);
        // The rules for the smallest cluster need less than the machine's memory varies.
        if pods != SIZES[0] {
            findings.rows.push(row);
        }
    }
    let mut fast = Pair::new(Some(10_000), "fast_path = true")?;
    let what = "among 10000 pods with fast_path = true";
    let rows = revocation::run(&fast, "policy.revocation.fast_path", what)?;
    findings.rows.extend(rows);
    fast.stop()?;
    Ok(findings)
}

/// The floor is the same path without policies, but with conntrack, which masquerading needs.
fn packets(plain: &Pair, pairs: &[Pair]) -> Result<Vec<Row>> {
    let mut without = Times::default();
    let mut with = SIZES.map(|_| Times::default());
    let mut peer = SIZES.map(|_| Times::default());
    for round in 1..=ROUNDS {
        progress(&format!("policy: packets, round {round} of {ROUNDS}"));
        plain.path.udp(&mut without)?;
        for (pair, times) in pairs.iter().zip(&mut with) {
            pair.path.udp(times)?;
        }
        for (pods, times) in SIZES.into_iter().zip(&mut peer) {
            kube_router::load(plain, pods)?;
            plain.path.udp(times)?;
        }
        kube_router::unload(plain)?;
    }
    let rows = with.iter().zip(&peer).zip(SIZES);
    let rows = rows.map(|((times, peer), pods)| {
        let what = format!("UDP round trip between isolated pods, {pods} pods in the cluster");
        let id = format!("policy.udp.{pods}");
        Row::new(id, what, "µs", times.micros(MEDIAN))
            .peer("kube-router's rules", peer.micros(MEDIAN))
            .floor(without.micros(MEDIAN))
            .runs(ROUNDS)
    });
    Ok(rows.collect())
}

fn adds(plain: &Pair, largest: &Pair) -> Result<Vec<Row>> {
    progress("policy: ADD");
    let (mut with, mut without) = (Times::default(), Times::default());
    for number in 0..ADDS {
        plain.add(number, &mut without)?;
        largest.add(number, &mut with)?;
    }
    let rows = RANKS.map(|(rank, name)| {
        let what = format!("ADD with policies, 10000 pods in the cluster, {name}");
        let row = Row::time(format!("policy.add.{name}"), what, &with, rank);
        row.floor(without.micros(rank))
    });
    Ok(rows.into())
}
