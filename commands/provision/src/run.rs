//! Carries out a run, from the first connection to the summary.

use std::thread;
use std::time::{Duration, Instant};

use cli_common::output::{Failure, Result, exit_code, print_error};
use itertools::Itertools;

use crate::fleet::{Fleet, HostFailure, INSPECT};
use crate::options::TRUSTED_NETWORKS;
use crate::plan::{Action, Step, check_all_listed, plan};
use crate::survey::SurveyedHost;
use crate::terminal::report;
use crate::{Binaries, Options, diagnosis, pending, summary};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const CRASHES: &str =
    "its daemon keeps exiting: see `journalctl -u heddle` on it, or provision a build that works";

type Outcome = std::result::Result<(), HostFailure>;

struct Run<'a> {
    fleet: Fleet<'a>,
    done: Vec<Step>,
}

/// Provisions the hosts. The exit code is 0 if all hosts end up in the requested state, reach each
/// other, and pass `heddle doctor`. Each host gets the first entry of `binaries` that is built for
/// its architecture.
pub fn run(options: &Options, binaries: &[Binaries]) -> Result {
    let mut fleet = Fleet::open(options, binaries)?;
    fleet.find_detours(&plan(&fleet.surveys, options)?)?;
    let steps = plan(&fleet.surveys, options)?;
    check_steps(&mut fleet, &steps)?;
    check_all_listed(&fleet.surveys, options)?;
    if options.dry_run {
        let needed = needed_steps(&fleet, &steps);
        summary::print_plan(&fleet.surveys, options, &needed)?;
        let is_healthy = diagnosis::print(&mut fleet, Duration::ZERO);
        // If a dry run has pending steps, those steps may solve the problems, so it succeeds.
        return Ok(exit_code(is_healthy || !needed.is_empty()));
    }

    let mut run = Run {
        fleet,
        done: Vec::new(),
    };
    let outcome = steps.iter().try_for_each(|step| run.apply(*step));
    let stop = outcome.and_then(|()| run.verify()).err();
    let Run { mut fleet, done } = run;
    let failed = stop.as_ref().map(|stop| stop.host);
    summary::print_result(&fleet.surveys, &needed_steps(&fleet, &steps), &done, failed)?;
    let patience = if done.is_empty() || stop.is_some() {
        Duration::ZERO
    } else {
        options.timeout()
    };
    let is_healthy = diagnosis::print(&mut fleet, patience);
    if let Some(stop) = &stop {
        print_error(&stop.failure.to_string());
        print_error("once that is fixed, run the same command again to continue");
    }
    Ok(exit_code(stop.is_none() && is_healthy))
}

/// Checks on each host that its planned upgrade or downgrade can work. Except in a downgrade, also
/// gathers the hosts' differences.
fn check_steps(fleet: &mut Fleet, steps: &[Step]) -> Result<()> {
    if fleet.options.downgrade {
        fleet.on_each("downgrade", |index, host, survey| {
            if steps.contains(&Action::Downgrade.on(index)) && is_newer_release(survey) {
                host.check_downgrade()?;
            }
            Ok(())
        })?;
        return Ok(());
    }
    fleet.on_each("upgrade", |index, host, _| {
        if steps.contains(&Action::Upgrade.on(index)) {
            host.check_configuration()?;
        }
        Ok(())
    })?;
    fleet.on_each("change it", |_, host, survey| {
        survey.differences = host.differences()?;
        Ok(())
    })?;
    Ok(())
}

fn needed_steps(fleet: &Fleet, steps: &[Step]) -> Vec<Step> {
    let is_needed = |step: &&Step| {
        step.action
            .is_needed(&fleet.surveys[step.host], fleet.options)
    };
    steps.iter().filter(is_needed).copied().dedup().collect()
}

/// Whether the binary that printed the facts is newer than the wanted one.
fn is_newer_release(survey: &SurveyedHost) -> bool {
    installer::is_newer(&survey.facts.version, &survey.wanted_version)
}

impl Run<'_> {
    fn apply(&mut self, step: Step) -> Outcome {
        let Step { host, action } = step;
        let options = self.fleet.options;
        if !action.is_needed(&self.fleet.surveys[host], options) {
            return Ok(());
        }
        if action == Action::RequireEncryption {
            self.await_tunnels()?;
        }
        if action == Action::Upgrade {
            self.check_upgraded_hosts()?;
        }
        let (progress, goal) = summary::activity(action);
        report(&self.fleet.surveys[host].name, progress);
        let token = match action {
            Action::Join { issuer } => {
                let token = self.fleet.hosts[issuer].create_token();
                token.map_err(|cause| self.fleet.failure(issuer, "create a token", &cause))?
            }
            _ => String::new(),
        };
        let changed = self.change(step, &token);
        // Refresh even after a failure, so that the summary describes the host as it is. The node
        // name may have changed too: `join` adds a suffix to a duplicate hostname.
        let refreshed = self.refresh(host);
        changed.map_err(|cause| self.fleet.failure(host, goal, &cause))?;
        self.done.push(step);
        refreshed.map_err(|cause| self.fleet.failure(host, INSPECT, &cause))?;
        match self.fleet.surveys[host].differences.settings.first() {
            Some(setting) if action == Action::Configure => {
                let cause = format!(
                    "an option or an environment variable of its daemon overrides \"{}\": see `systemctl cat heddle`",
                    setting.key
                );
                Err(self.fleet.failure(host, goal, &Failure::new(cause)))
            }
            _ => Ok(()),
        }
    }

    /// Fails if the daemon has restarted on any host that this run has already upgraded. This keeps
    /// a crashing build from being rolled out to more hosts.
    fn check_upgraded_hosts(&mut self) -> Outcome {
        let upgrades = self.done.iter().filter(|it| it.action == Action::Upgrade);
        let upgraded = upgrades.map(|step| step.host).collect_vec();
        self.fleet.on_each("upgrade", |index, host, _| {
            if upgraded.contains(&index) && host.facts()?.recent_restarts > 0 {
                return Err(Failure::new(CRASHES));
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Carries out one step on its host. Only [`Action::Join`] uses `token`.
    fn change(
        &mut self,
        Step {
            host: index,
            action,
        }: Step,
        token: &str,
    ) -> Result<()> {
        let options = self.fleet.options;
        if matches!(action, Action::Configure | Action::StartTunnels) {
            // Repeat this check, because a daemon that was down at the start of the run could not
            // report its peers at that time.
            check_all_listed(&self.fleet.surveys, options)?;
        }
        let (host, survey) = (&mut self.fleet.hosts[index], &self.fleet.surveys[index]);
        let differences = &survey.differences;
        match action {
            Action::Create => host.init(),
            Action::Join { .. } => host.join(token),
            // Start a stopped daemon first. `heddle upgrade` verifies the new daemon, and rolls
            // back on failure, only if a daemon was running before.
            Action::Upgrade if survey.facts.daemon.is_none() && !survey.facts.is_unit_started => {
                host.start_daemon()?;
                host.upgrade(survey.has_other_networks(options))
            }
            Action::Upgrade | Action::Trust => host.upgrade(survey.has_other_networks(options)),
            Action::Downgrade if is_newer_release(survey) => host.downgrade(),
            Action::Downgrade => host.replace(),
            Action::Repair => {
                report(&survey.name, &differences.all_repairs().join("\n"));
                host.repair(differences.closed_firewall.is_some())
            }
            Action::Configure => {
                let changed = summary::changed_settings(survey, options);
                let pairs = changed.flat_map(|(it, _)| [it.key.to_string(), it.value.clone()]);
                host.set(&pairs.collect_vec())
            }
            Action::StartTunnels => {
                if let Some(list) = &survey.facts.trusted_networks {
                    let list = list.iter().join(",");
                    let note =
                        format!("{TRUSTED_NETWORKS} was [{list}], and stays empty from now on");
                    report(&survey.name, &note);
                }
                host.set(&[TRUSTED_NETWORKS, "[]"])
            }
            Action::RequireEncryption => host.set(&["encryption", "required"]),
            Action::CreateNetworks => host.create_networks(),
        }
    }

    fn refresh(&mut self, index: usize) -> Result<()> {
        let (host, survey) = (&mut self.fleet.hosts[index], &mut self.fleet.surveys[index]);
        if !host.shell.is_open() {
            return Ok(());
        }
        survey.facts = host.facts()?;
        if !self.fleet.options.downgrade {
            survey.differences = host.differences()?;
        }
        Ok(())
    }

    /// Waits until each host is ready, reaches all other listed hosts, and encrypts all traffic
    /// that needs encryption.
    fn verify(&mut self) -> Outcome {
        if !self.done.is_empty() {
            self.fleet.refresh_facts()?;
        }
        self.wait_for("its peers", "confirm that it works", |hosts| {
            (0..hosts.len()).find_map(|host| Some((host, defect(hosts, host)?)))
        })?;
        self.wait_for("WireGuard handshakes", "confirm the encryption", |hosts| {
            let host = hosts.iter().position(|it| !it.facts.has_switched())?;
            Some((host, pending::describe(hosts.iter().map(|it| &it.facts))))
        })
    }

    /// Waits until no member sends unencrypted packets any more.
    fn await_tunnels(&mut self) -> Outcome {
        self.wait_for("WireGuard handshakes", "encrypt", |hosts| {
            let is_late = |host: &SurveyedHost| host.has_joined() && !host.encrypts_everything();
            let host = hosts.iter().position(is_late)?;
            Some((host, pending::describe(hosts.iter().map(|it| &it.facts))))
        })
    }

    /// Refreshes the facts until `obstacle` returns `None`. Until then, `obstacle` returns the
    /// index of the host that we are waiting for, and the reason. A timeout is reported as "cannot
    /// {goal}".
    fn wait_for(
        &mut self,
        subject: &str,
        goal: &str,
        obstacle: impl Fn(&[SurveyedHost]) -> Option<(usize, String)>,
    ) -> Outcome {
        let deadline = Instant::now() + self.fleet.options.timeout();
        let mut reported = None;
        while let Some((host, cause)) = obstacle(&self.fleet.surveys) {
            if Instant::now() >= deadline {
                return Err(self.fleet.failure(host, goal, &Failure::new(cause)));
            }
            if reported < Some(host) {
                report(
                    &self.fleet.surveys[host].name,
                    &format!("waiting for {subject}"),
                );
                reported = Some(host);
            }
            thread::sleep(POLL_INTERVAL);
            self.fleet.refresh_facts()?;
        }
        Ok(())
    }
}

fn defect(hosts: &[SurveyedHost], index: usize) -> Option<String> {
    const REMEDY: &str = "fix what `heddle doctor` has found";
    let host = &hosts[index];
    // Tolerate a single restart, which need not be a crash loop.
    if host.facts.recent_restarts > 1 {
        return Some(CRASHES.into());
    }
    let Some(daemon) = host.facts.daemon.as_ref().filter(|daemon| daemon.ready) else {
        return Some(format!("it is not ready: {REMEDY}"));
    };
    if !host.is_current() {
        return Some("it runs other binaries: see `systemctl cat heddle`".into());
    }
    let others = hosts.iter().filter(|other| other.name != host.name);
    let unreached = others.filter(|other| !daemon.reached_peers.contains(&other.facts.node));
    let names = unreached.map(|other| &other.name).join(", ");
    (!names.is_empty()).then(|| format!("it does not reach {names}: {REMEDY}"))
}
