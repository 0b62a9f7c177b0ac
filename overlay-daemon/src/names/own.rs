//! The table of this node: the names of its containers, and the changes of the operator.

use std::borrow::Cow;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use ipnetwork::IpNetwork;
use itertools::Itertools;
use names::{Entry, MAX_TABLE_SIZE, Origin, Record, Table, is_valid_name};
use node_api::Problem;
use node_api::config::Config;
use node_api::socket::names::{ListedName, NameState, Selection};
use node_api::status::Warning;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tracing::warn;

use super::directory::Directory;
use super::leases::{LeaseWatch, Leases};
use super::listing::listed_name;
use super::manual::Manual;
use super::manual_file::ManualFile;
use super::outputs::{LocalMembers, Refresh};
use super::scope::{self, ScopedName};
use super::{members, warning};
use crate::core::{State, publish};
use crate::membership::Membership;

/// The interval at which an unreadable file of the operator's changes is read again.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_QUEUED_COMMANDS: usize = 8;

/// The output for the replication.
#[derive(Debug, Default, PartialEq)]
pub(super) struct OwnTable(pub Arc<Table>);

/// The output for the operator.
#[derive(Debug, Default, PartialEq)]
pub(super) struct OwnReport {
    pub removed: Vec<ListedName>,
    /// The number of records that the table lacks because of their address or its size.
    pub refused: usize,
    pub warnings: Vec<Warning>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Action {
    Add,
    Remove,
}

/// A command of the operator. The reply follows when the change is on disk.
#[derive(Debug)]
pub(super) struct NameCommand {
    pub action: Action,
    pub selection: Selection,
    pub reply: oneshot::Sender<Result<(), Problem>>,
}

#[derive(Debug)]
pub(super) struct OwnNames {
    state: State,
    directory: Directory,
    node: String,
    domain: String,
    cidrs: Vec<IpNetwork>,
    watch: LeaseWatch,
    leases: Leases,
    /// Why `leases` may be outdated.
    read_error: Option<io::Error>,
    manual: ManualFile,
    commands: mpsc::Receiver<NameCommand>,
    refreshes: mpsc::Receiver<Refresh>,
}

impl OwnNames {
    /// Replaces the stored table of this node, because containers may have started and ended since.
    pub fn new(config: &Config, state: &State) -> Self {
        let directory = state.shared::<Directory>();
        let cidrs = directory
            .read()
            .index
            .get(&config.node_name)
            .map(|entry| entry.cidrs.clone());
        let mut own = Self {
            state: state.clone(),
            directory,
            node: config.node_name.clone(),
            domain: config.names_domain.clone(),
            cidrs: cidrs.unwrap_or_default(),
            watch: LeaseWatch::new(&config.network),
            leases: Leases::default(),
            read_error: None,
            manual: ManualFile::open(&config.state_dir),
            commands: state.open_queue(MAX_QUEUED_COMMANDS),
            refreshes: state.open_queue(MAX_QUEUED_COMMANDS),
        };
        own.read_error = own
            .watch
            .read_blocking()
            .map(|leases| own.leases = leases)
            .err();
        own.publish();
        own
    }

    pub async fn run(mut self) -> Infallible {
        let mut membership = self.state.watch::<Membership>();
        let mut waiting = Vec::new();
        loop {
            self.read_files().await;
            self.publish();
            for Refresh(reply) in waiting.drain(..) {
                let _ = reply.send(());
            }
            let has_other_cidrs = |membership: &Membership| {
                // A source that is starting may not know them yet.
                (membership.is_settled || !membership.own_cidrs.is_empty())
                    && membership.own_cidrs != self.cidrs
            };
            let cidrs = async {
                Some(
                    membership
                        .wait_for(has_other_cidrs)
                        .await
                        .ok()?
                        .own_cidrs
                        .clone(),
                )
            };
            tokio::select! {
                () = self.watch.changed() => {}
                () = sleep(RETRY_DELAY), if self.manual.expect_readable().is_err() => {}
                1.. = self.refreshes.recv_many(&mut waiting, MAX_QUEUED_COMMANDS) => {}
                Some(cidrs) = cidrs => self.cidrs = cidrs,
                Some(command) = self.commands.recv() => {
                    // The command may be for a container that has just started.
                    self.read_files().await;
                    let result = self.execute(command.action, &command.selection).await;
                    self.publish();
                    let _ = command.reply.send(result);
                }
            }
        }
    }

    async fn read_files(&mut self) {
        self.manual.read_if_unknown();
        self.read_error = self
            .watch
            .read()
            .await
            .map(|leases| self.leases = leases)
            .err();
        if self.read_error.is_some() {
            return;
        }
        let expire = |manual: &mut Manual| manual.expire(&self.leases.names);
        let written = self.manual.update(expire).await;
        if let Err(problem) = written {
            warn!("{problem}");
        }
    }

    async fn execute(&mut self, action: Action, selection: &Selection) -> Result<(), Problem> {
        let name = self.relative_name(&selection.name)?;
        self.manual.expect_readable()?;
        let mut manual = self.manual.content().clone();
        match action {
            Action::Add => {
                let address = self.own_address(&name, selection.address)?;
                let member = self
                    .leases
                    .members
                    .get(&address)
                    .map(|local| local.member.clone())
                    .unwrap_or_default();
                for scoped in ScopedName::of_member(&name, &member) {
                    manual.add(&scoped.to_string(), address, &self.leases.names);
                }
                if self.table(manual.records(&self.leases.names)).1 > 0 {
                    return Err(
                        Problem::new(name, table_is_full()).with_remedy("remove other names first")
                    );
                }
            }
            Action::Remove => {
                let mut is_removed = manual.remove(&name, selection.address, &self.leases.names);
                if !is_removed {
                    is_removed = self.remove_from_networks(&mut manual, &name, selection.address);
                }
                if !is_removed {
                    let cause = match selection.address {
                        Some(address) => format!("this node has no such name for {address}"),
                        None => "this node has no such name".to_owned(),
                    };
                    return Err(Problem::new(name, cause)
                        .with_remedy("run the command on the node that `heddle names` shows"));
                }
            }
        }
        self.manual.replace(manual).await
    }

    /// Removes a name without a network from the networks of each container, as `names add` has put it there. Returns whether one had it.
    fn remove_from_networks(&self, manual: &mut Manual, name: &str, only: Option<IpAddr>) -> bool {
        let mut is_removed = false;
        for (address, local) in &self.leases.members {
            if only.is_none_or(|only| only == *address) {
                for scoped in ScopedName::of_member(name, &local.member) {
                    is_removed |=
                        manual.remove(&scoped.to_string(), Some(*address), &self.leases.names);
                }
            }
        }
        is_removed
    }

    /// The operator may type capitals and the domain.
    fn relative_name(&self, typed: &str) -> Result<String, Problem> {
        let name = typed
            .strip_suffix('.')
            .unwrap_or(typed)
            .to_ascii_lowercase();
        let suffix = format!(".{}", self.domain);
        let name = name.strip_suffix(&suffix).unwrap_or(&name);
        if is_valid_name(&format!("{name}{suffix}")) && !scope::is_reserved(name) {
            return Ok(name.to_owned());
        }
        let remedy = "use labels of 1 to 63 letters, digits, hyphens and underscores, and at most 253 characters with the domain";
        Err(Problem::new(format!("{typed:?}"), "not a valid name").with_remedy(remedy))
    }

    fn own_address(&self, name: &str, address: Option<IpAddr>) -> Result<IpAddr, Problem> {
        let address = address.ok_or_else(|| Problem::new(name, "the address is missing"))?;
        if self.owns(address) {
            Ok(address)
        } else if self.cidrs.is_empty() {
            Err(Problem::new(address, "this node has no CIDR yet")
                .with_remedy("see `heddle status`"))
        } else {
            let cause = format!(
                "not in the CIDRs of this node, {}",
                self.cidrs.iter().join(" and ")
            );
            Err(Problem::new(address, cause)
                .with_remedy("add the name on the node whose CIDR contains the address"))
        }
    }

    fn owns(&self, address: IpAddr) -> bool {
        self.cidrs.iter().any(|cidr| cidr.contains(address))
    }

    fn publish(&self) {
        let records = self.manual.content().records(&self.leases.names);
        let (records, mut foreign): (Vec<_>, Vec<_>) =
            records.partition(|record| self.owns(record.address));
        if self.cidrs.is_empty() {
            foreign.clear();
        }
        let (table, excess) = self.table(records);
        let table = Arc::new(table);
        let entry = Entry {
            cidrs: self.cidrs.clone(),
            is_hidden: false,
            table: Arc::clone(&table),
        };
        self.directory
            .update(|content| content.insert(&self.node, entry));
        publish(&self.state.output(), OwnTable(table));
        let members = self
            .read_error
            .is_none()
            .then(|| self.leases.members.clone());
        publish(&self.state.output(), LocalMembers(members));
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

    /// The table with these listed names and with the members of networks, and the number of records that do not fit.
    fn table<'a>(&self, listed: impl IntoIterator<Item = Record<'a>>) -> (Table, usize) {
        let mut records: Vec<(Cow<str>, IpAddr, Origin)> = Vec::new();
        for Record {
            name,
            address,
            origin,
        } in listed
        {
            match self.leases.members.get(&address) {
                Some(local) => records.extend(
                    ScopedName::of_member(name, &local.member)
                        .iter()
                        .map(|scoped| (scoped.record().into(), address, origin)),
                ),
                None => records.push((name.into(), address, origin)),
            }
        }
        for (address, local) in self
            .leases
            .members
            .iter()
            .filter(|(address, _)| self.owns(**address))
        {
            // With this origin, a node of 0.1.0 prefers any name in reverse lookups.
            records.extend(
                members::encode(&local.member).map(|name| (name.into(), *address, Origin::Manual)),
            );
        }
        Table::new(records.iter().map(|(name, address, origin)| Record {
            name,
            address: *address,
            origin: *origin,
        }))
    }

    fn warnings(&self, foreign: Option<&Record>, excess: usize) -> Vec<Warning> {
        let foreign = foreign.map(|Record { name, address, .. }| {
            let text = format!("the name {name} is not published, because {address} is not in the CIDRs of this node");
            warning(text, &format!("restart its container, or run `heddle names remove {name} {address}`"))
        });
        let excess = (excess > 0).then(|| {
            let text = format!("some names are not published, because {}", table_is_full());
            warning(text, "use fewer or shorter aliases")
        });
        let unreadable = self.read_error.as_ref().map(|error| {
            let text = format!(
                "cannot read the names of containers in {}: {error}",
                self.watch.directory().display()
            );
            warning(text, "make it a directory that belongs to root")
        });
        [self.manual.warning(), foreign, excess, unreadable]
            .into_iter()
            .flatten()
            .collect()
    }
}

fn table_is_full() -> String {
    format!(
        "the names of this node exceed {} KiB",
        MAX_TABLE_SIZE / 1024
    )
}
