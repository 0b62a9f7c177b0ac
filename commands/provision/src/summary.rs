//! The progress messages for the steps, and the table with each host's result.

use cli_common::output::{Result, UNLIMITED_COLUMNS, print, table};
use host_facts::Setting;
use host_facts::differences::ChangedSetting;
use itertools::Itertools;

use crate::Options;
use crate::plan::{Action, Step};
use crate::survey::SurveyedHost;
use crate::terminal::report;

/// An action's progress message, and the words that follow "cannot" if the action fails.
pub fn activity(action: Action) -> (&'static str, &'static str) {
    match action {
        Action::Create => ("creating the cluster", "create the cluster"),
        Action::Join { .. } => ("joining", "join"),
        Action::Upgrade => ("upgrading", "upgrade"),
        Action::Downgrade => ("downgrading", "downgrade"),
        Action::Repair => ("repairing", "repair it"),
        Action::Configure => ("changing the settings", "change the settings"),
        Action::StartTunnels => ("starting WireGuard", "start WireGuard"),
        Action::RequireEncryption => ("requiring encryption", "require encryption"),
        Action::Trust => (
            "changing the trusted networks",
            "change the trusted networks",
        ),
        Action::CreateNetworks => ("setting up networks", "set up the networks"),
    }
}

/// The word in a host's row of the table: first for a dry run, then for a real run.
fn results(action: Action) -> (&'static str, &'static str) {
    match action {
        Action::Create => ("would create the cluster", "created"),
        Action::Join { .. } => ("would join", "joined"),
        Action::Upgrade => ("would be upgraded", "upgraded"),
        Action::Downgrade => ("would be downgraded", "downgraded"),
        Action::Repair => ("would be repaired", "repaired"),
        _ => ("would be reconfigured", "reconfigured"),
    }
}

/// The arguments of `--set` that change something on this host.
pub fn changed_settings<'a>(
    host: &'a SurveyedHost,
    options: &'a Options,
) -> impl Iterator<Item = (&'a Setting, &'a ChangedSetting)> {
    options.description.settings.iter().filter_map(|setting| {
        let mut changed = host.differences.settings.iter();
        Some((
            setting,
            changed.find(|it| it.key == setting.key.to_string())?,
        ))
    })
}

/// Prints each difference, and then the table.
pub fn print_plan(hosts: &[SurveyedHost], options: &Options, needed: &[Step]) -> Result<()> {
    for (index, host) in hosts.iter().enumerate() {
        let actions = needed.iter().filter(|step| step.host == index);
        for action in actions.map(|step| step.action).unique() {
            for change in changes(action, host, options) {
                report(&host.name, &format!("would {change}"));
            }
        }
    }
    print_table(hosts, |host| {
        main_action(needed, host).map_or("unchanged", |action| results(action).0)
    })
}

/// Describes an action's changes for a dry run, each as a phrase that follows "would".
fn changes(action: Action, host: &SurveyedHost, options: &Options) -> Vec<String> {
    let differences = &host.differences;
    let set = |(setting, changed): (&Setting, &ChangedSetting)| {
        let old = changed.old_value.as_deref().unwrap_or("not set");
        format!("set {setting} (now {old})")
    };
    match action {
        Action::Upgrade | Action::Downgrade => {
            let old = host.versions().next().unwrap_or("a damaged binary");
            vec![format!(
                "replace {old} with this build of {}",
                host.wanted_version
            )]
        }
        Action::Repair => differences.all_repairs(),
        Action::Configure => changed_settings(host, options).map(set).collect(),
        Action::CreateNetworks => {
            let created = differences
                .networks
                .iter()
                .map(|it| format!("create the network {it}"));
            let changed = differences
                .port_lists
                .iter()
                .map(|it| format!("change the ports to {it}"));
            created.chain(changed).collect()
        }
        _ => vec![activity(action).1.to_owned()],
    }
}

/// Prints the table with each host's result. `needed` holds the steps that the hosts still need.
pub fn print_result(
    hosts: &[SurveyedHost],
    needed: &[Step],
    done: &[Step],
    failed: Option<usize>,
) -> Result<()> {
    print_table(hosts, |host| match main_action(done, host) {
        _ if failed == Some(host) => "failed",
        Some(action) => results(action).1,
        None if main_action(needed, host).is_some() => "not tried",
        None => "unchanged",
    })
}

fn main_action(steps: &[Step], host: usize) -> Option<Action> {
    let own = steps.iter().filter(|step| step.host == host);
    own.map(|step| step.action).min()
}

fn print_table(hosts: &[SurveyedHost], result: impl Fn(usize) -> &'static str) -> Result<()> {
    let row = |(index, host): (usize, &SurveyedHost)| [host.name.to_string(), result(index).into()];
    let rows = hosts.iter().enumerate().map(row).collect_vec();
    print(table(UNLIMITED_COLUMNS, &rows).trim_end())
}
