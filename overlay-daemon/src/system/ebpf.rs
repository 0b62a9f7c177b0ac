//! Loading eBPF programs.

use aya::EbpfLoader;
use nix::errno::Errno;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

/// The constructor reads the description of all kernel types, which our programs do not use. That takes 37 MB, which the allocator does not
/// return to the kernel. It reads nothing if it cannot open the file, hence the limit for open files. That limit applies to the
/// whole process, so no other thread may run yet.
pub fn loader() -> EbpfLoader<'static> {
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

/// The kernel's error among the causes of a failure.
pub fn errno(error: &(dyn std::error::Error + 'static)) -> Option<Errno> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes
        .find_map(|cause| cause.downcast_ref::<std::io::Error>()?.raw_os_error())
        .map(Errno::from_raw)
}
