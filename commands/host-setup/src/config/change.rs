//! `heddle config set` and `unset`. All checks run before the file is replaced; the firewall and
//! the daemon are updated afterwards.

use std::fs::{self, File};
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Failure, Result, print, print_error};
use host_facts::Setting;
use host_facts::differences::ChangedSetting;
use itertools::Itertools;
use local_node::{api, client};
use node_api::config::{Config, ConfigText, EncryptionLevel, SettingKey};
use node_api::host::identity::StoredIdentity;
use node_api::ports;
use node_api::status::About;
use node_host::host_addresses;
use overlay_daemon::commands::check_change_offline;
use toml::Table;

use super::check::check_files;
use super::file::check_not_kubernetes;
use super::reload::RunningDaemon;
use super::{advice, effects, encryption};
use crate::settings::{Settings, UNIT_CONFIG};
use crate::tunnels::{self, TRUSTED_NETWORKS};
use crate::{VERSION, firewall};

/// A setting's key, and its new value as the operator typed it. A value of `None` removes the
/// setting.
pub type Edit = (SettingKey, Option<String>);

#[derive(Clone, Copy, Debug, Default, Args)]
pub struct ChangeOptions {
    /// Apply the change even if it can disconnect containers, and restart the daemon to apply it
    #[arg(long)]
    pub(crate) force: bool,
    /// Do not open ports in ufw or firewalld
    #[arg(long)]
    pub(crate) no_firewall: bool,
    /// `heddle provision` makes the same change on the other hosts.
    #[arg(long, hide = true)]
    pub(crate) on_all_hosts: bool,
}

/// Edits the configuration file, and applies it to this host.
pub async fn change(edits: Vec<Edit>, options: ChangeOptions, settings: &Settings) -> Result {
    Change { edits, options }.apply(settings).await
}

/// A dry run of [`change`]. Skips each `wanted` setting that already has its value both in the file
/// and in the running daemon. Returns the resulting configuration, and the settings that would
/// change.
pub async fn preview(
    wanted: &[Setting],
    settings: &Settings,
) -> Result<(Config, Vec<ChangedSetting>)> {
    let edit = |setting: &Setting| (setting.key.clone(), Some(setting.value.clone()));
    let mut change = Change {
        edits: wanted.iter().map(edit).collect(),
        options: ChangeOptions::default(),
    };
    let old_text = settings.read_text()?;
    let (old, new) = (load(&old_text, settings)?, change.edit(&old_text)?);
    let new_config = load(&new, settings)?;
    // Ignore a daemon of another release: it may not know these keys, and `heddle provision`
    // upgrades it before changing the settings.
    let is_current = client::daemon_version(&old.run_dir)
        .await
        .is_ok_and(|it| it == VERSION);
    let daemon = if is_current {
        RunningDaemon::find(settings, &old, &new).await?
    } else {
        None
    };
    let (old_values, values) = (Table::try_from(&old)?, Table::try_from(&new_config)?);
    let running = daemon.as_ref().map(RunningDaemon::settings);
    change.check_not_overridden(settings)?;
    change.edits.retain(|(key, _)| {
        key.find(&old_values) != key.find(&values)
            || running.is_some_and(|running| key.find(running) != key.find(&values))
    });
    if !change.edits.is_empty() {
        new_config
            .check_mistakes()
            .map_err(Failure::configuration)?;
        check_files(&new_config)?;
        if old_text.names_cluster() {
            check_safe_to_apply(daemon.as_ref(), Some(&old), &new_config).await?;
        }
    }
    let describe = |key: &SettingKey| ChangedSetting {
        key: key.to_string(),
        old_value: key.find(&old_values).map(ToString::to_string),
        is_shared: advice::is_needed_everywhere(key),
    };
    Ok((new_config, change.keys().map(describe).collect()))
}

struct Change {
    edits: Vec<Edit>,
    options: ChangeOptions,
}

impl Change {
    async fn apply(&self, settings: &Settings) -> Result {
        let _lock = lock(&settings.config)?;
        let old_text = settings.read_text()?;
        if !self.options.force {
            check_not_kubernetes(settings, &old_text)?;
        }
        let text = self.edit(&old_text)?;
        self.check_not_overridden(settings)?;
        let new = load(&text, settings)?;
        new.check_mistakes().map_err(Failure::configuration)?;
        let warnings = check_files(&new)?;
        // The old file may be invalid, and this change may be the fix.
        let old = settings.load().ok();
        let current = old.as_ref().unwrap_or(&new);
        let daemon = RunningDaemon::find(settings, current, &text).await?;
        let is_of_this_node = daemon.is_some()
            || (old_text.names_cluster() && is_node_file(&settings.config, current));
        if is_of_this_node && !self.options.force {
            check_safe_to_apply(daemon.as_ref(), old.as_ref(), &new).await?;
        }

        let is_edited = text.reveal() != old_text.reveal();
        let is_unapplied_edit = !is_edited && daemon.as_ref().is_some_and(|it| !it.is_up_to_date());
        let has_other_ports = old
            .as_ref()
            .is_none_or(|old| firewall::needs_update(old, &new));
        let changes_firewall =
            is_of_this_node && !self.options.no_firewall && (has_other_ports || is_unapplied_edit);
        if is_edited {
            text.write_keeping_permissions()?;
        }
        let outcome = async {
            if changes_firewall {
                firewall::open(&new, tunnels::expected_mode(&new)).await?;
            }
            self.reload(daemon, &new, &text).await
        };
        let state = match outcome.await {
            Err(failure) if is_edited => {
                undo(&old_text, old.as_ref().filter(|_| changes_firewall)).await?;
                return Err(failure);
            }
            outcome => outcome?,
        };

        self.print_values(&new, is_edited)?;
        print(state)?;
        if let Some(level) = self.former_encryption() {
            print(&format!("note: {}", encryption::meaning(level, &new)))?;
        }
        if is_edited {
            self.print_advice(&new, &text)?;
        }
        if is_edited && text.names_cluster() {
            self.print_effects(old.as_ref(), &new);
        }
        for warning in warnings {
            print_error(&format!("warning: {warning}"));
        }
        if is_of_this_node {
            self.print_daemon_warnings(&new).await;
        }
        Ok(ExitCode::SUCCESS)
    }

    fn keys(&self) -> impl Iterator<Item = &SettingKey> {
        self.edits.iter().map(|(key, _)| key)
    }

    fn former_encryption(&self) -> Option<EncryptionLevel> {
        let mut edits = self.edits.iter();
        edits.find_map(|(key, value)| encryption::former_value(key, value.as_deref()))
    }

    fn edit(&self, old: &ConfigText) -> Result<ConfigText> {
        let mut text = old.clone();
        // The legacy value `encryption = "preferred"` means that no network is trusted. A
        // `trusted_networks` list in the file would override that, so remove the list.
        if self.former_encryption() == Some(EncryptionLevel::Preferred) {
            text.unset(TRUSTED_NETWORKS)?;
        }
        for (key, value) in &self.edits {
            let edited = match value {
                Some(value) => text.assign(key, value),
                None => text.remove(key),
            };
            edited.map_err(Failure::configuration)?;
        }
        Ok(text)
    }

    /// Fails if an environment variable or option overrides a changed key, since validation would
    /// then not see the new value.
    fn check_not_overridden(&self, settings: &Settings) -> Result<()> {
        let options = Table::try_from(settings)?;
        for key in self.keys() {
            if let Some(variable) = key.overriding_variable() {
                return Err(Failure::configuration(format!(
                    "\"{key}\": the environment variable {variable} overrides it: unset the variable first"
                )));
            }
            if key.find(&options).is_some() {
                let option = key.top_level().replace('_', "-");
                return Err(Failure::usage(format!(
                    "\"{key}\": the option --{option} overrides it: leave the option out"
                )));
            }
        }
        Ok(())
    }

    /// Makes the running daemon, if any, load the file. Returns a line of output that says whether
    /// the change has taken effect.
    async fn reload(
        &self,
        daemon: Option<RunningDaemon>,
        new: &Config,
        text: &ConfigText,
    ) -> Result<&'static str> {
        match daemon {
            Some(daemon) => match daemon.apply(new, text).await? {
                Some(applied) => self.compare(new, &applied),
                None => Ok("not applied yet: restart the daemon"),
            },
            None if text.names_cluster() => {
                Ok("not applied yet: no daemon is running with this file")
            }
            None if self.options.on_all_hosts => Ok("this applies once the host is a node"),
            None => Ok("not applied yet: run `heddle init` or `heddle join`"),
        }
    }

    /// Returns a line of output that says whether the daemon uses the new values. `applied` holds
    /// the daemon's settings.
    fn compare(&self, new: &Config, applied: &Table) -> Result<&'static str> {
        let wanted = Table::try_from(new)?;
        if self
            .keys()
            .all(|key| key.find(&wanted) == key.find(applied))
        {
            return Ok("applied on this host");
        }
        Ok("not applied: an option or an environment variable of the daemon overrides the file")
    }

    /// Prints the new values. They come from the parsed configuration, so secrets are redacted.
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

    /// Prints the daemon's warnings that relate to the changed keys. A valid value may still not
    /// work on this host: for example, another program may be using the port.
    async fn print_daemon_warnings(&self, new: &Config) {
        let Ok(status) = api::status(new).await else {
            return;
        };
        let subjects = self.keys().filter_map(warning_subject).collect_vec();
        for warning in status.warnings {
            if subjects.contains(&warning.about) {
                print_error(&format!("warning: {}: {}", warning.text, warning.remedy));
            }
        }
    }

    /// Warns about the effects of removing settings. We don't refuse the removal, because scripts
    /// rely on `unset` succeeding.
    fn print_effects(&self, old: Option<&Config>, new: &Config) {
        let removals = self.edits.iter().filter(|(_, value)| value.is_none());
        for effect in removals.filter_map(|(key, _)| effects::of_removal(key, old, new)) {
            print_error(&format!("warning: {effect}"));
        }
    }

    fn print_advice(&self, new: &Config, text: &ConfigText) -> Result<()> {
        let notes = self
            .keys()
            .filter(|key| !(self.options.on_all_hosts && advice::is_inherited(key)))
            .filter_map(|key| advice::of(key, new, text.names_cluster()));
        for note in notes.unique() {
            print(&format!("note: {note}"))?;
        }
        Ok(())
    }
}

fn load(text: &ConfigText, settings: &Settings) -> Result<Config> {
    text.load_with_placeholders(settings, host_addresses)
        .map_err(Failure::configuration)
}

/// The subject under which the daemon files its warnings about this setting. Subjects are stable
/// across releases, so this also works with a daemon of another version.
fn warning_subject(key: &SettingKey) -> Option<About> {
    match key.to_string().as_str() {
        "cluster_cidrs" => Some(About::ADDRESSES),
        "electors" => Some(About::new("gossip")),
        "network_policy" | "trusted_resolvers" => Some(About::new("policy")),
        name if ports::ALL.iter().any(|(port, _)| port.key == name) => Some(About::PORTS),
        _ => None,
    }
}

/// Restores the file and, if `firewall_config` is given, the firewall rules.
async fn undo(old_text: &ConfigText, firewall_config: Option<&Config>) -> Result<()> {
    old_text.write_keeping_permissions()?;
    if let Some(config) = firewall_config
        && let Err(failure) = firewall::open(config, tunnels::expected_mode(config)).await
    {
        print_error(&format!("warning: cannot restore the firewall: {failure}"));
    }
    Ok(())
}

/// Whether this host's stopped daemon will read `file` when it starts. If the default configuration
/// file names a cluster, we assume that any other file is meant for another host. Otherwise, we
/// assume so only if the state directory holds no node identity.
fn is_node_file(file: &Path, config: &Config) -> bool {
    let unit_file = Path::new(UNIT_CONFIG);
    if ConfigText::read(unit_file).is_ok_and(|text| text.names_cluster()) {
        file.canonicalize().ok() == unit_file.canonicalize().ok()
    } else {
        StoredIdentity::load(&config.state_dir).is_some()
    }
}

/// Serializes concurrent changes. Locks the directory, because the file itself gets replaced.
fn lock(file: &Path) -> Result<File> {
    let target = file.canonicalize().or_else(|_| std::path::absolute(file));
    let locked = target.and_then(|file| {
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

/// Fails if the daemon would refuse to reload the new configuration, or if the change requires
/// WireGuard and this node cannot start WireGuard.
async fn check_safe_to_apply(
    daemon: Option<&RunningDaemon>,
    old: Option<&Config>,
    new: &Config,
) -> Result<()> {
    match (daemon, old) {
        (Some(daemon), _) => daemon.check_reload_allowed()?,
        (None, Some(old)) if StoredIdentity::load(&old.state_dir).is_some() => {
            check_change_offline(old, new).map_err(Failure::configuration)?;
        }
        (None, _) => {}
    }
    match old {
        Some(old) => encryption::check_change(old, new).await,
        None => Ok(()),
    }
}
