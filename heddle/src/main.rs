//! `heddle`: the node daemon and the commands that operate it. When invoked as `kubectl-heddle`, it
//! acts as a kubectl plugin. It is also the program through which the ssh clients of
//! `heddle provision` ask for passwords.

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
    } else if let Some(question) = provision::Question::of_ssh() {
        question.ask()
    } else {
        cli::Cli::from_arguments().run()
    }
}
