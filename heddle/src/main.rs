//! `heddle`: the node daemon and the commands that operate it. When invoked as `kubectl-heddle`, it
//! acts as a kubectl plugin. It is also the `SSH_ASKPASS` program of the ssh clients that
//! `heddle provision` starts.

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
