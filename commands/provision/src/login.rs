//! Logs in to all hosts in parallel, except for those where ssh has to prompt the operator.

use std::collections::HashSet;

use cli_common::output::Result;
use itertools::Itertools;

use crate::Destination;
use crate::parallel::in_parallel;
use crate::shell::Shell;
use crate::ssh::Ssh;
use crate::terminal::report;

/// The maximum number of parallel logins. By default, a jump host's sshd starts dropping new
/// connections once ten are waiting to authenticate (`MaxStartups`).
const LOGINS: usize = 10;

/// Returns the shells in the order of `names`.
///
/// For each jump host, we log in to one host behind it before the others. That login may open a
/// shared connection (`ControlMaster`), and it shows whether ssh prompts the operator. If ssh does
/// prompt, we log in to the remaining hosts one at a time. Parallel logins would each be aborted at
/// the prompt, and the jump host's sshd penalises a client for that.
pub fn connect_all(names: &[Destination]) -> Vec<Result<Shell>> {
    let mut results = Vec::new();
    let mut proxies = HashSet::new();
    let mut waves = [Vec::new(), Vec::new()];
    for (index, client) in in_parallel(names, Ssh::of).into_iter().enumerate() {
        report(&names[index], "connecting");
        match client {
            Ok(ssh) => {
                let follows = ssh.proxy().is_some_and(|it| !proxies.insert(it.to_owned()));
                waves[usize::from(follows)].push((index, ssh));
            }
            Err(failure) => results.push((index, Err(failure))),
        }
    }
    let mut asking_proxies = HashSet::new();
    for group in waves.iter().flat_map(|wave| wave.chunks(LOGINS)) {
        let attempts = in_parallel(group, |(_, ssh)| {
            if ssh.proxy().is_some_and(|it| asking_proxies.contains(it)) {
                return None;
            }
            Shell::connect_without_questions(ssh).transpose()
        });
        for ((index, ssh), attempt) in group.iter().zip(attempts) {
            let shell = attempt.unwrap_or_else(|| {
                asking_proxies.extend(ssh.proxy());
                Shell::connect(ssh)
            });
            results.push((*index, shell));
        }
    }
    let sorted = results.into_iter().sorted_by_key(|(index, _)| *index);
    sorted.map(|(_, shell)| shell).collect()
}
