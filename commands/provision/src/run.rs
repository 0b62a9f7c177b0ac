//! A run from the first connection to the summary.

use std::net::{IpAddr, ToSocketAddrs};
use std::process::ExitCode;
use std::thread;
use std::time::{Duration, Instant};

use cli_common::output::{
    Failure, Result, UNLIMITED_COLUMNS, exit_code, print, print_error, table,
};
use itertools::Itertools;
use node_api::config::PublicAddress;

use crate::host::{Host, POLL_INTERVAL};
use crate::plan::{Action, Step, SurveyedHost, plan};
use crate::shell::random_word;
use crate::tunnels::shared_family;
use crate::{Binaries, Destination, Facts, Options, pending, report};

/// A step that failed after the planning.
struct FailedStep {
    host: usize,
    step: &'static str,
    cause: Failure,
}

struct Run<'a> {
    options: &'a Options,
    hosts: Vec<Host<'a>>,
    /// In the order of `hosts`.
    surveys: Vec<SurveyedHost>,
}

/// Succeeds if all hosts end up as members that run the wanted binaries and reach each other.
/// Each host gets the first `binaries` for its architecture.
pub fn run(options: &Options, binaries: &[Binaries]) -> Result {
    let mut run = Run::survey(options, binaries)?;
    run.find_detours(&plan(&run.surveys, options)?)?;
    let steps = plan(&run.surveys, options)?;
    for step in steps.iter().filter(|step| step.action == Action::Upgrade) {
        let host = &mut run.hosts[step.host];
        let checked = host.check_configuration();
        checked.map_err(|cause| failure(host.name(), "upgrade", &cause))?;
    }
    if options.dry_run {
        run.print_summary(|host| planned(&steps, host))?;
        return Ok(ExitCode::SUCCESS);
    }

    let mut done = Vec::new();
    let apply = |step: &Step| run.apply(*step).map(|()| done.push(*step));
    let result = steps.iter().try_for_each(apply);
    let stop = result.and_then(|()| run.verify()).err();
    if let Some(stop) = &stop {
        let failure = failure(run.hosts[stop.host].name(), stop.step, &stop.cause);
        print_error(&failure.to_string());
        print_error("once that is fixed, run the same command again to continue");
    }
    run.print_summary(|host| match &stop {
        Some(stop) if stop.host == host => "failed",
        _ => outcome(&steps, &done, host),
    })?;
    Ok(exit_code(stop.is_none()))
}

impl<'a> Run<'a> {
    /// Connects to all hosts before uploading anything, so that password prompts and mistyped names
    /// show up right away.
    fn survey(options: &'a Options, binaries: &'a [Binaries]) -> Result<Self> {
        let id = random_word()?;
        let mut hosts = Vec::new();
        for name in &options.destinations {
            report(name, "connecting");
            let connected = Host::connect(name, binaries, options);
            let mut host = connected.map_err(|cause| failure(name, "use this host", &cause))?;
            let locked = host.lock(&id);
            locked.map_err(|cause| failure(name, "use this host", &cause))?;
            hosts.push(host);
        }
        let mut surveys = Vec::new();
        for host in &mut hosts {
            let facts = host.inspect();
            surveys.push(SurveyedHost {
                facts: facts.map_err(|cause| failure(host.name(), "inspect it", &cause))?,
                name: host.name().clone(),
                heddle_sha256: host.binaries.heddle.sha256.clone(),
                plugins_sha256: host.binaries.plugins.sha256.clone(),
                detour: None,
            });
        }
        Ok(Self {
            options,
            hosts,
            surveys,
        })
    }

    /// Finds the new hosts that reach their issuer only over IPv6 or at its public address. Their
    /// own addresses don't tell: routers may or may not connect two private networks.
    fn find_detours(&mut self, steps: &[Step]) -> Result<()> {
        if self.surveys.iter().all(|host| host.facts.can_encrypt()) {
            return Ok(());
        }
        for &Step { host, action } in steps {
            let Action::Join { issuer } = action else {
                continue;
            };
            let mut addresses = self.surveys[issuer].facts.addresses.clone();
            let first = shared_family(&self.surveys[host].facts.addresses, &addresses);
            addresses.extend(public_address(&self.surveys[issuer].facts, self.options));
            addresses.retain(|address| Some(*address) != first);
            let detour = self.hosts[host].find_detour(first, &addresses);
            let name = self.hosts[host].name();
            self.surveys[host].detour =
                detour.map_err(|cause| failure(name, "inspect it", &cause))?;
        }
        Ok(())
    }

    fn apply(&mut self, Step { host, action }: Step) -> std::result::Result<(), FailedStep> {
        let name = &self.surveys[host].name;
        let sets_networks = self.surveys[host].has_other_networks(self.options);
        match action {
            Action::Upgrade => {
                report(name, "upgrading");
                let upgraded = self.hosts[host].upgrade(sets_networks);
                upgraded.map_err(stop(host, "upgrade"))?;
            }
            Action::Reconfigure => {
                report(name, "changing the trusted networks");
                let changed = self.hosts[host].upgrade(sets_networks);
                changed.map_err(stop(host, "change the trusted networks"))?;
            }
            Action::Create => {
                report(name, "creating the cluster");
                let created = self.hosts[host].init();
                created.map_err(stop(host, "create the cluster"))?;
            }
            Action::Join { issuer } => {
                report(name, "joining");
                let token = self.hosts[issuer].create_token();
                let token = token.map_err(stop(issuer, "create a token"))?;
                self.hosts[host].join(&token).map_err(stop(host, "join"))?;
            }
        }
        // The node name may have changed: `join` adds a suffix to a duplicate hostname.
        self.refresh(host)
    }

    fn refresh(&mut self, host: usize) -> std::result::Result<(), FailedStep> {
        self.surveys[host].facts = self.hosts[host].facts().map_err(stop(host, "inspect it"))?;
        Ok(())
    }

    /// Waits until each host works, reaches all other listed ones, and encrypts where it must.
    fn verify(&mut self) -> std::result::Result<(), FailedStep> {
        let timeout = Duration::from_secs(self.options.wait.into());
        for host in 0..self.hosts.len() {
            let deadline = Instant::now() + timeout;
            self.refresh(host)?;
            if self.defect(host).is_some() {
                report(self.hosts[host].name(), "waiting for its peers");
            }
            while let Some(defect) = self.defect(host) {
                if Instant::now() >= deadline {
                    let cause = Failure::new(format!("{defect}: run `sudo heddle doctor` on it"));
                    return Err(stop(host, "confirm that it works")(cause));
                }
                thread::sleep(POLL_INTERVAL);
                self.refresh(host)?;
            }
        }
        self.await_encryption(Instant::now() + timeout)?;
        self.hosts[0].show_cluster().map_err(stop(0, "inspect it"))
    }

    fn await_encryption(&mut self, deadline: Instant) -> std::result::Result<(), FailedStep> {
        let is_waiting = |survey: &SurveyedHost| !survey.facts.has_switched();
        if let Some(survey) = self.surveys.iter().find(|survey| is_waiting(survey)) {
            report(&survey.name, "waiting for WireGuard handshakes");
        }
        while let Some(first) = self.surveys.iter().position(is_waiting) {
            if Instant::now() >= deadline {
                let cause = pending::describe(self.surveys.iter().map(|survey| &survey.facts));
                return Err(stop(first, "confirm the encryption")(Failure::new(cause)));
            }
            thread::sleep(POLL_INTERVAL);
            for host in first..self.hosts.len() {
                if is_waiting(&self.surveys[host]) {
                    self.refresh(host)?;
                }
            }
        }
        Ok(())
    }

    fn defect(&self, host: usize) -> Option<String> {
        let survey = &self.surveys[host];
        let Some(daemon) = survey.facts.daemon.as_ref().filter(|daemon| daemon.ready) else {
            return Some("it is not ready".into());
        };
        if !survey.is_current() {
            return Some("it runs other binaries".into());
        }
        let others = self
            .surveys
            .iter()
            .filter(|other| other.name != survey.name);
        let unreached = others.filter(|other| !daemon.reached_peers.contains(&other.facts.node));
        let names = unreached.map(|other| &other.name).join(", ");
        (!names.is_empty()).then(|| format!("it does not reach {names}"))
    }

    fn print_summary(&self, result: impl Fn(usize) -> &'static str) -> Result<()> {
        let row =
            |(index, host): (usize, &SurveyedHost)| [host.name.to_string(), result(index).into()];
        let rows = self.surveys.iter().enumerate().map(row).collect_vec();
        print(table(UNLIMITED_COLUMNS, &rows).trim_end())
    }
}

/// The address at which other sites reach the issuer, if it is behind NAT.
fn public_address(issuer: &Facts, options: &Options) -> Option<IpAddr> {
    let address = match &issuer.cluster {
        Some(cluster) => cluster.public_address.as_ref()?.parse().ok()?,
        None => options.public_address.clone()?,
    };
    match address {
        PublicAddress::Address(ip) => Some(ip),
        // `heddle init` and `join` report a name that does not resolve.
        PublicAddress::Name(name) => Some((name, 0).to_socket_addrs().ok()?.next()?.ip()),
        _ => None,
    }
}

fn first_action(steps: &[Step], host: usize) -> Option<Action> {
    let step = steps.iter().find(|step| step.host == host)?;
    Some(step.action)
}

fn planned(steps: &[Step], host: usize) -> &'static str {
    match first_action(steps, host) {
        None => "unchanged",
        Some(Action::Upgrade) => "would be upgraded",
        Some(Action::Reconfigure) => "would be reconfigured",
        Some(Action::Create) => "would create the cluster",
        Some(Action::Join { .. }) => "would join",
    }
}

fn outcome(steps: &[Step], done: &[Step], host: usize) -> &'static str {
    match first_action(done, host) {
        Some(Action::Upgrade) => "upgraded",
        Some(Action::Reconfigure) => "reconfigured",
        Some(Action::Create) => "created",
        Some(Action::Join { .. }) => "joined",
        None if first_action(steps, host).is_some() => "not tried",
        None => "unchanged",
    }
}

fn stop(host: usize, step: &'static str) -> impl Fn(Failure) -> FailedStep {
    move |cause| FailedStep { host, step, cause }
}

fn failure(host: &Destination, step: &str, cause: &Failure) -> Failure {
    // `join` and `upgrade` may name the step themselves.
    let (prefix, cause) = (format!("cannot {step}: "), cause.to_string());
    let cause = cause.strip_prefix(&prefix).unwrap_or(&cause);
    Failure::new(format!("{host}: {prefix}{cause}"))
}
