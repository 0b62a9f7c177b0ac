//! Helpers for loading eBPF programs.

use aya::programs::{Program, ProgramError, SchedClassifier};
use aya::util::KernelVersion;
use nix::errno::Errno;

/// Converts a program that was looked up by name in an eBPF object to a `tc` classifier. Fails if
/// the program is missing or has another type.
pub fn classifier(program: Option<&mut Program>) -> Result<&mut SchedClassifier, ProgramError> {
    program
        .ok_or(ProgramError::UnexpectedProgramType)?
        .try_into()
}

/// Whether the running kernel has at least this version. An unknown version counts as older.
pub fn kernel_is_at_least(major: u8, minor: u8) -> bool {
    KernelVersion::current().is_ok_and(|current| current >= KernelVersion::new(major, minor, 0))
}

/// Finds the errno in an error's source chain.
pub fn errno(error: &(dyn std::error::Error + 'static)) -> Option<Errno> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes
        .find_map(|cause| cause.downcast_ref::<std::io::Error>()?.raw_os_error())
        .map(Errno::from_raw)
}
