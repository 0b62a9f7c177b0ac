//! The eBPF programs: loaded once, and attached to links by tcx or as `tc` filters.

use std::os::fd::AsFd;

use aya::maps::{Map, MapData, ProgramArray, RingBuf};
use aya::programs::tc::{
    NlOptions, SchedClassifier, SchedClassifierLink, SchedClassifierLinkId, TcAttach, TcAttachType,
    TcError, TcHandle, qdisc_add_clsact,
};
use aya::programs::{LinkOrder, ProgramError};
use aya::{Ebpf, EbpfLoader, include_bytes_aligned};
use nix::errno::Errno;
use node_api::config::{Config, Encryption};
use node_api::tunnels::EncryptionMode;
use node_api::{Problem, error_chain};
use tracing::{debug, warn};

use super::layout::FILTER_HANDLE;
use super::maps::{FlowTable, NO_FLAGS};
use super::shared::{SharedFlowTable, Tables};
use super::stubs;
use super::young::{Sweeper, Templates};
use crate::system::ebpf::{self, classifier, kernel_is_at_least};
use crate::system::tcx;

/// The object files, which `make fast-path` compiles from `bpf/fast_path.c`.
static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/fast_path.o");
static OBJECT_WITHOUT_YOUNG: &[u8] = include_bytes_aligned!("../../bpf/fast_path_without_young.o");

/// The map with an entry for each offloaded flow.
const FLOW_TABLE: &str = "ways";
/// The maps for young connections.
const TEMPLATES: &str = "templates";
const SLOTS: &str = "slots";
const YOUTH: &str = ".data";
/// The ring buffer through which the programs report flows.
const REPORTS: &str = "reports";
/// The maps for the shortcut past the VXLAN devices.
const SHORTCUT_CONFIG: &str = ".bss";
const PEERS: &str = "peers";
/// The map through which the attached programs call the others.
const CALLED: &str = "programs";
/// The programs, ordered by their index in the [`CALLED`] map. `bpf/fast_path.c` relies on this
/// order.
const PROGRAMS: [ProgramPair; 6] = [
    FROM_POD,
    TO_POD,
    FROM_PEER,
    TO_PEER,
    FROM_WIREGUARD,
    TO_WIREGUARD,
];
/// How many of the [`PROGRAMS`] are loaded without encryption. Verifying the rest would slow down
/// every start.
const PROGRAMS_WITHOUT_ENCRYPTION: usize = 4;
const FROM_POD: ProgramPair = ProgramPair {
    caller: "heddle_from_pod",
    called: "replay_outbound",
};
const TO_POD: ProgramPair = ProgramPair {
    caller: "heddle_to_pod",
    called: "learn_inbound",
};
const FROM_PEER: ProgramPair = ProgramPair {
    caller: "heddle_from_peer",
    called: "replay_inbound",
};
const TO_PEER: ProgramPair = ProgramPair {
    caller: "heddle_to_peer",
    called: "learn_outbound",
};
const FROM_WIREGUARD: ProgramPair = ProgramPair {
    caller: "heddle_from_wg",
    called: "replay_decrypted",
};
const TO_WIREGUARD: ProgramPair = ProgramPair {
    caller: "heddle_to_wg",
    called: "learn_encrypted",
};
/// Our filters have the lowest priority, so that other filters run first.
const PRIORITY: u16 = u16::MAX;
const HANDLE: TcHandle = TcHandle::new((FILTER_HANDLE >> u16::BITS) as u16, FILTER_HANDLE as u16);

/// The names of the two programs for one direction of a link.
#[derive(Clone, Copy, Debug)]
struct ProgramPair {
    /// The stub that is attached to the link and tail-calls `called`. The stub stays attached after
    /// the daemon has exited, but its tail call then fails.
    caller: &'static str,
    /// The program that does the work. On a tcx egress hook, it is attached directly, without the
    /// stub.
    called: &'static str,
}

/// The links to which programs are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    Vxlan,
    Wireguard,
    /// The host end of a pod's veth pair.
    Pod,
    /// The link with the address of the VXLAN device.
    Uplink,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Attach with tcx (Linux 6.6), which is faster and needs no queueing discipline. The programs
    /// then run before any filters.
    Tcx,
    /// Attach as the last `tc` filters.
    Filter,
}

/// The loaded programs, which share one flow table.
pub struct Programs {
    loaded: Ebpf,
    /// The map [`CALLED`], which has to stay open: the kernel empties it when the last process
    /// closes it.
    _called: ProgramArray<MapData>,
    flow_table: SharedFlowTable,
}

/// The programs on a link. Dropping it detaches them.
#[derive(Debug)]
pub struct AttachedPrograms {
    _ingress: IngressStub,
    _egress: SchedClassifierLink,
}

#[derive(Debug)]
enum IngressStub {
    Filter { _link: SchedClassifierLink },
    Tcx { _stub: TcxStub },
}

/// A stub attached with tcx. The kernel keeps it attached even if the daemon is killed, so `drop`
/// detaches it explicitly.
#[derive(Debug)]
struct TcxStub {
    link: u32,
    id: u32,
    flow_table: SharedFlowTable,
}

impl Drop for TcxStub {
    fn drop(&mut self) {
        // Once the stub is detached, the packets of young connections take the slow path. So hand
        // those connections over to conntrack first.
        self.flow_table.change_templates(Templates::withdraw);
        if let Err(error) = tcx::detach_ingress(self.link, self.id) {
            debug!(%error, link = self.link, "cannot detach a program of the fast path");
        }
    }
}

/// What the daemon shares with the programs, besides the flow table.
pub struct Maps {
    pub reports: RingBuf<MapData>,
    pub shortcut: Map,
    pub peers: Map,
    pub slots: Map,
}

impl Programs {
    /// Loads the programs into the kernel, and puts their tables into `flow_table`. Detaches the
    /// stubs of the previous daemon.
    ///
    /// # Errors
    /// If the kernel does not support them, or a capability is missing.
    pub fn load(
        config: &Config,
        mode: EncryptionMode,
        flow_table: &SharedFlowTable,
    ) -> Result<(Self, Maps), Problem> {
        let sweeper = Sweeper::load().map_err(|error| load_problem(&error))?;
        if let Err(problem) = stubs::detach(config, Some(&sweeper)) {
            warn!(%problem, "cannot remove the previous daemon's programs");
        }
        // Young connections need Linux 6.1. In older kernels, conntrack reacts differently to the
        // notices (`bpf/fast_path/notices.h`), and some architectures lack the atomic eBPF
        // instructions.
        let object = if kernel_is_at_least(6, 1) {
            OBJECT
        } else {
            OBJECT_WITHOUT_YOUNG
        };
        let vxlan_port = config.vxlan_port.to_be();
        // The programs expect the WireGuard ports as a range: the first port and a count.
        let last_port = mode
            .possible_relayed_port(config)
            .or(mode.tunnel_port(config));
        let wireguard_ports = last_port.map_or(0, |last| last - config.wireguard_port + 1);
        let mut loader = EbpfLoader::new();
        // The programs compare the VXLAN port in network byte order. Passing `true` makes a missing
        // variable an error.
        let loaded = loader
            .override_global("vxlan_port", &vxlan_port, true)
            .override_global("wireguard_port", &config.wireguard_port, true)
            .override_global("wireguard_ports", &wireguard_ports, true)
            .load(object);
        let mut loaded = loaded.map_err(|error| load_problem(&error))?;
        let pairs = if mode.has_tunnels() {
            &PROGRAMS[..]
        } else {
            &PROGRAMS[..PROGRAMS_WITHOUT_ENCRYPTION]
        };
        let mut tcx_stubs = Vec::new();
        for name in pairs.iter().flat_map(|pair| [pair.caller, pair.called]) {
            let program = classifier(loaded.program_mut(name)).map_err(problem)?;
            program.load().map_err(|error| load_problem(&error))?;
            if [FROM_PEER.caller, FROM_WIREGUARD.caller].contains(&name) {
                tcx_stubs.push(program.info().map_err(problem)?.id());
            }
        }
        stubs::record(config, tcx_stubs)?;
        let mut take_map = |name| loaded.take_map(name).ok_or_else(|| missing_map(name));
        let flows = take_map(FLOW_TABLE)?;
        let templates = take_map(TEMPLATES)?;
        let youth = take_map(YOUTH)?;
        let called = take_map(CALLED)?;
        let reports = take_map(REPORTS)?;
        let maps = Maps {
            reports: RingBuf::try_from(reports).map_err(problem)?,
            shortcut: take_map(SHORTCUT_CONFIG)?,
            peers: take_map(PEERS)?,
            slots: take_map(SLOTS)?,
        };
        let encrypted_cidrs = match config.encryption {
            Encryption::Required => config.cluster_cidrs.clone(),
            Encryption::Auto => Vec::new(),
        };
        flow_table.set(Tables {
            flows: FlowTable::new(flows, encrypted_cidrs.clone()).map_err(problem)?,
            templates: Templates::new(templates, youth, sweeper, encrypted_cidrs)
                .map_err(problem)?,
        });
        let called = register_called_programs(&mut loaded, called, pairs)?;
        let programs = Self {
            loaded,
            _called: called,
            flow_table: flow_table.clone(),
        };
        Ok((programs, maps))
    }

    /// Attaches the programs for this kind of link. Filters require the queueing discipline that
    /// [`prepare`] adds.
    ///
    /// # Errors
    /// If the link does not exist, or does not support the hook.
    pub fn attach(
        &mut self,
        link: u32,
        kind: LinkKind,
        hook: Hook,
    ) -> Result<AttachedPrograms, Problem> {
        let (ingress, egress) = match kind {
            LinkKind::Pod => (FROM_POD, TO_POD),
            LinkKind::Vxlan | LinkKind::Uplink => (FROM_PEER, TO_PEER),
            LinkKind::Wireguard => (FROM_WIREGUARD, TO_WIREGUARD),
        };
        // Attach the ingress stub first. The egress program can make a connection young at once,
        // and that connection's next packets must then pass the ingress stub.
        let (ingress, egress) = match hook {
            Hook::Tcx => {
                let _stub = self.attach_tcx_stub(ingress.caller, link)?;
                let egress = self.attach_link(egress.called, |program| {
                    let last = TcAttach::Tcx {
                        attach_type: TcAttachType::Egress,
                        order: LinkOrder::last(),
                    };
                    program.attach(link, last)
                })?;
                (IngressStub::Tcx { _stub }, egress)
            }
            Hook::Filter => {
                let mut filter = |name, direction| {
                    self.attach_link(name, |program| add_filter(program, link, direction))
                };
                let _link = filter(ingress.caller, TcAttachType::Ingress)?;
                let egress = filter(egress.caller, TcAttachType::Egress)?;
                (IngressStub::Filter { _link }, egress)
            }
        };
        Ok(AttachedPrograms {
            _ingress: ingress,
            _egress: egress,
        })
    }

    fn attach_tcx_stub(&mut self, name: &str, link: u32) -> Result<TcxStub, Problem> {
        let program = classifier(self.loaded.program_mut(name)).map_err(problem)?;
        let id = program.info().map_err(problem)?.id();
        let descriptor = program.fd().map_err(problem)?;
        tcx::attach_ingress(link, descriptor.as_fd()).map_err(problem)?;
        let flow_table = self.flow_table.clone();
        Ok(TcxStub {
            link,
            id,
            flow_table,
        })
    }

    /// Calls `attach` with the named program. Dropping the returned link detaches the program.
    fn attach_link(
        &mut self,
        name: &str,
        attach: impl FnOnce(&mut SchedClassifier) -> Result<SchedClassifierLinkId, ProgramError>,
    ) -> Result<SchedClassifierLink, Problem> {
        let program = classifier(self.loaded.program_mut(name)).map_err(problem)?;
        let id = attach(program).map_err(problem)?;
        program.take_link(id).map_err(problem)
    }
}

/// Fills the map [`CALLED`] with the programs that the filters call.
fn register_called_programs(
    loaded: &mut Ebpf,
    map: Map,
    pairs: &[ProgramPair],
) -> Result<ProgramArray<MapData>, Problem> {
    let mut called = ProgramArray::try_from(map).map_err(problem)?;
    for (position, pair) in (0..).zip(pairs) {
        let program = classifier(loaded.program_mut(pair.called)).map_err(problem)?;
        let descriptor = program.fd().map_err(problem)?;
        called
            .set(position, descriptor, NO_FLAGS)
            .map_err(problem)?;
    }
    Ok(called)
}

/// Adds the filter, or replaces the one left by a previous daemon.
fn add_filter(
    program: &mut SchedClassifier,
    link: u32,
    direction: TcAttachType,
) -> Result<SchedClassifierLinkId, ProgramError> {
    let options = NlOptions {
        priority: PRIORITY,
        handle: HANDLE,
        classid: None,
    };
    let parent = direction.into();
    match program.attach(link, TcAttach::Netlink { parent, options }) {
        Err(ProgramError::TcError(error)) if already_exists(&error) => program.attach_to_link(
            SchedClassifierLink::attached(link, parent, PRIORITY, HANDLE, None)?,
        ),
        outcome => outcome,
    }
}

fn already_exists(error: &TcError) -> bool {
    matches!(error, TcError::NetlinkError(error) if error.raw_os_error() == Some(Errno::EEXIST as i32))
}

/// Enables filters in both directions on a link. Adding a filter within the next RCU grace period
/// blocks until that period ends.
///
/// # Errors
/// If the link does not exist, or the kernel does not support it.
pub fn prepare(link: u32) -> Result<(), Problem> {
    match qdisc_add_clsact(link) {
        Err(error) if already_exists(&error) => Ok(()),
        outcome => outcome.map_err(problem),
    }
}

fn missing_map(name: &str) -> Problem {
    Problem::new("fast path", format!("the object file has no map {name}"))
}

/// Builds a problem from the whole error chain, because aya's errors often have the errno only in
/// their source.
fn problem(error: impl std::error::Error) -> Problem {
    Problem::new("fast path", error_chain(&error))
}

/// Describes a failure to load the programs in one sentence. The error can contain thousands of
/// lines from the verifier, which go to the debug log.
fn load_problem(error: &(dyn std::error::Error + 'static)) -> Problem {
    debug!(
        error = error_chain(error),
        "cannot load the programs of the fast path"
    );
    let cause = match ebpf::errno(error) {
        Some(errno @ Errno::EPERM) => format!(
            "the daemon may not load eBPF programs ({}), which requires CAP_BPF and Linux 5.11",
            errno.desc()
        ),
        errno => format!(
            "the kernel rejects the eBPF programs ({}), which require Linux 5.11; HEDDLE_LOG=debug shows the details",
            errno.map_or("unsupported", Errno::desc)
        ),
    };
    Problem::new("fast path", cause)
}

#[cfg(test)]
mod tests {
    use object::{File, Object, ObjectSection};

    use super::*;

    /// `BPF_STX | BPF_ATOMIC`, without the two bits of the operand's size.
    const ATOMIC: u8 = 0xc3;
    const SIZE_BITS: u8 = 0x18;

    /// Whether the object contains an atomic instruction that requires Linux 5.12. Older kernels
    /// only have the plain atomic addition, whose immediate operand is 0.
    fn has_newer_atomics(object: &[u8]) -> bool {
        let file = File::parse(object).unwrap();
        let code = file.section_by_name("classifier").unwrap().data().unwrap();
        let (instructions, _) = code.as_chunks::<8>();
        let mut instructions = instructions.iter();
        instructions.any(|bytes| bytes[0] & !SIZE_BITS == ATOMIC && bytes[4..] != [0; 4])
    }

    #[test]
    fn object_for_older_kernels_has_no_compare_and_swap() {
        assert!(has_newer_atomics(OBJECT));
        assert!(!has_newer_atomics(OBJECT_WITHOUT_YOUNG));
    }
}
