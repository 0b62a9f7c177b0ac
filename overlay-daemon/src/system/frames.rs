//! Sends Ethernet frames without a packet socket.
//!
//! A packet socket would require CAP_NET_RAW, which would also let the daemon read all traffic.
//! Instead, we pass the frame to a one-off run (`BPF_PROG_RUN`, Documentation/bpf/bpf_prog_run.rst)
//! of the program in `bpf/send_frame.c`.

use aya::programs::{ProgramError, SchedClassifier};
use aya::{Ebpf, EbpfError, TestRun, TestRunOptions, include_bytes_aligned};

use super::ebpf;

static OBJECT: &[u8] = include_bytes_aligned!("../../bpf/send_frame.o");
const PROGRAM: &str = "heddle_announce";
/// The offset of `priority` in `struct __sk_buff` (include/uapi/linux/bpf.h).
const PRIORITY_OFFSET: usize = 32;

#[derive(Debug)]
pub struct FrameSender(Ebpf);

impl FrameSender {
    pub fn load() -> Result<Self, EbpfError> {
        let mut loaded = Ebpf::load(OBJECT)?;
        ebpf::classifier(loaded.program_mut(PROGRAM))?.load()?;
        Ok(Self(loaded))
    }

    /// Returns false if the link did not accept the frame.
    pub fn send(&self, link: u32, frame: &[u8]) -> Result<bool, ProgramError> {
        let program = self.0.program(PROGRAM);
        let program: &SchedClassifier = program
            .ok_or(ProgramError::UnexpectedProgramType)?
            .try_into()?;
        let mut context = [0; PRIORITY_OFFSET + size_of::<u32>()];
        context[PRIORITY_OFFSET..].copy_from_slice(&link.to_ne_bytes());
        let options = TestRunOptions {
            data_in: Some(frame),
            ctx_in: Some(&context),
            ..TestRunOptions::default()
        };
        Ok(program.test_run(options)?.return_value == 0)
    }
}
