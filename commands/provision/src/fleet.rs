//! The hosts on the command line, and the operations that run on all of them in parallel.

use std::net::{IpAddr, ToSocketAddrs};
use std::time::{Duration, Instant};
use std::{mem, thread};

use cli_common::output::{Failure, Result};
use host_facts::Facts;
use host_facts::differences::Differences;
use itertools::Itertools;
use node_api::config::PublicAddress;

use crate::host::Host;
use crate::login::connect_all;
use crate::parallel::in_parallel;
use crate::plan::{Action, Step};
use crate::shell::{random_number, random_word};
use crate::survey::SurveyedHost;
use crate::terminal::report;
use crate::tunnels::shared_family;
use crate::{Binaries, Destination, Options, lock};

/// How long to wait for another run to release its locks. This is long enough for the last command
/// of an interrupted run to finish.
const LOCK_TIMEOUT: Duration = Duration::from_secs(180);
const MAX_LOCK_PAUSE_MILLISECONDS: u64 = 2000;
const USE: &str = "use this host";
pub const INSPECT: &str = "inspect it";

pub struct Fleet<'a> {
    pub options: &'a Options,
    pub hosts: Vec<Host<'a>>,
    /// In the order of `hosts`.
    pub surveys: Vec<SurveyedHost>,
}

/// An error, and the host on which it occurred.
#[derive(Debug)]
pub struct HostFailure {
    /// The host's position on the command line.
    pub host: usize,
    pub failure: Failure,
}

impl<'a> Fleet<'a> {
    /// Connects to all hosts, locks them, and inspects them. Nothing is uploaded until all hosts
    /// are connected, so that password prompts and mistyped names show up right away.
    pub fn open(options: &'a Options, binaries: &'a [Binaries]) -> Result<Self> {
        let names = &options.destinations;
        let mut fleet = Self {
            options,
            hosts: Vec::new(),
            surveys: Vec::new(),
        };
        let mut shells = all_succeeded(names, USE, connect_all(names))?;
        for (shell, name) in shells.iter_mut().zip(names) {
            let entered = shell.enter_password();
            entered.map_err(|cause| describe(name, USE, &cause))?;
        }
        let hosts = in_parallel(shells, |shell| Host::new(shell, binaries, options));
        fleet.hosts = all_succeeded(names, USE, hosts)?;
        fleet.lock()?;
        let surveys = in_parallel(&mut fleet.hosts, |host| {
            let (facts, wanted_version) = host.inspect()?;
            Ok(SurveyedHost {
                name: host.name().clone(),
                facts,
                wanted_version,
                heddle_sha256: host.binaries.heddle.sha256.clone(),
                plugins_sha256: host.binaries.plugins.sha256.clone(),
                detour: None,
                differences: Differences::default(),
            })
        });
        fleet.surveys = all_succeeded(names, INSPECT, surveys)?;
        Ok(fleet)
    }

    /// Locks all hosts or none, so that two runs cannot deadlock. Retries after a random pause, so
    /// that one of two competing runs wins.
    fn lock(&mut self) -> Result<()> {
        let (run, names) = (random_word()?, &self.options.destinations);
        let deadline = Instant::now() + LOCK_TIMEOUT;
        let mut has_reported = false;
        loop {
            let attempts = in_parallel(&mut self.hosts, |it| lock::try_lock(&mut it.shell, &run));
            let locked = all_succeeded(names, USE, attempts)?;
            let Some(busy) = locked.iter().position(|is_locked| !is_locked) else {
                return Ok(());
            };
            let refuse = |cause: String| Err(describe(&names[busy], USE, &Failure::new(cause)));
            match lock::holder(&mut self.hosts[busy].shell) {
                Err(cause) => return refuse(cause.to_string()),
                Ok(Some(holder)) if holder.run == run => {
                    let is_alias = |name: &Destination| name.to_string() == holder.destination;
                    let other = names.iter().position(is_alias).unwrap_or(busy);
                    let (first, second) = (&names[busy.min(other)], &names[busy.max(other)]);
                    let cause = format!("it is the same host as {first}: list it only once");
                    return Err(describe(second, USE, &Failure::new(cause)));
                }
                Ok(holder) if Instant::now() >= deadline => {
                    let shell = holder.map(|it| format!(" in the process {}", it.process));
                    return refuse(format!(
                        "another `heddle provision` is working on it{}: wait for that run",
                        shell.unwrap_or_default()
                    ));
                }
                Ok(_) => {}
            }
            let releases = in_parallel(self.hosts.iter_mut().zip(locked), |(host, is_locked)| {
                if is_locked {
                    lock::unlock(&mut host.shell)?;
                }
                Ok(())
            });
            all_succeeded(names, USE, releases)?;
            if !mem::replace(&mut has_reported, true) {
                report(&names[busy], "waiting for another run to finish");
            }
            let pause = random_number()? % MAX_LOCK_PAUSE_MILLISECONDS;
            thread::sleep(Duration::from_millis(pause));
        }
    }

    /// Runs `work` on all hosts in parallel. A failure is reported as "cannot {step}".
    pub fn on_each<T: Send>(
        &mut self,
        step: &str,
        work: impl Fn(usize, &mut Host, &mut SurveyedHost) -> Result<T> + Sync,
    ) -> std::result::Result<Vec<T>, HostFailure> {
        let pairs = self.hosts.iter_mut().zip(&mut self.surveys).enumerate();
        let results = in_parallel(pairs, |(index, (host, survey))| work(index, host, survey));
        all_succeeded(&self.options.destinations, step, results)
    }

    pub fn refresh_facts(&mut self) -> std::result::Result<(), HostFailure> {
        let refreshed = self.on_each(INSPECT, |_, host, survey| {
            survey.facts = host.facts()?;
            Ok(())
        });
        refreshed.map(drop)
    }

    /// Sets `detour` for each joining host that reaches its issuer only over IPv6 or at the
    /// issuer's public address. The addresses alone don't show whether a router connects two
    /// private networks, so the hosts ping the issuer. Detours matter only if some host cannot
    /// start WireGuard, so otherwise this does nothing.
    pub fn find_detours(&mut self, steps: &[Step]) -> Result<()> {
        let issuer = steps.iter().find_map(|step| match step.action {
            Action::Join { issuer } => Some(issuer),
            _ => None,
        });
        let may_matter = !self.surveys.iter().all(|host| host.facts.can_encrypt());
        let Some(issuer) = issuer.filter(|_| may_matter) else {
            return Ok(());
        };
        let facts = &self.surveys[issuer].facts;
        let (addresses, public) = (facts.addresses.clone(), public_address(facts, self.options));
        self.on_each(INSPECT, |index, host, survey| {
            if steps.contains(&Action::Join { issuer }.on(index)) {
                let first = shared_family(&survey.facts.addresses, &addresses);
                let others = addresses.iter().copied().chain(public);
                let others = others.filter(|it| Some(*it) != first).collect_vec();
                survey.detour = host.find_detour(first, &others)?;
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Wraps `cause` in an error for `host` that starts with "cannot {step}".
    pub fn failure(&self, host: usize, step: &str, cause: &Failure) -> HostFailure {
        let failure = describe(&self.surveys[host].name, step, cause);
        HostFailure { host, failure }
    }
}

impl Drop for Fleet<'_> {
    /// Closes the connections in parallel, because each one takes a round trip to clean up.
    fn drop(&mut self) {
        in_parallel(self.hosts.drain(..), drop);
    }
}

impl From<HostFailure> for Failure {
    fn from(failed: HostFailure) -> Self {
        failed.failure
    }
}

/// Returns all values if every host succeeded. Otherwise returns the first failure, and prints the
/// other failures.
fn all_succeeded<T>(
    names: &[Destination],
    step: &str,
    results: Vec<Result<T>>,
) -> std::result::Result<Vec<T>, HostFailure> {
    let mut values = Vec::new();
    let mut first = None;
    for (host, result) in results.into_iter().enumerate() {
        match result {
            Ok(value) => values.push(value),
            Err(cause) if first.is_some() => report(&names[host], &sentence(step, &cause)),
            Err(cause) => {
                let failure = describe(&names[host], step, &cause);
                first = Some(HostFailure { host, failure });
            }
        }
    }
    first.map_or(Ok(values), Err)
}

fn describe(host: &Destination, step: &str, cause: &Failure) -> Failure {
    Failure::new(format!("{host}: {}", sentence(step, cause)))
}

fn sentence(step: &str, cause: &Failure) -> String {
    // The error of a command such as `heddle join` may start with the same prefix; don't repeat it.
    let (prefix, cause) = (format!("cannot {step}: "), cause.to_string());
    format!("{prefix}{}", cause.strip_prefix(&prefix).unwrap_or(&cause))
}

/// The issuer's public address, at which other sites reach it through NAT. `None` if it has none.
fn public_address(issuer: &Facts, options: &Options) -> Option<IpAddr> {
    let address = match &issuer.cluster {
        Some(cluster) => cluster.public_address.as_ref()?.parse().ok()?,
        None => options.public_address.clone()?,
    };
    match address {
        PublicAddress::Address(ip) => Some(ip),
        // Ignore a name that does not resolve, because `heddle init` and `join` report that error.
        PublicAddress::Name(name) => Some((name, 0).to_socket_addrs().ok()?.next()?.ip()),
        _ => None,
    }
}
