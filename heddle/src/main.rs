//! `heddle`: the node daemon and the commands that operate it. When invoked as `kubectl-heddle`,
//! the binary acts as a kubectl plugin. `heddle provision` also makes its ssh clients run this
//! binary as their `SSH_ASKPASS` program.

mod cli;
#[cfg(test)]
mod messages;
#[cfg(test)]
mod schemas;

use std::process::ExitCode;

// dlmalloc replaces musl's allocator, which accounts for a third of the time to apply a change
// among thousands of peers.
#[global_allocator]
static ALLOCATOR: dlmalloc::GlobalDlmalloc = dlmalloc::GlobalDlmalloc;

fn main() -> ExitCode {
    if kubectl_heddle::is_called() {
        kubectl_heddle::run()
    } else if provision::intercept_question() {
        ExitCode::FAILURE
    } else {
        cli::Cli::from_arguments().run()
    }
}
