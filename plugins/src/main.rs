//! The `heddle-cni` binary. All of its logic is in the library.

use std::process::ExitCode;

// musl's allocator returns every small block to the kernel immediately, which costs a hundred
// system calls per ADD.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    cni_plugins::run()
}
