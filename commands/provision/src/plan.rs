//! Plans the steps of a run. The plan depends only on the hosts' facts and the options.

#[cfg(test)]
mod tests;

use host_facts::Facts;
use host_facts::facts::{Cluster, MembershipState};
use ipnetwork::IpNetwork;
use itertools::Itertools;
use node_api::config::{Config, MembershipKind};
use node_api::release::{OLDEST_SUPPORTED, is_too_old};
use node_api::status::EncryptionMode;

use crate::survey::SurveyedHost;
use crate::tunnels::{self, MissingTunnels};
use crate::{Destination, Options, VERSION};

/// The maximum number of nodes that [`Refusal::Unlisted`] names.
const LISTED_NODES: usize = 5;

/// One action on one host. Hosts are identified by their position on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Step {
    pub host: usize,
    pub action: Action,
}

/// What a step does. The order matters: if a host has several actions, the summary shows the one
/// that is declared first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    Create,
    Join {
        issuer: usize,
    },
    Upgrade,
    Downgrade,
    /// Restores the files, units and firewall rules of `heddle init`.
    Repair,
    /// Applies `--set`.
    Configure,
    /// Empties `trusted_networks`, so that each pair switches to WireGuard without packet loss.
    StartTunnels,
    /// Sets `encryption = "required"` once all pairs use WireGuard. `trusted_networks` stays
    /// empty: it has no effect any more, and an interrupted run could not restore it.
    RequireEncryption,
    /// Applies `--trusted-network` to a member, unless an upgrade has already applied it.
    Trust,
    CreateNetworks,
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
    NoneJoined,
    #[error("no listed node can invite hosts: also list one that accepts incoming connections")]
    NoIssuer,
    #[error(
        "all nodes must agree on \"{key}\": also list {nodes}, or run `heddle forget NODE` for one that is gone for good"
    )]
    Unlisted { key: String, nodes: String },
}

/// What is wrong with one host.
#[derive(Debug, thiserror::Error)]
pub enum HostProblem {
    #[error(
        "the binaries for this host are version {0}, not {VERSION}: use those of one release, or add --downgrade to return to an older one"
    )]
    OtherBinaries(String),
    #[error(
        "the binaries for this host are version {0}: --downgrade takes those of {OLDEST_SUPPORTED} or later, and none that are newer than the host's"
    )]
    NoDowngrade(String),
    #[error("it is no node of a cluster, so there is nothing to downgrade: leave it out")]
    NotJoined,
    #[error(
        "it has Heddle {0}, which is newer than {VERSION}: run this command with that version, or with --downgrade"
    )]
    Newer(String),
    #[error(
        "it has Heddle {0} and running containers: upgrade it to {OLDEST_SUPPORTED} first, or stop its containers"
    )]
    TooOld(String),
    #[error("it has a package of another version: install {0} with its package manager")]
    OtherPackage(String),
    #[error("it does not run systemd: run `heddle init` or `heddle join` on it, and leave it out")]
    NoSystemd,
    #[error(
        "it belongs to a cluster that `heddle init` did not create, such as Kubernetes: leave it out"
    )]
    Unmanaged,
    #[error("its daemon is not running: start `heddle daemon` on it, or leave it out")]
    Stopped,
    #[error(
        "its daemon keeps exiting: fix the cause in `journalctl -u heddle` on it, or leave it out"
    )]
    Crashing,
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
    #[error("it uses all the usual private ranges: choose one for the containers with --cidr")]
    NoFreeRange,
    #[error(
        "the cluster's range {0}: renumber that network, or create the cluster with another --cidr"
    )]
    RangeInUse(String),
}

/// Returns the steps in this order: upgrades, repairs, settings, cluster creation, joins, and
/// network creation. The list may contain unnecessary steps: the run checks [`Action::is_needed`]
/// just before each step.
pub fn plan(hosts: &[SurveyedHost], options: &Options) -> Result<Vec<Step>, Refusal> {
    if options.downgrade {
        return plan_downgrade(hosts);
    }
    for host in hosts {
        host.blame(check_managed(host).and_then(|()| check_host(host)))?;
    }
    check_single_cluster(hosts)?;
    let (joined, others): (Vec<_>, Vec<_>) = (0..hosts.len()).partition(|i| hosts[*i].has_joined());

    let mut steps = replacements(hosts, &joined, Action::Upgrade);
    steps.extend(joined.iter().map(|host| Action::Repair.on(*host)));
    let mut actions = vec![Action::Configure];
    if options.encrypt {
        actions.extend([Action::StartTunnels, Action::RequireEncryption]);
    }
    actions.push(Action::Trust);
    // Change exposed nodes last. An exposed node keeps the traffic to its peers encrypted, so each
    // pair stays connected until both nodes have the new `trusted_networks`.
    let order = joined
        .iter()
        .sorted_by_key(|i| tunnels::is_exposed(&hosts[**i]));
    let changes = actions.into_iter().cartesian_product(order);
    steps.extend(changes.map(|(action, host)| action.on(*host)));

    let issuer = match joined.first() {
        Some(_) => choose_issuer(hosts, &joined),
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
        // Apply the settings both before and after `init` or `join`. Those commands depend on some
        // settings, such as the port numbers, and overwrite other settings.
        steps.push(Action::Configure.on(index));
        if index == issuer {
            steps.push(Action::Create.on(index));
        } else {
            steps.push(Action::Join { issuer }.on(index));
        }
        // `init` and `join` don't always restart a running daemon, so an outdated daemon needs an
        // upgrade too.
        if host.facts.daemon.is_some() && !host.is_current() {
            steps.push(Action::Upgrade.on(index));
        }
        steps.push(Action::Configure.on(index));
    }
    steps.extend((0..hosts.len()).map(|host| Action::CreateNetworks.on(host)));
    if let Some((host, missing)) = tunnels::find_missing(hosts, first, options) {
        host.blame(Err(HostProblem::Tunnels(missing)))?;
    }
    Ok(steps)
}

/// Fails if the run would change a setting that all nodes must share, but some node is missing from
/// the command line.
pub fn check_all_listed(hosts: &[SurveyedHost], options: &Options) -> Result<(), Refusal> {
    let mut joined = hosts.iter().filter(|host| host.has_joined());
    let settings = joined.clone().flat_map(|it| &it.differences.settings);
    let mut shared = settings.filter(|it| it.is_shared).map(|it| it.key.as_str());
    let encrypts = options.encrypt && joined.any(|host| !host.requires_encryption());
    let Some(key) = shared.next().or(encrypts.then_some("encryption")) else {
        return Ok(());
    };
    let daemons = hosts.iter().filter_map(|host| host.facts.daemon.as_ref());
    let unlisted = daemons
        .flat_map(|daemon| &daemon.peers)
        .filter(|peer| hosts.iter().all(|host| host.facts.node != **peer));
    match base::short_list(unlisted.unique(), LISTED_NODES) {
        nodes if nodes.is_empty() => Ok(()),
        nodes => Err(Refusal::Unlisted {
            key: key.to_owned(),
            nodes,
        }),
    }
}

fn plan_downgrade(hosts: &[SurveyedHost]) -> Result<Vec<Step>, Refusal> {
    for host in hosts {
        host.blame(check_managed(host).and_then(|()| check_downgrade(host)))?;
    }
    check_single_cluster(hosts)?;
    let all = (0..hosts.len()).collect_vec();
    Ok(replacements(hosts, &all, Action::Downgrade))
}

/// The steps that install the wanted binaries on `joined`. Hosts whose daemon keeps crashing, or
/// whose last upgrade did not finish, go first. If such a host fails again, the run stops before it
/// changes the healthy hosts.
fn replacements(hosts: &[SurveyedHost], joined: &[usize], action: Action) -> Vec<Step> {
    let is_broken = |i: &usize| hosts[*i].is_crashing() || hosts[*i].facts.upgrade_unfinished;
    joined
        .iter()
        .filter(|i| !hosts[**i].is_current() || hosts[**i].is_crashing())
        .sorted_by_key(|i| !is_broken(i))
        .map(|host| action.on(*host))
        .collect()
}

fn check_downgrade(host: &SurveyedHost) -> Result<(), HostProblem> {
    let wanted = &host.wanted_version;
    if !host.has_joined() {
        return Err(HostProblem::NotJoined);
    }
    if is_too_old(wanted) || host.versions().any(|it| installer::is_newer(wanted, it)) {
        return Err(HostProblem::NoDowngrade(wanted.clone()));
    }
    check_replaceable(host)
}

fn check_managed(host: &SurveyedHost) -> Result<(), HostProblem> {
    let is_unmanaged = match &host.facts.cluster {
        Some(cluster) => cluster.membership != MembershipKind::Gossip,
        // A daemon without a configuration on the host belongs to a Kubernetes DaemonSet.
        None => host.facts.daemon.is_some(),
    };
    if is_unmanaged {
        return Err(HostProblem::Unmanaged);
    }
    Ok(())
}

fn check_host(host: &SurveyedHost) -> Result<(), HostProblem> {
    let facts = &host.facts;
    if host.wanted_version != VERSION {
        return Err(HostProblem::OtherBinaries(host.wanted_version.clone()));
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
    check_replaceable(host)?;
    match facts.standing() {
        // The host may have been removed from the cluster on purpose, so don't add it back.
        Some(MembershipState::Ended) => Err(HostProblem::Removed),
        Some(MembershipState::Joined) if facts.daemon.is_some() => Ok(()),
        Some(MembershipState::Joined) if !facts.systemd => Err(HostProblem::Stopped),
        _ if !facts.systemd => Err(HostProblem::NoSystemd),
        _ => Ok(()),
    }
}

/// Fails if the host needs new binaries or a daemon restart, but `heddle upgrade` cannot be used
/// because Heddle was installed from a package or the host has no systemd.
fn check_replaceable(host: &SurveyedHost) -> Result<(), HostProblem> {
    let is_packaged = host.facts.package().is_some();
    if host.is_current() {
        if is_packaged && host.has_joined() && host.is_crashing() {
            return Err(HostProblem::Crashing);
        }
    } else if is_packaged {
        return Err(HostProblem::OtherPackage(host.wanted_version.clone()));
    } else if !host.facts.systemd {
        return Err(HostProblem::NoSystemd);
    }
    Ok(())
}

fn check_single_cluster(hosts: &[SurveyedHost]) -> Result<(), Refusal> {
    // Group the hosts that share a gossip key, transitively. After a key rotation, two hosts of one
    // cluster may have no key in common, while a third host has both keys.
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
    let joined = hosts.iter().filter(|host| host.has_joined());
    for [first, second] in joined.array_combinations() {
        if first.facts.node == second.facts.node {
            return second.blame(Err(HostProblem::Namesake(first.name.clone())));
        }
    }
    Ok(())
}

/// Prefers a member that accepts connections, and then the one that reaches the most peers.
fn choose_issuer(hosts: &[SurveyedHost], joined: &[usize]) -> usize {
    let handicap = |index: &usize| {
        let host = &hosts[*index];
        let daemon = host.facts.daemon.as_ref();
        let peers = daemon.map(|daemon| daemon.reached_peers.len());
        (host.is_hidden(), std::cmp::Reverse(peers))
    };
    joined.iter().copied().min_by_key(handicap).unwrap_or(0)
}

/// Chooses the host that creates the cluster: the one on which an earlier `heddle init` was
/// interrupted, or else the first listed host.
fn choose_founder(hosts: &[SurveyedHost], options: &Options) -> Result<usize, Refusal> {
    let is_begun = |host: &SurveyedHost| host.facts.standing() == Some(MembershipState::New);
    let begun = hosts.iter().position(is_begun);
    if begun.is_none()
        && let Some(host) = hosts.iter().find(|host| host.facts.cluster.is_some())
    {
        host.blame(Err(HostProblem::Orphaned))?;
    }
    if !options.init || hosts.is_empty() {
        return Err(Refusal::NoneJoined);
    }
    Ok(begun.unwrap_or(0))
}

/// The cluster CIDRs. `first` is the issuer, or the host that will create the cluster.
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

/// Checks that the options for a new cluster match the existing `cluster`, because the run cannot
/// change those settings. The exception is `--encrypt`, which the run can apply if the issuer is
/// already a member.
fn check_options(
    cluster: &Cluster,
    hosts: &[SurveyedHost],
    options: &Options,
) -> Result<(), HostProblem> {
    let has_joined = cluster.standing == Some(MembershipState::Joined);
    if options.encrypt && !has_joined && cluster.encryption != EncryptionMode::Required {
        return Err(HostProblem::Differs("--encrypt"));
    }
    if options
        .cidrs
        .iter()
        .any(|cidr| !cluster.cidrs.contains(cidr))
    {
        return Err(HostProblem::Differs("--cidr"));
    }
    // `--public-address` applies to the host that created the cluster. That host need not be the
    // issuer, so look at all hosts.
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
    pub fn on(self, host: usize) -> Step {
        Step { host, action: self }
    }

    /// Whether the host still needs this action. Earlier steps can change the answer.
    pub fn is_needed(self, host: &SurveyedHost, options: &Options) -> bool {
        let differences = &host.differences;
        match self {
            Self::Create | Self::Join { .. } | Self::Upgrade | Self::Downgrade => true,
            Self::Repair => !differences.all_repairs().is_empty(),
            Self::Configure => !differences.settings.is_empty(),
            Self::StartTunnels => !host.requires_encryption() && !host.encrypts_everything(),
            Self::RequireEncryption => !host.requires_encryption(),
            Self::Trust => host.has_other_networks(options),
            Self::CreateNetworks => {
                !differences.networks.is_empty() || !differences.port_lists.is_empty()
            }
        }
    }
}

impl SurveyedHost {
    pub fn blame(&self, result: Result<(), HostProblem>) -> Result<(), Refusal> {
        result.map_err(|obstacle| Refusal::Host(self.name.clone(), obstacle))
    }
}
