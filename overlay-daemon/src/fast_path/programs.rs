//! The eBPF programs: loaded once, and attached to links as `tc` filters.

use aya::maps::{Map, MapData, ProgramArray, RingBuf};
use aya::programs::tc::{
    NlOptions, SchedClassifier, SchedClassifierLink, SchedClassifierLinkId, TcAttachOptions,
    TcAttachType, TcError, TcHandle, qdisc_add_clsact, qdisc_detach_program,
};
use aya::programs::{LinkOrder, Program, ProgramError};
use aya::{Ebpf, EbpfLoader, include_bytes_aligned};
use nix::errno::Errno;
use node_api::{Problem, error_chain};
use tracing::debug;

use super::maps::RecordedPaths;
use crate::system::ebpf;

/// `make fast-path` compiles it from `bpf/fast_path.c`.
static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/fast_path.o");

/// The map with the recorded paths.
const WAYS: &str = "ways";
/// The ring buffer through which the programs report flows.
const REPORTS: &str = "reports";
/// The maps for the shortcut past the VXLAN devices.
const PERMIT: &str = ".bss";
const PEERS: &str = "peers";
/// The map through which the attached programs call the others.
const CALLED: &str = "programs";
/// The attached programs, and the programs that they call.
const PROGRAMS: [(&str, &str); 4] = [
    ("heddle_from_pod", "replay_outbound"),
    ("heddle_to_pod", "learn_inbound"),
    ("heddle_from_peer", "replay_inbound"),
    ("heddle_to_peer", "learn_outbound"),
];
/// The filters of others come first.
const PRIORITY: u16 = u16::MAX;
/// "hedl". It identifies our filters, which have no name: aya's test for the support of names requires CAP_PERFMON.
const HANDLE: TcHandle = TcHandle::new(0x6865, 0x646c);

/// The links to which programs are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// A VXLAN device.
    Vxlan,
    /// The host end of a pod's veth pair.
    Pod,
    /// The link with the address of the VXLAN device.
    Uplink,
}

/// How programs are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// By tcx (Linux 6.6), which is faster, and of which nothing remains when the daemon ends. They run before the filters of others.
    Tcx,
    /// As the last `tc` filters.
    Filter,
}

/// The loaded programs, which share one flow table.
pub struct Programs {
    loaded: Ebpf,
    /// The kernel empties the map when the last process closes it.
    _called: ProgramArray<MapData>,
}

/// The programs on a link. Dropping it detaches them.
#[derive(Debug)]
pub struct AttachedPrograms {
    _filters: Vec<SchedClassifierLink>,
}

/// What the daemon shares with the programs, besides the recorded paths.
pub struct Maps {
    pub reports: RingBuf<MapData>,
    pub permit: Map,
    pub peers: Map,
}

impl Programs {
    /// Loads the programs into the kernel. They record paths in `paths`.
    ///
    /// # Errors
    /// If the kernel does not support them, or a capability is missing.
    pub fn load(vxlan_port: u16, paths: &RecordedPaths) -> Result<(Self, Maps), Problem> {
        let vxlan_port = vxlan_port.to_be();
        let mut loader: EbpfLoader = ebpf::loader();
        let loaded = loader
            .override_global("vxlan_port", &vxlan_port, true)
            .load(OBJECT);
        let mut loaded = loaded.map_err(|error| load_problem(&error))?;
        for (_, program) in loaded.programs_mut() {
            let program = classifier(Some(program)).map_err(|error| problem(&error))?;
            program.load().map_err(|error| load_problem(&error))?;
        }
        let mut map = |name| loaded.take_map(name).ok_or_else(|| missing("map", name));
        let (ways, called, reports) = (map(WAYS)?, map(CALLED)?, map(REPORTS)?);
        let maps = Maps {
            reports: RingBuf::try_from(reports).map_err(|error| problem(&error))?,
            permit: map(PERMIT)?,
            peers: map(PEERS)?,
        };
        paths.set(ways).map_err(|error| problem(&error))?;
        let mut called = ProgramArray::try_from(called).map_err(|error| problem(&error))?;
        for (position, (_, name)) in (0..).zip(PROGRAMS) {
            let program = classifier(loaded.program_mut(name)).map_err(|error| problem(&error))?;
            let descriptor = program.fd().map_err(|error| problem(&error))?;
            called
                .set(position, descriptor, 0)
                .map_err(|error| problem(&error))?;
        }
        let programs = Self {
            loaded,
            _called: called,
        };
        Ok((programs, maps))
    }

    /// Attaches the programs for this kind of link. Filters require the queueing discipline that [`prepare`] adds.
    ///
    /// # Errors
    /// If the link does not exist, or does not support the hook.
    pub fn attach(
        &mut self,
        link: &str,
        kind: LinkKind,
        hook: Hook,
    ) -> Result<AttachedPrograms, Problem> {
        let [from_pod, to_pod, from_peer, to_peer] = PROGRAMS;
        let programs: &[_] = match kind {
            LinkKind::Pod => &[from_pod, to_pod],
            LinkKind::Vxlan | LinkKind::Uplink => &[from_peer, to_peer],
        };
        let mut _filters = Vec::new();
        for ((caller, called), direction) in programs
            .iter()
            .zip([TcAttachType::Ingress, TcAttachType::Egress])
        {
            // The purpose of the caller is to have no effect after the end of the daemon.
            let name = if hook == Hook::Tcx { called } else { caller };
            _filters.push(self.attach_one(name, link, hook, direction)?);
        }
        Ok(AttachedPrograms { _filters })
    }

    fn attach_one(
        &mut self,
        name: &str,
        link: &str,
        hook: Hook,
        direction: TcAttachType,
    ) -> Result<SchedClassifierLink, Problem> {
        let program = classifier(self.loaded.program_mut(name)).map_err(|error| problem(&error))?;
        let id = match hook {
            Hook::Tcx => program.attach_with_options(
                link,
                direction,
                TcAttachOptions::TcxOrder(LinkOrder::last()),
            ),
            Hook::Filter => add_filter(program, name, link, direction),
        };
        id.and_then(|id| program.take_link(id))
            .map_err(|error| problem(&error))
    }
}

/// Adds the filter, or replaces that of an earlier daemon.
fn add_filter(
    program: &mut SchedClassifier,
    name: &str,
    link: &str,
    direction: TcAttachType,
) -> Result<SchedClassifierLinkId, ProgramError> {
    // That of a version with another handle. It is an error if there is none.
    let _ = qdisc_detach_program(link, direction, name);
    let options = NlOptions {
        priority: PRIORITY,
        handle: HANDLE,
        classid: None,
    };
    match program.attach_with_options(link, direction, TcAttachOptions::Netlink(options)) {
        Err(ProgramError::TcError(error)) if already_exists(&error) => program.attach_to_link(
            SchedClassifierLink::attached(link, direction, PRIORITY, HANDLE, None)?,
        ),
        outcome => outcome,
    }
}

fn already_exists(error: &TcError) -> bool {
    matches!(error, TcError::NetlinkError(error) if error.raw_os_error() == Some(Errno::EEXIST as i32))
}

/// Enables filters in both directions on a link. If a filter is added within the next RCU grace period, the kernel waits for its end.
///
/// # Errors
/// If the link does not exist, or the kernel does not support it.
pub fn prepare(link: &str) -> Result<(), Problem> {
    match qdisc_add_clsact(link) {
        Err(error) if already_exists(&error) => Ok(()),
        outcome => outcome.map_err(|error| problem(&error)),
    }
}

fn classifier(program: Option<&mut Program>) -> Result<&mut SchedClassifier, ProgramError> {
    program
        .ok_or(ProgramError::UnexpectedProgramType)?
        .try_into()
}

fn missing(kind: &str, name: &str) -> Problem {
    Problem::new("fast path", format!("the object file has no {kind} {name}"))
}

/// The errors of aya often contain the errno only in their source.
fn problem(error: &dyn std::error::Error) -> Problem {
    Problem::new("fast path", error_chain(error))
}

/// One sentence. The error can contain thousands of lines from the verifier, which go to the debug log.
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
