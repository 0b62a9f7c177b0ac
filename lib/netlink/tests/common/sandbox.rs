//! Runs each test in a new, unnamed network namespace, which the kernel deletes with the thread.
use std::panic::resume_unwind;
use std::process::{Command, ExitCode};
use std::thread;

use netlink::netns::Netns;
use nix::sched::{CloneFlags, unshare};
use trials::{Speed, trial};

/// A test: its name and its function.
pub type Case = (&'static str, fn());

/// Runs the cases with the arguments of `cargo test`. All need namespaces and `programs`; `lacks`
/// says what else the machine lacks for the case of a name.
pub fn main(
    cases: impl IntoIterator<Item = Case>,
    programs: &[&str],
    lacks: fn(&str) -> Option<String>,
) -> ExitCode {
    let arguments = trials::arguments();
    let missing_for_all = missing(programs);
    let trials = cases.into_iter().map(|(name, body)| {
        let missing_for_all = missing_for_all.clone();
        let missing = move || missing_for_all.clone().or_else(|| lacks(name));
        trial(&arguments, name, Speed::Quick, missing, move || {
            in_new_netns(body);
            Ok(())
        })
    });
    libtest_mimic::run(&arguments, trials.collect()).exit_code()
}

/// The missing requirement of the tests, if any.
fn missing(programs: &[&str]) -> Option<String> {
    let made = thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET));
    if let Err(errno) = made.join().unwrap() {
        return Some(format!("no network namespace can be made: {errno}"));
    }
    let absent = |program: &&&str| command(program).arg("-V").output().is_err();
    let program = programs.iter().find(absent)?;
    Some(format!("there is no program {program}"))
}

/// Runs `body` on a thread in a new network namespace; a panic of the thread is passed on.
pub fn in_new_netns<T: Send + 'static>(body: impl FnOnce() -> T + Send + 'static) -> T {
    let thread = thread::spawn(|| {
        unshare(CloneFlags::CLONE_NEWNET).unwrap();
        body()
    });
    thread.join().unwrap_or_else(|panic| resume_unwind(panic))
}

/// Another network namespace, which exists as long as the returned value.
pub fn another_netns() -> Netns {
    in_new_netns(|| Netns::current().unwrap())
}

#[allow(
    clippy::disallowed_methods,
    reason = "the judges are the system's own programs"
)]
fn command(program: &str) -> Command {
    Command::new(program)
}

/// The output of a program that runs in the namespace of the calling thread, or its error.
pub fn try_run(program: &str, words: &[&str]) -> Result<String, String> {
    let output = command(program).args(words).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
    }
}

/// The output of a program; panics if it fails.
#[track_caller]
pub fn run(program: &str, words: &[&str]) -> String {
    match try_run(program, words) {
        Ok(text) => text,
        Err(complaint) => panic!("{program} {}: {complaint}", words.join(" ")),
    }
}
