//! Sends Ethernet frames without a packet socket.
//!
//! A packet socket would require CAP_NET_RAW, which would also let the daemon read all traffic.
//! Instead, we pass the frame to a one-off run (`BPF_PROG_RUN`, Documentation/bpf/bpf_prog_run.rst)
//! of a program in `bpf/send_frame.c`.

use aya::programs::{ProgramError, SchedClassifier};
use aya::{Ebpf, EbpfError, TestRun, TestRunOptions, include_bytes_aligned};

use super::ebpf;

static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/send_frame.o");
// The offsets in `struct __sk_buff` (include/uapi/linux/bpf.h).
const MARK_OFFSET: usize = 8;
const PRIORITY_OFFSET: usize = 32;

/// The purpose of the frames, which determines their direction on the link.
#[derive(Clone, Copy, Debug)]
pub enum FrameKind {
    /// The frames are transmitted on the link.
    Announcement,
    /// The frames are injected as if the link had received them. They carry commands for the fast
    /// path.
    Command,
}

impl FrameKind {
    fn program(self) -> &'static str {
        match self {
            Self::Announcement => "heddle_announce",
            Self::Command => "heddle_command",
        }
    }
}

#[derive(Debug)]
pub struct FrameSender {
    loaded: Ebpf,
    kind: FrameKind,
}

impl FrameSender {
    pub fn load(kind: FrameKind) -> Result<Self, EbpfError> {
        let mut loaded = Ebpf::load(OBJECT)?;
        ebpf::classifier(loaded.program_mut(kind.program()))?.load()?;
        Ok(Self { loaded, kind })
    }

    /// Sends a frame with a packet mark. Returns false if the link did not accept it.
    pub fn send(&self, link: u32, mark: u32, frame: &[u8]) -> Result<bool, ProgramError> {
        let program = self.loaded.program(self.kind.program());
        let program: &SchedClassifier = program
            .ok_or(ProgramError::UnexpectedProgramType)?
            .try_into()?;
        let mut context = [0; PRIORITY_OFFSET + size_of::<u32>()];
        context[MARK_OFFSET..][..size_of::<u32>()].copy_from_slice(&mark.to_ne_bytes());
        context[PRIORITY_OFFSET..].copy_from_slice(&link.to_ne_bytes());
        let options = TestRunOptions {
            data_in: Some(frame),
            ctx_in: Some(&context),
            ..TestRunOptions::default()
        };
        Ok(program.test_run(options)?.return_value == 0)
    }
}
