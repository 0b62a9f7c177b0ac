//! Upper bounds for size, instructions, system calls and started programs of `heddle-cni`, and the
//! ELF headers of both programs. These tests count and do not measure time, so they do not depend
//! on the machine.
mod concurrent;

use std::env;
use std::fs;
use std::path::Path;

use anyhow::{Context, ensure};
use lab::inspect::wait_for_final_addresses;
use lab::whole_chain::{NEEDS, WholeChain};
use lab::{Call, Case, Need, Node, Plugins, Reply, Result, Trace, conf, find};
use object::elf;
use object::read::elf::{ElfFile64, FileHeader, ProgramHeader};
use object::{Endianness, Object, ObjectSection};
use serde_json::json;

/// What each plugin of a chain needs for one pod: processes, netlink messages, and system calls
/// ([`Trace::work`]).
const COUNTS: [(&str, &str, [usize; 3]); 10] = [
    ("ADD", "bridge", [0, 34, 179]),
    ("ADD", "portmap", [0, 19, 92]),
    ("ADD", "firewall", [0, 40, 66]),
    ("ADD", "bandwidth", [0, 14, 36]),
    ("ADD", "tuning", [0, 10, 83]),
    ("DEL", "tuning", [0, 6, 51]),
    ("DEL", "bandwidth", [1, 7, 41]),
    ("DEL", "firewall", [0, 44, 62]),
    ("DEL", "portmap", [0, 32, 56]),
    ("DEL", "bridge", [1, 26, 90]),
];

/// Thousands of instructions for the same calls of the shipped program on x86_64.
#[cfg(target_arch = "x86_64")]
const INSTRUCTIONS: [usize; 10] = [828, 532, 872, 326, 388, 233, 220, 854, 438, 504];

pub fn cases() -> Vec<Case> {
    let shipped = Need::Shipped("heddle-cni");
    let traced = [Need::HeddleCni, Need::Program("strace")];
    vec![
        Case::new("heddle_cni_is_small", size).needs([shipped]),
        Case::new("programs_are_static_and_hardened", hardened)
            .needs([shipped, Need::Shipped("heddle")]),
        Case::new("version_needs_few_system_calls", version)
            .needs([shipped, Need::Program("strace")]),
        Case::new("calls_need_few_processes_messages_and_system_calls", counts)
            .needs([&NEEDS[..], &traced].concat()),
        #[cfg(target_arch = "x86_64")]
        Case::new("calls_need_few_instructions", instructions)
            .needs([&NEEDS[..], &[shipped, Need::Program("valgrind")]].concat()),
        Case::new("add_does_not_depend_on_the_number_of_leases", leases).needs(traced),
        Case::new(
            "concurrent_adds_share_one_conntrack_scan",
            concurrent::concurrent_adds_share_one_conntrack_scan,
        )
        .needs([&traced[..], &[Need::Program("conntrack")]].concat()),
        Case::new(
            "add_polls_briefly_and_then_blocks_on_a_lock",
            concurrent::add_polls_briefly_and_then_blocks_on_a_lock,
        )
        .needs(traced),
        Case::new(
            "add_polls_for_a_lock_if_no_thread_can_start",
            concurrent::add_polls_for_a_lock_if_no_thread_can_start,
        )
        .needs(traced),
        Case::new(
            "first_add_repairs_only_tables_of_an_earlier_boot",
            concurrent::first_add_repairs_only_tables_of_an_earlier_boot,
        )
        .needs(traced),
    ]
}

fn size() -> Result {
    let size = fs::metadata(find::shipped("heddle-cni")?)?.len();
    ensure!(size < 2_900_000, "{size} bytes");
    Ok(())
}

/// What checksec reports, for both programs. musl does not apply RELRO to static programs, glibc
/// does.
fn hardened() -> Result {
    let pie = env::var_os("PIE").is_some_and(|pie| !pie.is_empty());
    for (program, kind) in [
        (find::shipped("heddle")?, elf::ET_DYN),
        (
            find::shipped("heddle-cni")?,
            if pie { elf::ET_DYN } else { elf::ET_EXEC },
        ),
    ] {
        check_elf(&fs::read(&program)?, kind).with_context(|| program.display().to_string())?;
    }
    Ok(())
}

fn check_elf(data: &[u8], kind: elf::FileType) -> Result {
    let file = ElfFile64::<Endianness>::parse(data)?;
    let endian = file.endian();
    let found = file.elf_header().e_type(endian);
    ensure!(found == kind, "ELF type {found:?} instead of {kind:?}");

    let segments = file.elf_program_headers();
    let of_type = |kind| {
        segments
            .iter()
            .any(|segment| segment.p_type(endian) == kind)
    };
    ensure!(!of_type(elf::PT_INTERP), "needs a dynamic linker");
    ensure!(of_type(elf::PT_GNU_RELRO), "no RELRO segment");

    let constants = file.section_by_name(".rodata").context("no .rodata")?;
    for segment in segments {
        let flags = segment.p_flags(endian);
        if !flags.contains(elf::PF_X) {
            continue;
        }
        let start = segment.p_vaddr(endian);
        let range = start..start + segment.p_memsz(endian);
        ensure!(
            !flags.contains(elf::PF_W),
            "{range:x?} is writable and executable"
        );
        ensure!(
            !range.contains(&constants.address()),
            ".rodata is executable"
        );
    }
    Ok(())
}

/// VERSION needs 22 system calls, most of them for the start of the Rust runtime.
fn version() -> Result {
    let node = Node::new("version")?;
    let conf = json!({"cniVersion": "1.1.0", "type": "bridge"});
    let reply = Plugins::install(&node, &find::shipped("heddle-cni")?)?
        .call("VERSION", &conf)
        .traced()
        .send()?;
    reply.done()?;
    let calls = reply.trace.names().count();
    ensure!(
        calls < 40,
        "{calls} system calls: {:#?}",
        reply.trace.lines()
    );
    Ok(())
}

fn counts() -> Result {
    let limits = COUNTS.map(|(.., limits)| limits);
    expect_within(&limits, &find::heddle_cni()?, |call| {
        let reply = call.traced().send()?;
        let counts =
            [Trace::forks, Trace::netlink_messages, Trace::work].map(|count| count(&reply.trace));
        Ok((reply, counts))
    })
}

#[cfg(target_arch = "x86_64")]
fn instructions() -> Result {
    let limits = INSTRUCTIONS.map(|limit| [limit]);
    expect_within(&limits, &find::shipped("heddle-cni")?, |call| {
        let (reply, count) = call.send_and_count()?;
        Ok((reply, [count / 1000]))
    })
}

/// Makes a call, and counts its work.
type Measure<const N: usize> = fn(Call) -> Result<(Reply, [usize; N])>;

/// Each value may grow by 5 %. Reduce it after an improvement.
fn expect_within<const N: usize>(
    limits: &[[usize; N]],
    program: &Path,
    measure: Measure<N>,
) -> Result {
    let mut lines = Vec::new();
    let all = measure_chain(program, measure)?;
    for ((found, limits), (verb, kind, _)) in all.iter().zip(limits).zip(COUNTS) {
        let mut pairs = found.iter().zip(limits);
        if pairs.any(|(count, limit)| count * 100 > limit * 105) {
            lines.push(format!("{verb} of {kind}: {found:?} instead of {limits:?}"));
        }
    }
    ensure!(lines.is_empty(), "{lines:#?}");
    Ok(())
}

/// Makes the calls in [`COUNTS`].
fn measure_chain<const N: usize>(program: &Path, measure: Measure<N>) -> Result<Vec<[usize; N]>> {
    let plugins = Plugins::install(&Node::new("node")?, program)?;
    let chain = WholeChain::on(&plugins, conf::dual_stack())?;
    // The first pod creates the objects that all pods share.
    let mut first = chain.clone();
    first.confs[1]["runtimeConfig"]["portMappings"] =
        json!([{"hostPort": 9090, "containerPort": 80, "protocol": "udp"}]);
    first.add(&chain.node.pod("first")?)?;
    let pod = chain.node.pod("x")?;
    let mut found = Vec::new();
    let mut previous = None;
    for (verb, kind, _) in COUNTS {
        let plugin = chain.confs.iter().position(|conf| conf["type"] == kind);
        // A plugin repeats a query that a change of the kernel has interrupted.
        wait_for_final_addresses(chain.node.space())?;
        wait_for_final_addresses(pod.space())?;
        let (reply, counts) =
            measure(chain.call(verb, plugin.context(kind)?, &pod, previous.as_ref()))?;
        match verb {
            "ADD" => previous = Some(reply.result()?),
            _ => reply.done()?,
        }
        found.push(counts);
    }
    Ok(found)
}

/// The trace of the second ADD on a node. The first one creates the bridge and the index of leases.
fn second_add(leases: u32) -> Result<Trace> {
    let node = Node::new("leases")?;
    let plugins = Plugins::heddle(&node)?;
    let conf = conf::bridge(json!({
        "isDefaultGateway": true,
        "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.88.0.0/16"}]]},
    }));
    lab::leases::fill(&node, leases)?;
    plugins.add(&conf, &node.pod("first")?)?.done()?;
    let pod = node.pod("second")?;
    wait_for_final_addresses(node.space())?;
    let reply = plugins.call("ADD", &conf).pod(&pod).traced().send()?;
    reply.done()?;
    Ok(reply.trace)
}

fn leases() -> Result {
    let cost = |trace: &Trace| {
        let files = ["open", "read", "readlink", "stat", "getdents64", "linkat"];
        (trace.count(&files), trace.work())
    };
    let (few, many) = (second_add(10)?, second_add(5_000)?);
    let ((few_files, few_all), (many_files, many_all)) = (cost(&few), cost(&many));
    ensure!(
        few_files == many_files,
        "{few_files} file operations with 10 leases, {many_files} with 5000"
    );
    ensure!(
        few_all == many_all,
        "{few_all} system calls with 10 leases, {many_all} with 5000: {:#?} {:#?}",
        few.lines(),
        many.lines()
    );
    Ok(())
}
