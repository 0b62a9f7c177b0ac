use netlink::nft::Fingerprint;
use node_host::tables::SERVICES_TABLE;
use services::Protocol;

use super::*;
use crate::nft::fake::{FakeTable, Write};
use crate::services::fake::{FakeKernel, TestService, affinity, frontend};

struct Node {
    compiler: Compiler,
    writer: ServiceWriter<FakeTable>,
    table: FakeTable,
    kernel: FakeKernel,
}

impl Node {
    fn new() -> Self {
        let table = FakeTable::new(SERVICES_TABLE);
        Self {
            compiler: Compiler::default(),
            writer: ServiceWriter::new(table.clone(), "cbr0".into()),
            table,
            kernel: FakeKernel::default(),
        }
    }

    /// A node that has written these Services.
    fn with(services: &[TestService]) -> Self {
        let mut node = Self::new();
        node.write(services).unwrap();
        assert_eq!(node.table.writes(), [Write::Replace]);
        node
    }

    fn write(&mut self, services: &[TestService]) -> netlink::Result<WriteScope> {
        for service in services {
            service.apply(&mut self.compiler);
        }
        let changes = self.compiler.update();
        self.writer
            .write(&mut self.kernel, &self.compiler, &changes)
    }

    /// Starts another daemon on the same table, whose elements it can read.
    fn restart(&mut self) {
        for ((set, family), element) in sets::encode_all(self.compiler.elements()) {
            let mut content = self.kernel.lock();
            let elements = content.elements.entry(set.name(family)).or_default();
            elements.push(element);
        }
        self.table.tamper(|_| {});
        self.compiler = Compiler::default();
        self.writer = ServiceWriter::new(self.table.clone(), "cbr0".into());
    }

    fn add_affinity(&self) {
        self.table
            .tamper(|transaction| transaction.add_elements("affinity4", &[affinity(1, 1)]));
    }

    fn has_affinity(&self) -> bool {
        self.table.has_element("affinity4", &affinity(1, 1).key)
    }
}

/// The table that a first write of these Services gives.
fn table_of(services: &[TestService]) -> Option<Fingerprint> {
    Node::with(services).table.content()
}

fn before_restart() -> [TestService; 2] {
    [TestService::sticky(1, &[1, 2]), TestService::tcp(2, &[3])]
}

fn after_restart() -> [TestService; 2] {
    [TestService::sticky(1, &[1, 4]), TestService::udp(3, &[3])]
}

fn without_second_service() -> WriteScope {
    WriteScope::Everything(vec![frontend(2, Protocol::Tcp)])
}

#[test]
fn patches_lead_to_the_same_table_as_a_replacement() {
    let mut node = Node::with(&[TestService::tcp(1, &[1, 2])]);
    let key = sets::frontend_key(frontend(1, Protocol::Tcp));
    assert!(node.table.has_element("frontends4", &key));
    for service in [
        TestService::tcp(1, &[2, 3, 4]),
        // An affinity needs other rules.
        TestService::sticky(1, &[2]),
        TestService::deleted(1),
    ] {
        let services = [service];
        assert_eq!(node.write(&services).unwrap(), WriteScope::Changes);
        assert_eq!(node.table.writes(), [Write::Patch]);
        assert_eq!(node.table.content(), table_of(&services));
    }
    assert_eq!(node.write(&[]).unwrap(), WriteScope::Changes);
    assert!(node.table.writes().is_empty());
}

#[test]
fn equal_table_survives_a_restart() {
    let mut node = Node::with(&before_restart());
    node.restart();
    let written = node.write(&before_restart()).unwrap();
    assert_eq!(written, WriteScope::Everything(Vec::new()));
    assert!(node.table.writes().is_empty());
}

#[test]
fn outdated_table_without_affinities_is_replaced() {
    let mut node = Node::with(&before_restart());
    node.restart();
    assert_eq!(
        node.write(&after_restart()).unwrap(),
        without_second_service()
    );
    assert_eq!(node.table.writes(), [Write::Replace]);
    assert_eq!(node.table.content(), table_of(&after_restart()));
}

#[test]
fn outdated_table_keeps_its_affinities() {
    let mut node = Node::with(&before_restart());
    node.add_affinity();
    node.restart();
    assert_eq!(
        node.write(&after_restart()).unwrap(),
        without_second_service()
    );
    assert_eq!(node.table.writes(), [Write::Patch]);
    assert_eq!(node.table.content(), table_of(&after_restart()));
    assert!(node.has_affinity());
}

#[test]
fn table_with_affinities_is_replaced_if_a_patch_fails_or_is_not_enough() {
    type Fault = fn(&FakeTable);
    let faults: [(Fault, &[Write]); 2] = [
        (|table| table.fail_writes(1), &[Write::Replace]),
        (
            |table| table.tamper(|transaction| transaction.add_regular_chain("foreign")),
            &[Write::Patch, Write::Replace],
        ),
    ];
    for (fault, writes) in faults {
        let mut node = Node::with(&before_restart());
        node.add_affinity();
        node.restart();
        fault(&node.table);
        assert_eq!(
            node.write(&after_restart()).unwrap(),
            without_second_service()
        );
        assert_eq!(node.table.writes(), writes);
        assert_eq!(node.table.content(), table_of(&after_restart()));
        assert!(!node.has_affinity());
    }
}

#[test]
fn changes_of_a_failed_write_are_part_of_the_next_one() {
    let mut node = Node::with(&[TestService::tcp(1, &[1])]);
    let services = [TestService::sticky(1, &[2])];
    node.table.fail_writes(2);
    assert!(node.write(&services).is_err());
    assert_eq!(node.write(&[]).unwrap(), WriteScope::Everything(Vec::new()));
    assert_eq!(node.table.content(), table_of(&services));
}
