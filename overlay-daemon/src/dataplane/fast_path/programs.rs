//! The eBPF programs: loaded once, and attached to links as `tc` filters.

use aya::maps::{MapData, ProgramArray};
use aya::programs::tc::{
    NlOptions, SchedClassifier, SchedClassifierLink, TcAttachOptions, TcAttachType, TcError,
    TcHandle, qdisc_add_clsact, qdisc_detach_program,
};
use aya::programs::{LinkOrder, Program, ProgramError};
use aya::{Ebpf, EbpfLoader, include_bytes_aligned};
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::recorded::RecordedPaths;
use crate::model::Problem;

/// `make fast-path` compiles it from `bpf/fast_path.c`.
static OBJECT: &[u8] = include_bytes_aligned!("../../../bpf/fast_path.o");

/// The map with the recorded paths.
const WAYS: &str = "ways";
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

/// The links to which programs are attached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// A VXLAN device.
    Vxlan,
    /// The host end of a pod's veth pair.
    Pod,
    /// The uplink, for peers that are reached without VXLAN.
    Uplink,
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
    _filters: [SchedClassifierLink; 2],
}

impl Programs {
    /// Loads the programs into the kernel. They record paths in `paths`.
    ///
    /// # Errors
    /// If the kernel does not support them, or a capability is missing.
    pub fn load(paths: &RecordedPaths) -> Result<Self, Problem> {
        let mut loaded = loader().load(OBJECT).map_err(|error| problem(&error))?;
        for (_, program) in loaded.programs_mut() {
            let program = classifier(Some(program)).map_err(|error| problem(&error))?;
            program.load().map_err(|error| problem(&error))?;
        }
        let mut map = |name| loaded.take_map(name).ok_or_else(|| missing("map", name));
        let (ways, called) = (map(WAYS)?, map(CALLED)?);
        paths.set(ways).map_err(|error| problem(&error))?;
        let mut called = ProgramArray::try_from(called).map_err(|error| problem(&error))?;
        for (position, (_, name)) in (0..).zip(PROGRAMS) {
            let program = classifier(loaded.program_mut(name)).map_err(|error| problem(&error))?;
            let descriptor = program.fd().map_err(|error| problem(&error))?;
            called
                .set(position, descriptor, 0)
                .map_err(|error| problem(&error))?;
        }
        Ok(Self {
            loaded,
            _called: called,
        })
    }

    /// Attaches the programs for this kind of link. [`prepare`] must have been called for it, except for the uplink.
    ///
    /// # Errors
    /// If the link does not exist, or another program has enabled ingress filters only.
    pub fn attach(&mut self, link: &str, kind: LinkKind) -> Result<AttachedPrograms, Problem> {
        let [from_pod, to_pod, from_peer, to_peer] = PROGRAMS.map(|(attached, _)| attached);
        let (ingress, egress) = match kind {
            LinkKind::Pod => (from_pod, to_pod),
            LinkKind::Vxlan | LinkKind::Uplink => (from_peer, to_peer),
        };
        let ingress = self.attach_one(ingress, link, kind, TcAttachType::Ingress)?;
        let egress = self.attach_one(egress, link, kind, TcAttachType::Egress)?;
        Ok(AttachedPrograms {
            _filters: [ingress, egress],
        })
    }

    fn attach_one(
        &mut self,
        name: &str,
        link: &str,
        kind: LinkKind,
        direction: TcAttachType,
    ) -> Result<SchedClassifierLink, Problem> {
        let options = match kind {
            // The link is not ours. Nothing remains of tcx (Linux 6.6) when the daemon ends.
            LinkKind::Uplink => TcAttachOptions::TcxOrder(LinkOrder::last()),
            LinkKind::Pod | LinkKind::Vxlan => {
                // That of an earlier daemon. It is an error if there is none.
                let _ = qdisc_detach_program(link, direction, name);
                TcAttachOptions::Netlink(NlOptions {
                    priority: PRIORITY,
                    handle: TcHandle::new(0, 1),
                    classid: None,
                })
            }
        };
        classifier(self.loaded.program_mut(name))
            .and_then(|program| {
                let id = program.attach_with_options(link, direction, options)?;
                program.take_link(id)
            })
            .map_err(|error| problem(&error))
    }
}

/// Enables filters in both directions on a link. If a filter is added within the next RCU grace period, the kernel waits for its end.
///
/// # Errors
/// If the link does not exist, or the kernel does not support it.
pub fn prepare(link: &str) -> Result<(), Problem> {
    match qdisc_add_clsact(link) {
        Err(TcError::NetlinkError(error)) if error.raw_os_error() == Some(Errno::EEXIST as i32) => {
            Ok(())
        }
        outcome => outcome.map_err(|error| problem(&error)),
    }
}

/// The constructor reads the description of all kernel types, which our programs do not use. That takes 37 MB, which the allocator does not
/// return to the kernel. It reads nothing if it cannot open the file, hence the limit for open files. No other thread runs yet.
fn loader() -> EbpfLoader<'static> {
    let limit = getrlimit(Resource::RLIMIT_NOFILE);
    if let Ok((_, hard)) = limit {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, 0, hard);
    }
    let loader = EbpfLoader::new();
    if let Ok((soft, hard)) = limit {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, soft, hard);
    }
    loader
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
    let mut cause = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        let text = error.to_string();
        if !cause.ends_with(&text) {
            cause = format!("{cause}: {text}");
        }
        source = error.source();
    }
    Problem::new("fast path", cause)
        .with_remedy("it requires Linux 5.11, CAP_BPF and CAP_NET_ADMIN")
}
