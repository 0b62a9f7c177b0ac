//! The loops that make the table of this node, with files in a temporary directory and a paused
//! clock.

use std::fs;
use std::net::IpAddr;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipam::{NameStore, read_lease};
use names::{NodeTable, Origin, Record, Table};
use node_api::config::Config;
use node_api::socket::names::NameSelection;
use node_api::state_files;
use serde_json::json;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::directory::Directory;
use super::leases::LeaseWatch;
use super::outputs::{LocalResidents, Refresh};
use super::own::{NameAction, NameCommand, OwnNames, OwnReport, OwnTable};
use super::switched_off::{OwnResidents, is_known_to_peers};
use crate::core::State;
use crate::membership::Membership;

const CIDR: &str = "10.32.1.0/24";

/// The surroundings of a loop. Its methods play the plugin, membership and the HTTP routes.
struct TestNode {
    config: Config,
    state: State,
    root: TempDir,
}

impl TestNode {
    /// A node that has no CIDR, and whose loop has not started.
    fn new() -> Self {
        let root = TempDir::new().unwrap();
        let config = Config {
            node_name: "n1".into(),
            state_dir: root.path().join("state"),
            run_dir: root.path().join("run"),
            ..Config::default()
        };
        fs::create_dir(&config.state_dir).unwrap();
        Self {
            state: State::new(&config, &[]),
            config,
            root,
        }
    }

    /// A node with [`CIDR`] and the container `web` at 10.32.1.2, whose loop has not started.
    fn with_web() -> Self {
        let node = Self::new();
        node.store_table(&[]);
        node.add_container(2, &["web"], "heddle");
        node
    }

    fn leases(&self) -> PathBuf {
        self.root.path().join("networks/heddle")
    }

    fn manual_file(&self) -> PathBuf {
        state_files::MANUAL_NAMES.path(&self.config.state_dir)
    }

    /// Gives the directory an entry of this node, as the previous daemon has stored it. The records
    /// are for 10.32.1.9.
    fn store_table(&self, names: &[&str]) {
        let records = names.iter().map(|name| Record {
            name,
            address: ip(9),
            origin: Origin::Manual,
        });
        let entry = NodeTable {
            cidrs: vec![CIDR.parse().unwrap()],
            is_hidden: false,
            table: Arc::new(Table::new(records).0),
        };
        let directory = self.state.shared::<Directory>();
        directory.update(|content| content.insert("n1", entry));
    }

    fn own_names(&self) -> OwnNames {
        OwnNames::new(&self.config, &self.state, LeaseWatch::new(self.leases()))
    }

    fn own_residents(&self) -> OwnResidents {
        OwnResidents::new(&self.config, &self.state, LeaseWatch::new(self.leases()))
    }

    async fn start(&self) {
        tokio::spawn(self.own_names().run());
        self.refresh().await;
    }

    fn add_container(&self, host: u8, names: &[&str], networks: &str) {
        let leases = self.leases();
        fs::create_dir_all(&leases).unwrap();
        let owner = format!("container{host}\r\neth0");
        fs::write(leases.join(ip(host).to_string()), owner).unwrap();
        let lease = read_lease(&leases, ip(host)).unwrap().unwrap();
        let changed = NameStore::new(&leases).change(&lease, |details| {
            details.names = names.iter().map(ToString::to_string).collect();
            details.networks = networks.parse().unwrap();
        });
        changed.unwrap();
    }

    fn remove_container(&self, host: u8) {
        fs::remove_file(self.leases().join(ip(host).to_string())).unwrap();
    }

    /// The parent of the directory with the names.
    fn parent_of_names(&self) -> PathBuf {
        let store = NameStore::new(&self.leases());
        store.directory().parent().unwrap().to_owned()
    }

    /// Makes the names unreadable, also for root, by a loop of symbolic links.
    fn break_names(&self) {
        let parent = self.parent_of_names();
        fs::rename(&parent, self.root.path().join("moved")).unwrap();
        symlink(&parent, &parent).unwrap();
    }

    fn repair_names(&self) {
        let parent = self.parent_of_names();
        fs::remove_file(&parent).unwrap();
        fs::rename(self.root.path().join("moved"), &parent).unwrap();
    }

    async fn change_membership(&self, change: impl FnOnce(&mut Membership)) {
        self.state.output::<Membership>().send_modify(change);
        settle().await;
    }

    async fn refresh(&self) {
        let (reply, done) = oneshot::channel();
        self.state.queue().send(Refresh(reply)).await.unwrap();
        done.await.unwrap();
    }

    /// Returns the message of a failure.
    async fn command(
        &self,
        action: NameAction,
        name: &str,
        address: Option<IpAddr>,
    ) -> Result<(), String> {
        let (reply, result) = oneshot::channel();
        let selection = NameSelection {
            name: name.to_owned(),
            address,
            ends_with_lease: false,
        };
        let command = NameCommand {
            action,
            selection,
            reply,
        };
        self.state.queue().send(command).await.unwrap();
        result.await.unwrap().map_err(|problem| problem.to_string())
    }

    async fn add(&self, name: &str, host: u8) -> Result<(), String> {
        self.command(NameAction::Add, name, Some(ip(host))).await
    }

    async fn remove(&self, name: &str, host: Option<u8>) -> Result<(), String> {
        self.command(NameAction::Remove, name, host.map(ip)).await
    }

    /// The names of the records in the output for the replication, sorted.
    fn published(&self) -> Vec<String> {
        let table = Arc::clone(&self.state.watch::<OwnTable>().borrow().0);
        table
            .records()
            .map(|record| record.name.to_owned())
            .collect()
    }

    fn entry_in_directory(&self) -> NodeTable {
        let directory = self.state.shared::<Directory>();
        directory.read().index.get("n1").unwrap().clone()
    }

    /// The addresses of the local residents; `None` if they are unknown.
    fn local_residents(&self) -> Option<Vec<IpAddr>> {
        let residents = self.state.watch::<LocalResidents>().borrow().0.clone()?;
        Some(residents.keys().copied().collect())
    }

    fn warnings(&self) -> Vec<String> {
        let warnings = self.state.watch::<OwnReport>().borrow().warnings.clone();
        warnings.into_iter().map(|warning| warning.text).collect()
    }

    fn refused(&self) -> usize {
        self.state.watch::<OwnReport>().borrow().refused
    }

    fn removed(&self) -> Vec<String> {
        let removed = self.state.watch::<OwnReport>().borrow().removed.clone();
        removed.into_iter().map(|listed| listed.name).collect()
    }
}

fn ip(host: u8) -> IpAddr {
    IpAddr::from([10, 32, 1, host])
}

async fn wait(milliseconds: u64) {
    sleep(Duration::from_millis(milliseconds)).await;
}

/// Lets the loop run until it waits, in 10 ms. The paused clock also advances when an event of
/// inotify arrives, so one sleep would not be enough.
async fn settle() {
    for _ in 0..10 {
        wait(1).await;
    }
}

#[track_caller]
fn assert_fails_with(result: Result<(), String>, text: &str) {
    let message = result.unwrap_err();
    assert!(message.contains(text), "{message}");
}

#[tokio::test(start_paused = true)]
async fn the_stored_table_is_replaced_before_the_loop_runs() {
    let node = TestNode::new();
    node.store_table(&["ended"]);
    node.add_container(2, &["web", "alias"], "heddle");
    let _own = node.own_names();
    assert_eq!(node.published(), ["alias", "web"]);
    let directory = node.state.shared::<Directory>();
    assert_eq!(directory.read().index.names(ip(2)), ["web", "alias"]);
    assert!(directory.read().index.addresses("ended").is_empty());
    assert_eq!(node.local_residents(), Some(vec![]));
}

#[tokio::test(start_paused = true)]
async fn the_table_follows_the_leases_without_a_request() {
    let node = TestNode::new();
    node.store_table(&[]);
    node.start().await;
    // The first container also creates the directories.
    node.add_container(2, &["web"], "heddle");
    settle().await;
    assert_eq!(node.published(), ["web"]);
    node.add_container(3, &["db"], "heddle");
    settle().await;
    assert_eq!(node.published(), ["db", "web"]);
    node.remove_container(2);
    settle().await;
    assert_eq!(node.published(), ["db"]);
}

#[tokio::test(start_paused = true)]
async fn a_refresh_is_answered_when_the_new_resident_is_published() {
    let node = TestNode::with_web();
    node.start().await;
    node.add_container(3, &["db"], "shop:internal");
    node.refresh().await;
    assert_eq!(
        node.published(),
        [
            "-.shop.-attached",
            "-.shop.-internal",
            "db.shop.-name",
            "web"
        ]
    );
    assert_eq!(node.local_residents(), Some(vec![ip(3)]));
    let networks = node.state.shared::<Directory>().read().networks(ip(3));
    assert_eq!(networks.to_string(), "shop:internal");
}

#[tokio::test(start_paused = true)]
async fn a_read_without_a_change_publishes_nothing() {
    let node = TestNode::with_web();
    node.start().await;
    let table = node.entry_in_directory().table;
    node.refresh().await;
    node.add_container(2, &["web"], "heddle");
    node.refresh().await;
    // All files are read every 30 s.
    wait(31_000).await;
    node.change_membership(|membership| membership.own_cidrs = vec![CIDR.parse().unwrap()])
        .await;
    assert!(Arc::ptr_eq(&table, &node.entry_in_directory().table));
}

#[tokio::test(start_paused = true)]
async fn only_addresses_in_the_own_cidrs_are_published() {
    let node = TestNode::new();
    node.add_container(2, &["db"], "shop");
    node.start().await;
    assert!(node.published().is_empty());
    assert!(node.warnings().is_empty(), "the CIDRs are unknown");
    assert_eq!(node.local_residents(), Some(vec![ip(2)]));
    assert_fails_with(node.add("web", 2).await, "no subnet yet");

    node.change_membership(|membership| membership.own_cidrs = vec![CIDR.parse().unwrap()])
        .await;
    assert_eq!(node.published(), ["-.shop.-attached", "db.shop.-name"]);
    assert_eq!(node.refused(), 0);

    let other = "10.32.7.0/24".parse().unwrap();
    node.change_membership(|membership| membership.own_cidrs = vec![other])
        .await;
    assert!(node.published().is_empty());
    assert_eq!(node.refused(), 1);
    assert_eq!(
        node.warnings(),
        ["the name db.shop is not published, because 10.32.1.2 is not in the subnets of this node"]
    );
}

#[tokio::test(start_paused = true)]
async fn stored_cidrs_stay_until_membership_has_settled() {
    let node = TestNode::with_web();
    node.start().await;
    node.change_membership(|membership| membership.is_known = true)
        .await;
    assert_eq!(node.published(), ["web"]);
    node.change_membership(|membership| membership.is_settled = true)
        .await;
    assert!(node.published().is_empty());
    assert!(node.entry_in_directory().cidrs.is_empty());
}

#[tokio::test(start_paused = true)]
async fn an_added_name_is_on_disk_and_published_before_the_reply() {
    let node = TestNode::with_web();
    node.start().await;
    node.add("Mail.heddle.internal.", 7).await.unwrap();
    assert_eq!(node.published(), ["mail", "web"]);
    assert_eq!(
        fs::read_to_string(node.manual_file()).unwrap(),
        r#"{"added":[["mail","10.32.1.7"]],"removed":[]}"#
    );
    node.remove("mail", None).await.unwrap();
    assert_eq!(node.published(), ["web"]);
    assert!(node.removed().is_empty());
}

#[tokio::test(start_paused = true)]
async fn invalid_commands_change_nothing() {
    let node = TestNode::with_web();
    node.start().await;
    for name in ["a b", "db.shop.-name", "-.shop.-attached"] {
        assert_fails_with(node.add(name, 7).await, "not a valid name");
    }
    let without_address = node.command(NameAction::Add, "db", None).await;
    assert_fails_with(without_address, "the address is missing");
    let foreign = Some(IpAddr::from([10, 32, 2, 2]));
    let on_other_node = node.command(NameAction::Add, "db", foreign).await;
    assert_fails_with(
        on_other_node,
        "not in the subnets of this node, 10.32.1.0/24",
    );
    assert_fails_with(node.remove("db", None).await, "has no such name: run");
    assert_fails_with(
        node.remove("web", Some(3)).await,
        "no such name for 10.32.1.3",
    );
    assert_eq!(node.published(), ["web"]);
    assert!(!node.manual_file().exists());
}

#[tokio::test(start_paused = true)]
async fn the_removed_name_of_a_container_returns_by_command_or_with_the_next_container() {
    let node = TestNode::with_web();
    node.start().await;
    node.remove("web", Some(2)).await.unwrap();
    assert!(node.published().is_empty());
    assert_eq!(node.removed(), ["web"]);
    node.add("web", 2).await.unwrap();
    assert_eq!(node.published(), ["web"]);

    node.remove("web", None).await.unwrap();
    node.remove_container(2);
    node.refresh().await;
    assert!(node.published().is_empty());
    assert_eq!(
        fs::read_to_string(node.manual_file()).unwrap(),
        r#"{"added":[],"removed":[]}"#
    );
    node.add_container(2, &["web"], "heddle");
    node.refresh().await;
    assert_eq!(node.published(), ["web"]);
}

#[tokio::test(start_paused = true)]
async fn a_failed_write_of_ended_removals_is_repeated() {
    let node = TestNode::with_web();
    node.start().await;
    node.remove("web", None).await.unwrap();
    fs::remove_dir_all(&node.config.state_dir).unwrap();
    fs::write(&node.config.state_dir, "").unwrap();
    node.remove_container(2);
    node.refresh().await;
    settle().await;

    fs::remove_file(&node.config.state_dir).unwrap();
    sleep(crate::core::state_files::RETRY_DELAY * 2).await;
    assert_eq!(
        fs::read_to_string(node.manual_file()).unwrap(),
        r#"{"added":[],"removed":[]}"#
    );
}

#[tokio::test(start_paused = true)]
async fn a_name_without_a_network_is_in_all_networks_of_its_container() {
    let node = TestNode::with_web();
    node.start().await;
    // The commands do not wait until the loop has noticed the containers.
    node.add_container(3, &[], "blog,shop");
    node.add_container(4, &[], "wiki");
    node.add("db", 3).await.unwrap();
    node.add("db", 4).await.unwrap();
    let names = || -> Vec<String> {
        let all = node.published().into_iter();
        all.filter(|name| name.starts_with("db")).collect()
    };
    assert_eq!(names(), ["db.blog.-name", "db.shop.-name", "db.wiki.-name"]);

    node.remove("db", Some(4)).await.unwrap();
    assert_eq!(names(), ["db.blog.-name", "db.shop.-name"]);
    node.remove("db", None).await.unwrap();
    assert!(names().is_empty());
    assert_fails_with(node.remove("db", None).await, "no such name");
}

#[tokio::test(start_paused = true)]
async fn a_full_table_is_reported_and_takes_no_further_name() {
    let node = TestNode::new();
    node.store_table(&[]);
    // Each record has 70 bytes, so 3,744 of them fit.
    let added: Vec<_> = (0..3750)
        .map(|number| (format!("{number:063}"), ip(7)))
        .collect();
    let content = json!({"added": added, "removed": []});
    fs::write(node.manual_file(), content.to_string()).unwrap();
    node.start().await;
    assert_eq!(node.refused(), 6);
    assert_eq!(
        node.warnings(),
        ["some names are not published, because the names of this node exceed 256 KiB"]
    );
    assert_fails_with(node.add("web", 7).await, "remove other names first");
}

#[tokio::test(start_paused = true)]
async fn a_damaged_manual_names_file_is_read_again_every_two_seconds() {
    let restored = r#"{"added": [["mail", "10.32.1.7"]], "removed": []}"#;
    for (content, expected) in [(Some(restored), &["mail", "web"][..]), (None, &["web"][..])] {
        let node = TestNode::with_web();
        fs::write(node.manual_file(), "{").unwrap();
        node.start().await;
        assert_fails_with(
            node.add("db", 7).await,
            "cannot read the added and removed names",
        );
        settle().await;

        match content {
            Some(content) => fs::write(node.manual_file(), content).unwrap(),
            None => fs::remove_file(node.manual_file()).unwrap(),
        }
        wait(1900).await;
        assert_eq!(node.warnings().len(), 1);
        wait(200).await;
        assert!(node.warnings().is_empty());
        assert_eq!(node.published(), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_manual_names_file_is_noticed_at_the_next_read() {
    let node = TestNode::with_web();
    node.start().await;
    let content = r#"{"added": [["mail", "10.32.1.7"]], "removed": []}"#;
    fs::write(node.manual_file(), content).unwrap();
    node.refresh().await;
    assert_eq!(node.published(), ["mail", "web"]);
}

#[tokio::test(start_paused = true)]
async fn unreadable_leases_keep_the_names_and_are_read_again_every_second() {
    let node = TestNode::with_web();
    node.start().await;
    node.break_names();
    node.refresh().await;
    assert_eq!(node.published(), ["web"]);
    assert_eq!(node.local_residents(), None);
    assert!(node.warnings()[0].starts_with("cannot read the names of containers in"));

    // The leases are as before, but the warning has to end.
    node.repair_names();
    wait(900).await;
    assert_eq!(node.local_residents(), None);
    wait(200).await;
    assert_eq!(node.local_residents(), Some(vec![]));
    assert!(node.warnings().is_empty());
}

#[tokio::test(start_paused = true)]
async fn without_names_only_the_residents_are_published() {
    let node = TestNode::with_web();
    node.add_container(3, &["db"], "shop");
    let own = node.own_residents();
    assert_eq!(node.published(), ["-.shop.-attached"]);
    assert_eq!(node.local_residents(), Some(vec![ip(3)]));

    tokio::spawn(own.run());
    settle().await;
    node.remove_container(3);
    settle().await;
    assert!(node.published().is_empty());
    assert_eq!(node.local_residents(), Some(vec![]));

    node.break_names();
    // No watched directory has changed, so only the next read of all files fails.
    wait(31_000).await;
    assert_eq!(node.local_residents(), None);
}

#[tokio::test(start_paused = true)]
async fn without_names_the_stored_residents_stand_in_for_unreadable_leases() {
    let node = TestNode::with_web();
    node.store_table(&["-.blog.-attached", "old"]);
    node.break_names();
    tokio::spawn(node.own_residents().run());
    settle().await;
    assert_eq!(node.published(), ["-.blog.-attached"]);
    assert_eq!(node.local_residents(), None);

    node.repair_names();
    wait(1100).await;
    assert!(node.published().is_empty());
    assert_eq!(node.local_residents(), Some(vec![]));
}

#[test]
fn names_file_or_admission_file_shows_that_peers_know_the_node() {
    let node = TestNode::new();
    let config = &node.config;
    fs::create_dir(&config.run_dir).unwrap();
    let files = [
        state_files::NAMES.path(&config.state_dir),
        config.run_dir.join(cni::admission::FILE),
    ];
    for file in files {
        assert!(!is_known_to_peers(config));
        fs::write(&file, "{}").unwrap();
        assert!(is_known_to_peers(config));
        fs::remove_file(&file).unwrap();
    }
}
