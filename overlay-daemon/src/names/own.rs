//! Builds this node's table from its containers' names and the operator's changes.
//!
//! The loop reads the leases and the file with the operator's changes, and publishes the result:
//! the table in the directory and for the replication, the local residents for the networks, and a
//! report for the operator.

use std::borrow::Cow;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipam::MAX_NAMES;
use ipnetwork::IpNetwork;
use itertools::Itertools;
use names::{MAX_TABLE_SIZE, NodeTable, Origin, Record, Table, is_valid_name};
use node_api::Problem;
use node_api::config::Config;
use node_api::socket::names::{ListedName, NameSelection, NameState};
use node_api::status::Warning;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::sleep;

use super::directory::Directory;
use super::leases::{LeaseWatch, Leases};
use super::listing::listed_name;
use super::manual::ManualNames;
use super::manual_file::ManualFile;
use super::outputs::{LocalLookups, LocalResidents, Refresh, Unnamed};
use super::residents::{self, Resident};
use super::scope::{self, ScopedName};
use super::warning;
use crate::core::{State, publish};
use crate::membership::Membership;

/// How often to retry reading the manual names file while it is unreadable.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_QUEUED_COMMANDS: usize = 8;

/// This node's table, published for replication.
#[derive(Debug, Default, PartialEq)]
pub(super) struct OwnTable(pub Arc<Table>);

/// This node's name status, published for the operator.
#[derive(Debug, Default, PartialEq)]
pub(super) struct OwnReport {
    /// The names of running containers that the operator has removed.
    pub removed: Vec<ListedName>,
    /// The number of records left out because their address is foreign or the table is full.
    pub refused: usize,
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum NameAction {
    Add,
    Remove,
}

/// An operator command. The reply is sent once the change is on disk.
#[derive(Debug)]
pub(super) struct NameCommand {
    pub action: NameAction,
    pub selection: NameSelection,
    pub reply: oneshot::Sender<Result<(), Problem>>,
}

/// The task that maintains this node's table.
#[derive(Debug)]
pub(super) struct OwnNames {
    state: State,
    directory: Directory,
    node: String,
    domain: String,
    /// The pod CIDRs of this node. Only addresses in them are published.
    cidrs: Vec<IpNetwork>,
    watch: LeaseWatch,
    /// The result of the last successful read.
    leases: Leases,
    /// Why `leases` may be outdated.
    read_error: Option<io::Error>,
    manual: ManualFile,
    /// Whether the CIDRs, leases or operator's changes may have changed since the last publish.
    is_outdated: bool,
    commands: mpsc::Receiver<NameCommand>,
    refreshes: mpsc::Receiver<Refresh>,
}

impl OwnNames {
    /// Reads the leases and replaces this node's stored table, because containers may have started
    /// or exited since it was saved. Keeps the stored CIDRs until membership reports different
    /// ones.
    pub fn new(config: &Config, state: &State, watch: LeaseWatch) -> Self {
        let directory = state.shared::<Directory>();
        let stored_cidrs = match directory.read().index.get(&config.node_name) {
            Some(entry) => entry.cidrs.clone(),
            None => Vec::new(),
        };
        let mut own = Self {
            state: state.clone(),
            directory,
            node: config.node_name.clone(),
            domain: config.names_domain.clone(),
            cidrs: stored_cidrs,
            watch,
            leases: Leases::default(),
            read_error: None,
            manual: ManualFile::open(&config.state_dir),
            is_outdated: false,
            commands: state.open_queue(MAX_QUEUED_COMMANDS),
            refreshes: state.open_queue(MAX_QUEUED_COMMANDS),
        };
        match own.watch.read_blocking() {
            Ok(leases) => own.leases = leases,
            Err(error) => own.read_error = Some(error),
        }
        own.publish();
        own
    }

    /// Publishes the table again after each change of the leases or the CIDRs, and executes the
    /// operator's commands.
    pub async fn run(mut self) -> Infallible {
        let mut membership = self.state.watch::<Membership>();
        let mut refreshes = Vec::new();
        loop {
            self.read_files().await;
            self.publish_if_outdated();
            for Refresh(reply) in refreshes.drain(..) {
                // The send fails only if the client has gone.
                let _ = reply.send(());
            }
            tokio::select! {
                () = self.watch.changed() => {}
                () = sleep(RETRY_DELAY), if !self.manual.is_readable() => {}
                () = self.manual.retry.due() => {}
                // A request to read the leases is answered at the top of the loop, after the read.
                1.. = self.refreshes.recv_many(&mut refreshes, MAX_QUEUED_COMMANDS) => {}
                cidrs = wait_for_other_cidrs(&mut membership, &self.cidrs) => {
                    self.cidrs = cidrs;
                    self.is_outdated = true;
                }
                Some(command) = self.commands.recv() => self.handle_command(command).await,
            }
        }
    }

    /// Reads the operator's name changes and the leases. Then forgets the operator's changes for
    /// containers that are gone.
    async fn read_files(&mut self) {
        let has_manual_changed = self.manual.read_if_unknown();
        if has_manual_changed {
            self.is_outdated = true;
        }
        match self.watch.read_if_changed().await {
            Ok(None) => {}
            Ok(Some(leases)) => {
                self.leases = leases;
                self.read_error = None;
                self.is_outdated = true;
            }
            Err(error) => {
                self.read_error = Some(error);
                self.is_outdated = true;
                return;
            }
        }
        self.manual.expire(&self.leases).await;
    }

    async fn handle_command(&mut self, command: NameCommand) {
        // The command may be for a container that has just started.
        self.read_files().await;
        let result = self.execute(command.action, &command.selection).await;
        self.publish();
        // The send fails only if the client has gone.
        let _ = command.reply.send(result);
    }

    /// Applies a command to a copy of the operator's changes. The copy takes effect once it is on
    /// disk.
    async fn execute(
        &mut self,
        action: NameAction,
        selection: &NameSelection,
    ) -> Result<(), Problem> {
        let name = self.relative_name(&selection.name)?;
        self.manual.check_readable()?;
        let mut manual = self.manual.content().clone();
        match action {
            NameAction::Add => self.add_name(&mut manual, &name, selection)?,
            NameAction::Remove => self.remove_name(&mut manual, &name, selection.address)?,
        }
        self.manual.replace(manual).await
    }

    /// Adds a name for an address of this node, in the networks that [`ScopedName::of_resident`]
    /// selects.
    fn add_name(
        &self,
        manual: &mut ManualNames,
        name: &str,
        selection: &NameSelection,
    ) -> Result<(), Problem> {
        let missing = || Problem::new(name, "the address is missing");
        let address = selection.address.ok_or_else(missing)?;
        self.check_own_address(address)?;
        let owner = self.leases.owners.get(&address);
        if selection.ends_with_lease && owner.is_none() {
            let problem = Problem::new(address, "its container is not registered for names");
            return Err(problem.with_remedy("restart the container, or pass the address instead"));
        }
        let owner = owner.filter(|_| selection.ends_with_lease);
        let resident = match self.leases.residents.get(&address) {
            Some(local) => local.resident.clone(),
            None => Resident::default(),
        };
        for scoped in ScopedName::of_resident(name, &resident) {
            manual.add(&scoped.to_string(), address, owner, &self.leases.names);
        }
        let (_, excess) = self.table(manual.records(&self.leases));
        if excess > 0 {
            let problem = Problem::new(name, table_is_full());
            return Err(problem.with_remedy("remove other names first"));
        }
        Ok(())
    }

    /// Removes a name from one address, or from all if `address` is `None`.
    fn remove_name(
        &self,
        manual: &mut ManualNames,
        name: &str,
        address: Option<IpAddr>,
    ) -> Result<(), Problem> {
        let mut is_removed = manual.remove(name, address, &self.leases.names);
        if !is_removed {
            is_removed = self.remove_from_networks(manual, name, address);
        }
        if is_removed {
            return Ok(());
        }
        let cause = match address {
            Some(address) => format!("this node has no such name for {address}"),
            None => "this node has no such name".to_owned(),
        };
        let remedy = "run the command on the node that `heddle names` shows";
        Err(Problem::new(name, cause).with_remedy(remedy))
    }

    /// Removes an unqualified name from each container's networks, which is where `names add` put
    /// it. `only` restricts this to one address. Returns whether any container had the name.
    fn remove_from_networks(
        &self,
        manual: &mut ManualNames,
        name: &str,
        only: Option<IpAddr>,
    ) -> bool {
        let mut is_any_removed = false;
        for (&address, local) in self.leases.residents.iter() {
            if only.is_some_and(|only| only != address) {
                continue;
            }
            for scoped in ScopedName::of_resident(name, &local.resident) {
                let listed = scoped.to_string();
                let is_removed = manual.remove(&listed, Some(address), &self.leases.names);
                is_any_removed |= is_removed;
            }
        }
        is_any_removed
    }

    /// Validates a name that the operator has typed, and returns it in lower case, without the
    /// domain and a final dot.
    fn relative_name(&self, typed: &str) -> Result<String, Problem> {
        let without_dot = typed.strip_suffix('.').unwrap_or(typed);
        let lower_case = without_dot.to_ascii_lowercase();
        let suffix = format!(".{}", self.domain);
        let name = lower_case.strip_suffix(&suffix).unwrap_or(&lower_case);
        if is_valid_name(&format!("{name}{suffix}")) && !scope::is_reserved(name) {
            return Ok(name.to_owned());
        }
        let remedy = "use labels of 1 to 63 letters, digits, hyphens and underscores, and at most 253 characters with the domain";
        Err(Problem::new(format!("{typed:?}"), "not a valid name").with_remedy(remedy))
    }

    fn check_own_address(&self, address: IpAddr) -> Result<(), Problem> {
        if self.owns(address) {
            return Ok(());
        }
        if self.cidrs.is_empty() {
            let problem = Problem::new(address, "this node has no subnet yet");
            return Err(problem.with_remedy("see `heddle status`"));
        }
        let cidrs = self.cidrs.iter().join(" and ");
        let cause = format!("not in the subnets of this node, {cidrs}");
        let remedy = "add the name on the node whose subnet contains the address";
        Err(Problem::new(address, cause).with_remedy(remedy))
    }

    fn owns(&self, address: IpAddr) -> bool {
        self.cidrs.iter().any(|cidr| cidr.contains(address))
    }

    /// Publishes only if an input changed, because the cost grows with the number of containers.
    fn publish_if_outdated(&mut self) {
        if self.is_outdated {
            self.publish();
        }
    }

    /// Builds the table, and updates the directory and all outputs.
    fn publish(&mut self) {
        self.is_outdated = false;
        let records = self.manual.content().records(&self.leases);
        let (owned, mut foreign): (Vec<_>, Vec<_>) =
            records.partition(|record| self.owns(record.address));
        if self.cidrs.is_empty() {
            // While the CIDRs are unknown, no address is reported as foreign.
            foreign.clear();
        }
        let (table, excess) = self.table(owned);
        self.publish_table(Arc::new(table));

        let residents = match self.read_error {
            None => Some(Arc::clone(&self.leases.residents)),
            Some(_) => None,
        };
        publish(&self.state.output(), LocalResidents(residents));
        let lookups = LocalLookups(self.leases.lookups.clone());
        publish(&self.state.output(), lookups);
        publish(&self.state.output(), Unnamed(self.leases.unnamed()));

        let removed = self.manual.content().removed(&self.leases.names);
        let report = OwnReport {
            removed: removed
                .map(|record| listed_name(record, &self.node, NameState::Removed))
                .collect(),
            refused: foreign.len() + excess,
            warnings: self.warnings(foreign.first(), excess),
        };
        publish(&self.state.output(), report);
    }

    /// Gives the table to the directory and to the replication.
    fn publish_table(&self, table: Arc<Table>) {
        let entry = NodeTable {
            cidrs: self.cidrs.clone(),
            is_hidden: false,
            table: Arc::clone(&table),
        };
        self.directory
            .update(|content| content.insert(&self.node, entry));
        publish(&self.state.output(), OwnTable(table));
    }

    /// Builds a table from these listed names and the network residents. Also returns the number of
    /// records that did not fit.
    fn table<'a>(&self, listed: impl IntoIterator<Item = Record<'a>>) -> (Table, usize) {
        // A `Record` borrows its name, so collect the owned names first.
        let mut records: Vec<(Cow<str>, IpAddr, Origin)> = Vec::new();
        for record in listed {
            match self.leases.residents.get(&record.address) {
                Some(local) => {
                    for scoped in ScopedName::of_resident(record.name, &local.resident) {
                        records.push((scoped.record_name().into(), record.address, record.origin));
                    }
                }
                None => records.push((record.name.into(), record.address, record.origin)),
            }
        }
        let names = records.iter().map(|(name, address, origin)| Record {
            name,
            address: *address,
            origin: *origin,
        });
        let local = self.leases.residents.iter();
        let local = local.map(|(address, local)| (*address, &local.resident));
        residents::table(
            &Vec::from_iter(names),
            local.filter(|(address, _)| self.owns(*address)),
        )
    }

    /// The warnings for the status. `foreign` is a record whose address is outside this node's
    /// CIDRs, and `excess` the number of records that do not fit into the table.
    fn warnings(&self, foreign: Option<&Record>, excess: usize) -> Vec<Warning> {
        let mut warnings = Vec::from_iter(self.manual.warning());
        if let Some(Record { name, address, .. }) = foreign {
            let text = format!(
                "the name {name} is not published, because {address} is not in the subnets of this node"
            );
            let remedy =
                format!("restart its container, or run `heddle names remove {name} {address}`");
            warnings.push(warning(text, &remedy));
        }
        if excess > 0 {
            let text = format!("some names are not published, because {}", table_is_full());
            warnings.push(warning(text, "use fewer or shorter aliases"));
        }
        for (address, count) in &self.leases.ignored_names {
            let text = format!("{count} of the names of the container {address} are not published");
            let remedy = format!(
                "give it at most {MAX_NAMES} valid DNS names, each with up to 128 characters and 63 per label"
            );
            warnings.push(warning(text, &remedy));
        }
        if let Some(error) = &self.read_error {
            let directory = self.watch.names_directory().display();
            let text = format!("cannot read the names of containers in {directory}: {error}");
            warnings.push(warning(text, "make it a directory that belongs to root"));
        }
        warnings
    }
}

/// Waits until membership reports other CIDRs for this node than `current`, and returns them.
async fn wait_for_other_cidrs(
    membership: &mut watch::Receiver<Membership>,
    current: &[IpNetwork],
) -> Vec<IpNetwork> {
    let has_other_cidrs = |membership: &Membership| {
        // A source that is starting may not know the CIDRs yet.
        let are_known = membership.is_settled || !membership.own_cidrs.is_empty();
        are_known && membership.own_cidrs != current
    };
    if let Ok(membership) = membership.wait_for(has_other_cidrs).await {
        return membership.own_cidrs.clone();
    }
    // The channel closes only when the daemon exits.
    pending().await
}

/// The cause in the messages about a full table.
fn table_is_full() -> String {
    format!(
        "the names of this node exceed {} KiB",
        MAX_TABLE_SIZE / 1024
    )
}
