//! `heddle config set` and `unset`. All checks come before the file is replaced.

use std::fs::{self, File};
use std::path::Path;
use std::process::ExitCode;
use std::{env, io};

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use diagnosis::firewall::openings;
use itertools::Itertools;
use node_api::config::{Config, ConfigText, MembershipKind, SettingKey};
use node_api::host::identity::StoredIdentity;
use node_api::state_files;
use node_host::host_addresses;
use overlay_daemon::commands::check_change_offline;
use toml::Table;

use super::reload::RunningDaemon;
use super::{advice, check_files};
use crate::cli::systemd::UNIT_CONFIG;
use crate::cli::{Settings, firewall};

/// The limit for a value on standard input, in bytes.
const MAX_INPUT: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, Args)]
pub struct ChangeOptions {
    /// Also make a change that can cut containers off, and restart the daemon for it
    #[arg(long)]
    force: bool,
    /// Open nothing in ufw or firewalld
    #[arg(long)]
    no_firewall: bool,
}

pub struct Change {
    /// Each key with its typed value; `None` removes it.
    edits: Vec<(SettingKey, Option<String>)>,
    options: ChangeOptions,
}

impl Change {
    pub fn set(pairs: &[String], options: ChangeOptions) -> Result<Self> {
        if !pairs.len().is_multiple_of(2) {
            return Err(Failure::usage(
                "each key takes one value: separate the items of a list with commas, and quote a value with spaces",
            ));
        }
        let mut edits = Vec::new();
        for (key, value) in pairs.iter().tuples() {
            let value = if value == "-" {
                read_value()?
            } else {
                value.clone()
            };
            edits.push((SettingKey::new(key), Some(value)));
        }
        Ok(Self { edits, options })
    }

    pub fn unset(keys: &[String], options: ChangeOptions) -> Self {
        let edits = keys
            .iter()
            .map(|key| (SettingKey::new(key), None))
            .collect();
        Self { edits, options }
    }

    pub(in crate::cli) async fn apply(&self, settings: &Settings) -> Result {
        let file = &settings.config;
        let _lock = lock(file)?;
        let old_text = ConfigText::read(file).map_err(Failure::configuration)?;
        if !self.options.force {
            expect_host(settings, &old_text)?;
        }
        let text = self.edit(&old_text)?;
        let new = text
            .parse_with_placeholders(host_addresses)
            .map_err(Failure::configuration)?;
        let warnings = check_files(&new)?;
        // The change may be the repair of an invalid file.
        let old = settings.load().ok();
        let daemon = RunningDaemon::find(settings, old.as_ref().unwrap_or(&new), &text).await?;
        // Another file may be meant for another host.
        let is_of_this_node =
            daemon.is_some() || (file == Path::new(UNIT_CONFIG) && old_text.names_cluster());
        if is_of_this_node && !self.options.force {
            expect_harmless(daemon.as_ref(), old.as_ref(), &new)?;
        }

        let is_edited = text.reveal() != old_text.reveal();
        let is_unapplied_edit = !is_edited && daemon.as_ref().is_some_and(|it| !it.is_up_to_date());
        let has_other_ports = old
            .as_ref()
            .is_none_or(|old| openings(old) != openings(&new));
        if is_of_this_node && !self.options.no_firewall && (has_other_ports || is_unapplied_edit) {
            firewall::open(&new).await?;
        }
        if is_edited {
            text.write_keeping_permissions()?;
        }
        let state = match daemon {
            Some(daemon) => match daemon.apply(&new, &text, &old_text).await? {
                Some(in_force) => self.compare(&new, &in_force)?,
                None => "not in force yet: restart the daemon",
            },
            None if text.names_cluster() => "not in force yet: no daemon runs with this file",
            None => "not in force yet: run `heddle init` or `heddle join`",
        };
        self.print_values(&new, is_edited)?;
        print(state)?;
        if is_edited {
            for note in self
                .keys()
                .filter_map(|key| advice::of(key, &new, text.names_cluster()))
                .unique()
            {
                print(&format!("note: {note}"))?;
            }
        }
        for warning in warnings {
            print_error(&format!("warning: {warning}"));
        }
        Ok(ExitCode::SUCCESS)
    }

    fn keys(&self) -> impl Iterator<Item = &SettingKey> {
        self.edits.iter().map(|(key, _)| key)
    }

    fn edit(&self, old: &ConfigText) -> Result<ConfigText> {
        let mut text = old.clone();
        for (key, value) in &self.edits {
            let edited = match value {
                Some(value) => text.assign(key, value),
                None => text.remove(key),
            };
            edited.map_err(Failure::configuration)?;
            // The validation would see the variable instead of the new value.
            let variable = format!("HEDDLE_{}", key.top_level().to_uppercase());
            if env::var_os(&variable).is_some() {
                return Err(Failure::configuration(format!(
                    "\"{key}\": the environment variable {variable} overrides it: unset the variable first"
                )));
            }
        }
        Ok(text)
    }

    /// Says whether the daemon's settings have the new values.
    fn compare(&self, new: &Config, in_force: &Table) -> Result<&'static str> {
        let wanted = Table::try_from(new)?;
        if self
            .keys()
            .all(|key| key.find(&wanted) == key.find(in_force))
        {
            return Ok("in force on this host");
        }
        Ok("not in force: an option or an environment variable of the daemon overrides the file")
    }

    /// The values come from the parsed configuration, which redacts secrets.
    fn print_values(&self, new: &Config, is_edited: bool) -> Result<()> {
        let values = Table::try_from(new)?;
        let verb = if is_edited { "saved" } else { "unchanged" };
        for key in self.keys() {
            match key.find(&values) {
                Some(value) => print(&format!("{verb}: {key} = {value}"))?,
                None => print(&format!("{verb}: {key} is not set"))?,
            }
        }
        Ok(())
    }
}

fn read_value() -> Result<String> {
    let text = io::read_to_string(io::Read::take(io::stdin(), MAX_INPUT + 1))?;
    if text.len() as u64 > MAX_INPUT {
        return Err(Failure::usage(format!(
            "standard input has more than {MAX_INPUT} bytes: pass only the value"
        )));
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Makes concurrent changes take turns. The file itself is replaced, so its directory is locked.
fn lock(file: &Path) -> Result<File> {
    let locked = std::path::absolute(file).and_then(|file| {
        let path = file.parent().unwrap_or(&file);
        fs::create_dir_all(path)?;
        let directory = File::open(path)?;
        directory.lock()?;
        Ok(directory)
    });
    locked.map_err(|error| {
        Failure::new(format!(
            "cannot change {}: {error}: check the path, and run this command with sudo",
            file.display()
        ))
    })
}

/// Fails in Heddle's pod, and on its node, which has the pod's state but no configuration.
pub(super) fn expect_host(settings: &Settings, text: &ConfigText) -> Result<()> {
    let has_state = state_files::KUBERNETES
        .path(&Config::default().state_dir)
        .exists();
    let is_on_node =
        has_state && settings.config == Path::new(UNIT_CONFIG) && !text.names_cluster();
    if is_on_node
        || settings
            .load()
            .is_ok_and(|config| config.membership == MembershipKind::Kubernetes)
    {
        return Err(Failure::configuration(
            "on Kubernetes, the settings come from the Helm chart or the ConfigMap: run `helm upgrade heddle CHART --reuse-values --set config.KEY=VALUE`, or use --force for a daemon outside a pod",
        ));
    }
    Ok(())
}

/// Fails for a change that a reload would refuse.
fn expect_harmless(
    daemon: Option<&RunningDaemon>,
    old: Option<&Config>,
    new: &Config,
) -> Result<()> {
    match (daemon, old) {
        (Some(daemon), _) => daemon.expect_consent(),
        (None, Some(old)) if StoredIdentity::load(&old.state_dir).is_some() => {
            check_change_offline(old, new).map_err(Failure::configuration)
        }
        (None, _) => Ok(()),
    }
}
