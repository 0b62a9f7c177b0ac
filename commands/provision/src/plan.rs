//! Decides what a run does, from the hosts' facts and the options alone.

#[cfg(test)]
mod tests;

use std::net::IpAddr;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use node_api::release::{OLDEST_SUPPORTED, is_too_old};
use node_api::status::EncryptionMode;

use crate::facts::{Cluster, MembershipState};
use crate::tunnels::{self, MissingTunnels};
use crate::{Destination, Facts, Options, UnlistedClients, VERSION};

/// A listed host, with the hashes of the binaries that it should run.
#[derive(Clone, Debug)]
pub struct SurveyedHost {
    pub name: Destination,
    pub facts: Facts,
    pub heddle_sha256: String,
    pub plugins_sha256: String,
    /// For a new host in another site: the issuer's address that responds in place of its first one.
    pub detour: Option<IpAddr>,
}

/// Hosts are identified by their position in the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub host: usize,
    pub action: Action,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Upgrade,
    /// Changes `trusted_networks` on a member that needs no upgrade.
    Reconfigure,
    Create,
    Join {
        issuer: usize,
    },
}

/// Why a run refuses to make any changes.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    #[error("{0}: {1}")]
    Host(Destination, HostProblem),
    #[error("these hosts belong to different clusters ({0}): list the hosts of only one")]
    SeveralClusters(String),
    #[error(
        "no listed host is in a cluster: also list a node of your cluster, or create one with --init"
    )]
    NoMember,
    #[error("no listed node can invite hosts: also list one that accepts incoming connections")]
    NoIssuer,
}

/// What is wrong with one host.
#[derive(Debug, thiserror::Error)]
pub enum HostProblem {
    #[error("the binaries for this host are version {0}, not {VERSION}: use those of one release")]
    OtherBinaries(String),
    #[error("it has Heddle {0}, which is newer than {VERSION}: run this command with that version")]
    Newer(String),
    #[error(
        "it has Heddle {0} and running containers: upgrade it to {OLDEST_SUPPORTED} first, or stop its containers"
    )]
    TooOld(String),
    #[error("it has a package of another version: install {VERSION} with its package manager")]
    OtherPackage,
    #[error("it does not run systemd: run `heddle init` or `heddle join` on it, and leave it out")]
    NoSystemd,
    #[error(
        "it belongs to a cluster that `heddle init` did not create, such as Kubernetes: leave it out"
    )]
    Unmanaged,
    #[error("its daemon is not running: run `sudo systemctl start heddle` on it, or leave it out")]
    Stopped,
    #[error(
        "it was removed from its cluster, or its state is damaged: leave it out, or run `sudo heddle leave --force` on it to add it again"
    )]
    Removed,
    #[error(
        "it belongs to a cluster with no working node in the list: also list one, or run `sudo heddle leave --force` on this host"
    )]
    Orphaned,
    #[error(
        "it has the same node name as {0}, so it is probably a clone: run `sudo heddle leave --force` on the clone while it is offline"
    )]
    Namesake(Destination),
    #[error("it is in a cluster already, whose settings differ from {0}: omit that option")]
    Differs(&'static str),
    #[error(
        "it has no interface for reaching other hosts: name one that has an address, or a range that contains one, with --underlay"
    )]
    NoUplink,
    #[error(transparent)]
    Tunnels(MissingTunnels),
    #[error(transparent)]
    Clients(UnlistedClients),
    #[error("it uses all the usual private ranges: choose one for the containers with --cidr")]
    NoFreeRange,
    #[error(
        "the cluster's range {0}: renumber that network, or create the cluster with another --cidr"
    )]
    RangeInUse(String),
}

/// Returns the steps in order: upgrades, changes of settings, cluster creation, then joins.
pub fn plan(hosts: &[SurveyedHost], options: &Options) -> Result<Vec<Step>, Refusal> {
    for host in hosts {
        host.blame(check_host(host))?;
    }
    check_single_cluster(hosts)?;
    let (members, others): (Vec<_>, Vec<_>) = (0..hosts.len()).partition(|i| hosts[*i].is_member());

    // A host that failed its check in an earlier run goes first, so that it stops this run too.
    let outdated = members.iter().copied().filter(|i| !hosts[*i].is_current());
    let mut steps = outdated
        .sorted_by_key(|i| !hosts[*i].facts.upgrade_unfinished)
        .map(|host| Action::Upgrade.on(host))
        .collect_vec();
    // An exposed node keeps its pairs encrypted, and so connected, until both ends have the list.
    let reconfigured = members
        .iter()
        .copied()
        .filter(|i| hosts[*i].is_current() && hosts[*i].has_other_networks(options))
        .sorted_by_key(|i| tunnels::is_exposed(&hosts[*i]));
    steps.extend(reconfigured.map(|host| Action::Reconfigure.on(host)));

    let issuer = match members.first() {
        Some(_) => choose_issuer(hosts, &members),
        None => choose_founder(hosts, options)?,
    };
    let first = &hosts[issuer];
    let cidrs = cluster_ranges(hosts, first, options)?;
    if !others.is_empty() && first.is_hidden() {
        return Err(Refusal::NoIssuer);
    }
    for index in others.into_iter().sorted_by_key(|i| *i != issuer) {
        let host = &hosts[index];
        host.blame(check_newcomer(&host.facts, &cidrs))?;
        if index == issuer {
            steps.push(Action::Create.on(index));
        } else {
            steps.push(Action::Join { issuer }.on(index));
        }
        // `init` and `join` may leave a running daemon as it is.
        if host.facts.daemon.is_some() && !host.is_current() {
            steps.push(Action::Upgrade.on(index));
        }
    }
    tunnels::check(hosts, first, options)?;
    Ok(steps)
}

fn check_host(host: &SurveyedHost) -> Result<(), HostProblem> {
    let facts = &host.facts;
    if facts.version != VERSION {
        return Err(HostProblem::OtherBinaries(facts.version.clone()));
    }
    let is_unmanaged = match &facts.cluster {
        Some(cluster) => cluster.membership != MembershipKind::Gossip,
        // A DaemonSet's configuration is not on the host.
        None => facts.daemon.is_some(),
    };
    if is_unmanaged {
        return Err(HostProblem::Unmanaged);
    }
    if let Some(newer) = host
        .versions()
        .find(|other| installer::is_newer(other, VERSION))
    {
        return Err(HostProblem::Newer(newer.to_owned()));
    }
    let mut versions = host.versions().chain(facts.plugins_version.as_deref());
    if facts.containers
        && let Some(old) = versions.find(|version| is_too_old(version))
    {
        return Err(HostProblem::TooOld(old.to_owned()));
    }
    if facts.package().is_some() && !host.is_current() {
        return Err(HostProblem::OtherPackage);
    }
    if let Some((cluster, daemon)) = facts.cluster.as_ref().zip(facts.daemon.as_ref())
        && !daemon.unlisted_clients.is_empty()
        && !host.is_current()
    {
        return Err(HostProblem::Clients(UnlistedClients {
            addresses: daemon.unlisted_clients.clone(),
            cluster_cidrs: cluster.cidrs.clone(),
        }));
    }
    match facts.standing() {
        // The host may have been locked out on purpose.
        Some(MembershipState::Ended) => Err(HostProblem::Removed),
        Some(MembershipState::Member) if facts.daemon.is_none() => Err(HostProblem::Stopped),
        Some(MembershipState::Member) if host.is_current() => Ok(()),
        _ if !facts.systemd => Err(HostProblem::NoSystemd),
        _ => Ok(()),
    }
}

fn check_single_cluster(hosts: &[SurveyedHost]) -> Result<(), Refusal> {
    // After a key rotation, two hosts may be linked only by a third that knows both keys.
    let mut groups: Vec<Vec<&SurveyedHost>> = Vec::new();
    for host in hosts.iter().filter(|host| host.facts.cluster.is_some()) {
        let is_linked =
            |group: &mut Vec<&SurveyedHost>| group.iter().any(|other| other.is_with(host));
        let mut merged = groups.extract_if(.., is_linked).flatten().collect_vec();
        merged.push(host);
        groups.push(merged);
    }
    if groups.len() > 1 {
        let names = |group: &Vec<&SurveyedHost>| group.iter().map(|host| &host.name).join(", ");
        let list = groups.iter().map(names).sorted().join("; ");
        return Err(Refusal::SeveralClusters(list));
    }
    let members = hosts.iter().filter(|host| host.is_member());
    for [first, second] in members.array_combinations() {
        if first.facts.node == second.facts.node {
            return second.blame(Err(HostProblem::Namesake(first.name.clone())));
        }
    }
    Ok(())
}

/// Prefers a member that accepts connections, and then the one that reaches the most peers.
fn choose_issuer(hosts: &[SurveyedHost], members: &[usize]) -> usize {
    let handicap = |index: &usize| {
        let host = &hosts[*index];
        let daemon = host.facts.daemon.as_ref();
        let peers = daemon.map(|daemon| daemon.reached_peers.len());
        (host.is_hidden(), std::cmp::Reverse(peers))
    };
    members.iter().copied().min_by_key(handicap).unwrap_or(0)
}

/// The host on which an earlier `init` was interrupted, or else the first one.
fn choose_founder(hosts: &[SurveyedHost], options: &Options) -> Result<usize, Refusal> {
    let is_begun = |host: &SurveyedHost| host.facts.standing() == Some(MembershipState::New);
    let begun = hosts.iter().position(is_begun);
    if begun.is_none()
        && let Some(host) = hosts.iter().find(|host| host.facts.cluster.is_some())
    {
        host.blame(Err(HostProblem::Orphaned))?;
    }
    if !options.init || hosts.is_empty() {
        return Err(Refusal::NoMember);
    }
    Ok(begun.unwrap_or(0))
}

/// `first` is the cluster's issuer or founder.
fn cluster_ranges(
    hosts: &[SurveyedHost],
    first: &SurveyedHost,
    options: &Options,
) -> Result<Vec<IpNetwork>, Refusal> {
    if let Some(cluster) = &first.facts.cluster {
        first.blame(check_options(cluster, hosts, options))?;
        return Ok(cluster.cidrs.clone());
    }
    let cidrs = match &options.cidrs[..] {
        [] => &first.facts.default_cidrs[..],
        given => given,
    };
    if cidrs.is_empty() {
        first.blame(Err(HostProblem::NoFreeRange))?;
    }
    Ok(cidrs.to_vec())
}

/// The options of `--init` cannot change an existing cluster, so they must agree with it.
fn check_options(
    cluster: &Cluster,
    hosts: &[SurveyedHost],
    options: &Options,
) -> Result<(), HostProblem> {
    if options.encrypt && cluster.encryption != EncryptionMode::Required {
        return Err(HostProblem::Differs("--encrypt"));
    }
    if options
        .cidrs
        .iter()
        .any(|cidr| !cluster.cidrs.contains(cidr))
    {
        return Err(HostProblem::Differs("--cidr"));
    }
    // Only the founder has this setting, and it need not be the issuer.
    let mut views = hosts.iter().filter_map(|host| host.facts.cluster.as_ref());
    let address = options.public_address.as_ref().map(ToString::to_string);
    if address.is_some() && !views.any(|view| view.public_address == address) {
        return Err(HostProblem::Differs("--public-address"));
    }
    Ok(())
}

fn check_newcomer(facts: &Facts, cidrs: &[IpNetwork]) -> Result<(), HostProblem> {
    if facts.addresses.is_empty() {
        return Err(HostProblem::NoUplink);
    }
    let config = Config {
        cluster_cidrs: cidrs.to_vec(),
        ..Config::default()
    };
    let result = config.validate_for_host(&facts.addresses, &facts.routes);
    result.map_err(|problem| HostProblem::RangeInUse(problem.cause))
}

impl Action {
    fn on(self, host: usize) -> Step {
        Step { host, action: self }
    }
}

impl SurveyedHost {
    /// Whether the wanted binaries are installed, and no daemon runs another one. Source builds
    /// share a version number, so only a package is judged by its version.
    pub fn is_current(&self) -> bool {
        let facts = &self.facts;
        let Some(installed) = &facts.installed else {
            return false;
        };
        if installed.packaged {
            return installed.version.is_some() && self.versions().all(|other| other == VERSION);
        }
        let is_wanted = |sha256: &Option<String>| sha256.as_ref() == Some(&self.heddle_sha256);
        is_wanted(&installed.sha256)
            && installed.plugins_sha256.as_ref() == Some(&self.plugins_sha256)
            && facts.daemon.iter().all(|daemon| is_wanted(&daemon.sha256))
            && !facts.upgrade_unfinished
    }

    /// Whether the run changes the host's `trusted_networks`.
    pub fn has_other_networks(&self, options: &Options) -> bool {
        let wanted = &options.trusted_networks;
        wanted.is_some() && *wanted != self.facts.trusted_networks
    }

    /// The versions of the installed binary and of the daemon.
    fn versions(&self) -> impl Iterator<Item = &str> {
        let installed = self.facts.installed.iter();
        let running = self.facts.daemon.iter().map(|daemon| &*daemon.version);
        installed
            .filter_map(|files| files.version.as_deref())
            .chain(running)
    }

    fn is_member(&self) -> bool {
        self.facts.standing() == Some(MembershipState::Member)
    }

    pub fn is_hidden(&self) -> bool {
        self.facts.cluster.iter().any(|cluster| cluster.hidden)
    }

    fn is_with(&self, other: &SurveyedHost) -> bool {
        let clusters = self
            .facts
            .cluster
            .as_ref()
            .zip(other.facts.cluster.as_ref());
        clusters.is_some_and(|(own, other)| own.shares_key_with(other))
    }

    pub fn blame(&self, result: Result<(), HostProblem>) -> Result<(), Refusal> {
        result.map_err(|obstacle| Refusal::Host(self.name.clone(), obstacle))
    }
}
