//! Helpers for loading eBPF programs.

use aya::EbpfLoader;
use aya::programs::{Program, ProgramError, SchedClassifier};
use aya::util::KernelVersion;
use nix::errno::Errno;
use nix::libc::{
    self, BPF_ABS, BPF_JEQ, BPF_JMP, BPF_K, BPF_LD, BPF_RET, BPF_W, sock_filter, sock_fprog,
};
use nix::sys::prctl;
use tracing::debug;

/// The system calls with which the C library opens a file.
const OPEN_CALLS: &[libc::c_long] = &[
    libc::SYS_openat,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_open,
];

/// Creates a loader without the kernel's BTF type information, which our programs don't use.
///
/// aya 0.14's constructor parses the BTF into 37 MB of memory that the allocator never returns to
/// the kernel. It skips that step if it can't open the file, so we run it on a thread that can't
/// open any files. aya 0.15 loads BTF on demand, but requires Rust 1.98.
pub fn loader() -> EbpfLoader<'static> {
    without_files(EbpfLoader::new)
}

/// Converts the result of an object file lookup to a `tc` program. Fails if the program is missing
/// or has another type.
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

/// Calls `create` on a new thread whose attempts to open a file fail. If the host does not allow
/// that, `create` runs unrestricted.
fn without_files<T: Send + 'static>(create: fn() -> T) -> T {
    let restricted = move || {
        if let Err(error) = forbid_opening_files() {
            debug!(%error, "cannot keep the loader from reading the kernel's types");
        }
        create()
    };
    match base::spawn_thread("ebpf-loader", restricted) {
        // If `create` panicked, call it again unrestricted, in case the restriction was the cause.
        Ok(thread) => thread.join().unwrap_or_else(|_| create()),
        Err(error) => {
            debug!(%error, "cannot keep the loader from reading the kernel's types");
            create()
        }
    }
}

/// Makes all further attempts to open a file on this thread fail with EACCES. Neither the seccomp
/// filter nor the `no_new_privs` flag that it requires affects other threads (seccomp(2)).
#[allow(unsafe_code, reason = "nix has no wrapper for seccomp filters")]
fn forbid_opening_files() -> nix::Result<()> {
    let instruction = |code: u32, skip_if_false, operand| sock_filter {
        code: code as u16,
        jt: 0,
        jf: skip_if_false,
        k: operand,
    };
    // The syscall number is the first field of `seccomp_data`.
    let mut filter = vec![instruction(BPF_LD | BPF_W | BPF_ABS, 0, 0)];
    for call in OPEN_CALLS {
        // If the syscall number matches, return EACCES. Otherwise skip the return instruction.
        filter.push(instruction(BPF_JMP | BPF_JEQ | BPF_K, 1, *call as u32));
        filter.push(instruction(
            BPF_RET | BPF_K,
            0,
            libc::SECCOMP_RET_ERRNO | libc::EACCES as u32,
        ));
    }
    filter.push(instruction(BPF_RET | BPF_K, 0, libc::SECCOMP_RET_ALLOW));
    let program = sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_mut_ptr(),
    };
    prctl::set_no_new_privs()?;
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: `program` and `filter` outlive the call, in which the kernel copies them.
    Errno::result(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const program) }).map(drop)
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::ErrorKind;

    use nix::sys::resource::{Resource, getrlimit};

    use super::*;

    #[test]
    fn file_access_is_blocked_only_in_the_loader_thread() {
        let attempt = || {
            (
                File::open("/").err().map(|error| error.kind()),
                getrlimit(Resource::RLIMIT_NOFILE),
            )
        };
        let limit = getrlimit(Resource::RLIMIT_NOFILE);
        assert_eq!(
            without_files(attempt),
            (Some(ErrorKind::PermissionDenied), limit)
        );
        assert_eq!(attempt(), (None, limit));
    }
}
