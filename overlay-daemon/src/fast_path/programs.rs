//! The eBPF programs: loaded once, and attached to links by tcx or as `tc` filters.

use aya::maps::{Map, MapData, ProgramArray, RingBuf};
use aya::programs::tc::{
    NlOptions, SchedClassifier, SchedClassifierLink, SchedClassifierLinkId, TcAttach, TcAttachType,
    TcError, TcHandle,
};
use aya::programs::{LinkOrder, ProgramError};
use aya::{Ebpf, EbpfLoader, include_bytes_aligned};
use nix::errno::Errno;
use node_api::config::{Config, Encryption};
use node_api::names::FAST_PATH_FILTER;
use node_api::tunnels::EncryptionMode;
use node_api::{Problem, error_chain};
use tracing::debug;

use super::maps::{FlowTable, NO_FLAGS};
use super::member_maps::MemberMaps;
use super::shared::SharedFlowTable;
use super::shortcut_maps::{PeerCache, ShortcutMap};
use crate::system::ebpf::{self, classifier};

/// The object file, which `make fast-path` compiles from `bpf/fast_path.c`.
static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/fast_path.o");

/// The map with an entry for each offloaded flow.
const FLOW_TABLE: &str = "ways";
const FOLLOWED_PORTS: &str = ".data.ports";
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
    ProgramPair::new("heddle_from_pod", "replay_outbound"),
    ProgramPair::new("heddle_to_pod", "learn_inbound"),
    ProgramPair::new("heddle_from_peer", "replay_inbound"),
    ProgramPair::new("heddle_to_peer", "learn_outbound"),
    ProgramPair::new("heddle_from_wg", "replay_decrypted"),
    ProgramPair::new("heddle_to_wg", "learn_encrypted"),
];
/// How many of the [`PROGRAMS`] are loaded without encryption. Verifying the rest would slow down
/// every start.
const PROGRAMS_WITHOUT_ENCRYPTION: usize = 4;
/// Our filters have the lowest priority, so that other filters run first.
const PRIORITY: u16 = u16::MAX;
/// The filters have no name, because aya needs CAP_PERFMON to detect whether the kernel supports
/// names.
const HANDLE: TcHandle = TcHandle::new(
    (FAST_PATH_FILTER >> u16::BITS) as u16,
    FAST_PATH_FILTER as u16,
);

/// The names of the two programs for one direction of a link.
#[derive(Clone, Copy, Debug)]
struct ProgramPair {
    /// The stub that is attached as a filter and tail-calls `called`. The stub stays attached after
    /// the daemon has exited, but its tail call then fails.
    caller: &'static str,
    /// The program that does the work. With tcx, it is attached directly, without the stub.
    called: &'static str,
}

impl ProgramPair {
    const fn new(caller: &'static str, called: &'static str) -> Self {
        Self { caller, called }
    }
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
}

/// The programs on a link. Dropping it detaches them.
#[derive(Debug)]
pub struct AttachedPrograms {
    _ingress: SchedClassifierLink,
    _egress: SchedClassifierLink,
}

/// What the daemon shares with the programs, besides the flow table.
pub struct Maps {
    pub reports: RingBuf<MapData>,
    pub shortcut: ShortcutMap,
    pub peers: PeerCache,
    pub members: MemberMaps,
}

impl Programs {
    /// Loads the programs into the kernel, and puts their table into `flow_table`.
    ///
    /// # Errors
    /// If the kernel does not support them, or a capability is missing.
    pub fn load(
        config: &Config,
        mode: EncryptionMode,
        flow_table: &SharedFlowTable,
    ) -> Result<(Self, Maps), Problem> {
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
            .load(OBJECT);
        let mut loaded = loaded.map_err(|error| load_problem(&error))?;
        let pairs = if mode.has_tunnels() {
            &PROGRAMS[..]
        } else {
            &PROGRAMS[..PROGRAMS_WITHOUT_ENCRYPTION]
        };
        for name in pairs.iter().flat_map(|pair| [pair.caller, pair.called]) {
            let program = classifier(loaded.program_mut(name)).map_err(problem)?;
            program.load().map_err(|error| load_problem(&error))?;
        }
        let mut take_map = |name| loaded.take_map(name).ok_or_else(|| missing_map(name));
        let flows = take_map(FLOW_TABLE)?;
        let ports = take_map(FOLLOWED_PORTS)?;
        let called = take_map(CALLED)?;
        let reports = take_map(REPORTS)?;
        let maps = Maps {
            reports: RingBuf::try_from(reports).map_err(problem)?,
            shortcut: ShortcutMap(take_map(SHORTCUT_CONFIG)?.try_into().map_err(problem)?),
            peers: PeerCache(take_map(PEERS)?.try_into().map_err(problem)?),
            members: MemberMaps::new(|name| loaded.take_map(name)).map_err(problem)?,
        };
        let encrypted_cidrs = match config.encryption {
            Encryption::Required => config.cluster_cidrs.clone(),
            Encryption::Auto => Vec::new(),
        };
        flow_table.set(FlowTable::new(flows, ports, encrypted_cidrs).map_err(problem)?);
        let called = register_called_programs(&mut loaded, called, pairs)?;
        let programs = Self {
            loaded,
            _called: called,
        };
        Ok((programs, maps))
    }

    /// Attaches the programs for this kind of link. Filters require the queueing discipline `clsact`.
    ///
    /// # Errors
    /// If the link does not exist, or does not support the hook.
    pub fn attach(
        &mut self,
        link: u32,
        kind: LinkKind,
        hook: Hook,
    ) -> Result<AttachedPrograms, Problem> {
        let (ingress, egress) = match (kind, PROGRAMS) {
            (LinkKind::Pod, [from, to, ..]) => (from, to),
            (LinkKind::Vxlan | LinkKind::Uplink, [_, _, from, to, ..]) => (from, to),
            (LinkKind::Wireguard, [.., from, to]) => (from, to),
        };
        Ok(AttachedPrograms {
            _ingress: self.attach_one(ingress, link, TcAttachType::Ingress, hook)?,
            _egress: self.attach_one(egress, link, TcAttachType::Egress, hook)?,
        })
    }

    /// Attaches the program for one direction. Dropping the result detaches it.
    fn attach_one(
        &mut self,
        pair: ProgramPair,
        link: u32,
        direction: TcAttachType,
        hook: Hook,
    ) -> Result<SchedClassifierLink, Problem> {
        let name = match hook {
            Hook::Tcx => pair.called,
            Hook::Filter => pair.caller,
        };
        let program = classifier(self.loaded.program_mut(name)).map_err(problem)?;
        let attached = match hook {
            Hook::Tcx => {
                let last = TcAttach::Tcx {
                    attach_type: direction,
                    order: LinkOrder::last(),
                };
                program.attach(link, last)
            }
            Hook::Filter => add_filter(program, link, direction),
        };
        let id = attached.map_err(problem)?;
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
