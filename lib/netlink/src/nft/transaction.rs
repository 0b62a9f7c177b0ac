//! Transactions: the kernel executes all of their messages or none.

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink_packet_core::{
    DefaultNla, NLA_F_NESTED, NLM_F_ACK, NLM_F_APPEND, NLM_F_CREATE, NLM_F_EXCL, NLM_F_REQUEST, Nla,
};
use netlink_packet_netfilter::nftables::{
    ChainAttribute, RuleAttribute, SetAttribute, SetFlags, TableAttribute,
};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterProtoFamily};
use nix::errno::Errno;

use super::chain::{Chain, Hook};
use super::element::Element;
use super::expr::Expr;
use super::fingerprint::Fingerprint;
use super::message::{
    Attributes, DELETE_CHAIN, DELETE_ELEMENT, DELETE_RULE, DELETE_SET, DELETE_TABLE, NEW_CHAIN,
    NEW_ELEMENT, NEW_RULE, NEW_SET, NEW_TABLE, SUBSYSTEM, Table, comment, message, names,
};
use super::set::{DataMap, DynamicMap, DynamicSet, Key, Set, Type};
use super::{chain, element};
use crate::error::{Error, Result};
use crate::request::emit;
use crate::socket::{Socket, push, refusal};

const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// `NFNL_BATCH_GENID`, include/uapi/linux/netfilter/nfnetlink.h.
const BATCH_GENERATION: u16 = 1;

/// `NFTA_RULE_EXPRESSIONS`.
const EXPRESSIONS: u16 = 4;

/// Maximum number of elements in one message: the length of an attribute is limited to 64 KiB.
const ELEMENTS: usize = 200;

/// Changes to one table that are committed atomically.
#[derive(Debug)]
pub struct Transaction {
    table: Table,
    generation: Option<u32>,
    messages: Vec<Message>,
    sets: u32,
}

/// What a transaction does to the elements of a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetChange {
    /// Adds elements with these keys.
    Add(Vec<Key>),
    /// Deletes the elements with these keys.
    Delete(Vec<Key>),
    /// Deletes the whole set.
    DeleteSet,
}

#[derive(Clone, Debug)]
struct Message {
    kind: u16,
    flags: u16,
    payload: Vec<u8>,
    verb: &'static str,
    object: String,
    /// Modules that the request needs besides `nf_tables`.
    modules: Vec<&'static str>,
}

impl Transaction {
    /// An empty transaction on `table`.
    pub fn new(table: Table) -> Self {
        Self {
            table,
            generation: None,
            messages: Vec::new(),
            sets: 0,
        }
    }

    /// Makes the commit fail with [`Error::RulesetChanged`] if the ruleset has another generation.
    pub fn require_generation(&mut self, generation: u32) {
        self.generation = Some(generation);
    }

    /// Adds the table if it does not exist. Equals `nft add table`.
    pub fn add_table(&mut self) {
        let name = [TableAttribute::Name(self.table.name.to_owned())];
        self.push(
            NEW_TABLE,
            NLM_F_CREATE,
            &name,
            "create",
            format!("nftables table {}", self.table.name),
        );
    }

    /// Deletes the table and its contents. Equals `nft delete table`.
    pub fn delete_table(&mut self) {
        let name = [TableAttribute::Name(self.table.name.to_owned())];
        self.push(
            DELETE_TABLE,
            0,
            &name,
            "delete",
            format!("nftables table {}", self.table.name),
        );
    }

    /// Adds a chain that packets enter at `hook`, if it does not exist.
    pub fn add_base_chain(&mut self, name: &str, hook: Hook) {
        self.add_chain(&Chain {
            name,
            hook: Some(hook),
        });
    }

    /// Adds a chain that packets enter only by a jump, if it does not exist.
    pub fn add_regular_chain(&mut self, name: &str) {
        self.add_chain(&Chain { name, hook: None });
    }

    /// Adds a chain of either kind if it does not exist. Equals `nft add chain`.
    pub fn add_chain(&mut self, chain: &Chain) {
        let attributes = chain.attributes(self.table);
        self.push(
            NEW_CHAIN,
            NLM_F_CREATE,
            &attributes,
            "create",
            format!("nftables chain {}", chain.name),
        );
        self.require_modules(chain.module().into_iter().collect());
    }

    /// Deletes a chain and its rules; fails with `EBUSY` if other rules or elements jump to it. Equals
    /// `nft flush chain` and `nft delete chain`.
    pub fn delete_chain(&mut self, name: &str) {
        let attributes: Vec<ChainAttribute> = chain::by_name(self.table, name);
        self.push(
            DELETE_CHAIN,
            0,
            &attributes,
            "delete",
            format!("nftables chain {name}"),
        );
    }

    /// Appends a rule to a chain. A comment has at most 127 bytes. Equals `nft add rule`.
    pub fn add_rule(&mut self, chain: &str, rule: Expr, note: Option<&str>) {
        self.push_rule(chain, rule, note, NLM_F_APPEND);
    }

    /// Inserts a rule at the beginning of a chain. Equals `nft insert rule`.
    pub fn insert_rule(&mut self, chain: &str, rule: Expr, note: Option<&str>) {
        self.push_rule(chain, rule, note, 0);
    }

    /// Deletes all rules of a chain. Equals `nft flush chain`.
    pub fn flush_chain(&mut self, name: &str) {
        let attributes = [
            RuleAttribute::Table(self.table.name.to_owned()),
            RuleAttribute::Chain(name.to_owned()),
        ];
        let object = format!("the rules of nftables chain {name}");
        self.push(DELETE_RULE, 0, &attributes, "delete", object);
    }

    /// Deletes a rule. Equals `nft delete rule … handle HANDLE`.
    pub fn delete_rule(&mut self, chain: &str, handle: u64) {
        let attributes = [
            RuleAttribute::Table(self.table.name.to_owned()),
            RuleAttribute::Chain(chain.to_owned()),
            RuleAttribute::Handle(handle),
        ];
        let object = format!("a rule in nftables chain {chain}");
        self.push(DELETE_RULE, 0, &attributes, "delete", object);
    }

    fn push_rule(&mut self, chain: &str, rule: Expr, note: Option<&str>, place: u16) {
        let modules = rule.modules();
        let compatibility = rule.iptables_protocol();
        let mut attributes = vec![
            RuleAttribute::Table(self.table.name.to_owned()),
            RuleAttribute::Chain(chain.to_owned()),
            RuleAttribute::Other(DefaultNla::new(
                EXPRESSIONS | NLA_F_NESTED,
                rule.into_bytes(),
            )),
        ];
        attributes.extend(compatibility.map(RuleAttribute::Other));
        attributes.extend(note.map(comment).map(RuleAttribute::UserData));
        self.push(
            NEW_RULE,
            NLM_F_CREATE | place,
            &attributes,
            "create",
            format!("a rule in nftables chain {chain}"),
        );
        self.require_modules(modules);
    }

    /// Adds a set if it does not exist. Equals `nft add set`.
    pub fn add_set(&mut self, name: &str, key: Type) {
        self.sets += 1;
        let attributes = Set { name, key }.attributes(self.table, self.sets);
        self.push_set(NEW_SET, &attributes, "create", name);
    }

    /// Adds a map from keys to verdicts if it does not exist. Equals `nft add map` with `type KEY : verdict`.
    pub fn add_verdict_map(&mut self, name: &str, key: Type) {
        self.sets += 1;
        let attributes = Set { name, key }.verdict_map_attributes(self.table, self.sets);
        self.push_set(NEW_SET, &attributes, "create", name);
    }

    /// Adds a set for rules that add elements, if it does not exist. Equals `nft add set` with `flags dynamic`.
    pub fn add_dynamic_set(&mut self, set: &DynamicSet) {
        self.sets += 1;
        let attributes = set.attributes(self.table, self.sets);
        self.push_set(NEW_SET, &attributes, "create", set.name);
    }

    /// Adds a set of networks if it does not exist. Equals `nft add set` with `flags interval`.
    pub fn add_network_set(&mut self, name: &str, family: IpFamily) {
        self.sets += 1;
        let key = Type::address(family);
        let attributes = Set { name, key }.interval_attributes(self.table, self.sets);
        self.push_set(NEW_SET, &attributes, "create", name);
    }

    /// Adds networks to a new set of networks. They must be sorted, and must not overlap. Equals `nft add element`.
    pub fn add_networks(&mut self, set: &str, networks: &[IpNetwork]) {
        let elements = element::intervals(networks);
        self.push_elements(set, &elements, NEW_ELEMENT, "create");
    }

    /// Adds a data map if it does not exist. Equals `nft add map`.
    pub fn add_map(&mut self, map: &DataMap) {
        self.sets += 1;
        let attributes = map.attributes(self.table, self.sets, SetFlags::empty());
        self.push_set(NEW_SET, &attributes, "create", map.name);
    }

    /// Adds a map for rules that add elements, if it does not exist. Equals `nft add map` with `flags dynamic,timeout`.
    pub fn add_dynamic_map(&mut self, dynamic: &DynamicMap) {
        self.sets += 1;
        let attributes = dynamic.attributes(self.table, self.sets);
        self.push_set(NEW_SET, &attributes, "create", dynamic.map.name);
    }

    /// Deletes a set or map and its elements; fails with `EBUSY` if a rule uses it. Equals `nft delete set`,
    /// `nft delete map`.
    pub fn delete_set(&mut self, name: &str) {
        let attributes = [
            SetAttribute::Table(self.table.name.to_owned()),
            SetAttribute::Name(name.to_owned()),
        ];
        self.push_set(DELETE_SET, &attributes, "delete", name);
    }

    /// Adds elements to a set or map; fails with `EEXIST` if one exists. Equals `nft create element`.
    pub fn add_elements(&mut self, set: &str, elements: &[Element]) {
        let encoded: Vec<_> = elements.iter().map(element::encode).collect();
        self.push_elements(set, &encoded, NEW_ELEMENT, "create");
    }

    /// Adds an element with a note: bytes that only [`super::Handle::comment_and_note`] reads. A note of more than 120 bytes is not stored.
    pub fn add_element_with_note(&mut self, set: &str, element: &Element, note: Option<&[u8]>) {
        let encoded = element::encode_with_note(element, note);
        self.push_elements(set, &[encoded], NEW_ELEMENT, "create");
    }

    /// Deletes elements by their keys; fails with `ENOENT` if one does not exist. Equals `nft delete element`.
    pub fn delete_elements(&mut self, set: &str, elements: &[Element]) {
        let encoded: Vec<_> = elements.iter().map(element::encode).collect();
        self.push_elements(set, &encoded, DELETE_ELEMENT, "delete");
    }

    /// Appends `definitions`, a transaction that creates sets, chains and rules in a missing table, for a table that has `existing`. Its
    /// chains then have only the new rules, and its sets keep their elements.
    pub fn redefine(&mut self, definitions: &Self, existing: &Fingerprint) {
        let wanted = definitions.fingerprint();
        for message in &definitions.messages {
            let (_, name) = names(message.kind, &message.payload);
            // The kernel can refuse to add a set again that `nft` has declared in another way.
            if message.kind == NEW_SET && existing.set_names().any(|set| set == name) {
                continue;
            }
            if message.kind == NEW_CHAIN && existing.has_other_hook(&wanted, name) {
                self.delete_chain(name);
            }
            self.messages.push(message.clone());
            if message.kind == NEW_CHAIN {
                self.flush_chain(name);
            }
        }
    }

    /// The fingerprint of a missing table after this transaction.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut fingerprint = Fingerprint::default();
        fingerprint.apply(self);
        fingerprint
    }

    /// Whether there is nothing to commit.
    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// The changes of elements with the names of their sets, in order, for a model of the kernel.
    pub fn set_changes(&self) -> impl Iterator<Item = (&str, SetChange)> {
        self.messages().filter_map(|(kind, payload)| {
            let keys = || {
                let elements = element::parse(payload).unwrap_or_default();
                elements.into_iter().map(|element| element.key).collect()
            };
            let change = match kind {
                NEW_ELEMENT => SetChange::Add(keys()),
                DELETE_ELEMENT => SetChange::Delete(keys()),
                DELETE_SET => SetChange::DeleteSet,
                _ => return None,
            };
            Some((names(kind, payload).1, change))
        })
    }

    /// Type and payload of each message.
    fn messages(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let messages = self.messages.iter();
        messages.map(|message| (message.kind, message.payload.as_slice()))
    }

    /// Adds messages for encoded elements.
    fn push_elements(&mut self, set: &str, elements: &[Vec<u8>], kind: u16, verb: &'static str) {
        let flags = match kind {
            NEW_ELEMENT => NLM_F_CREATE | NLM_F_EXCL,
            _ => 0,
        };
        for some in elements.chunks(ELEMENTS) {
            let attributes = element::attributes(self.table, set, some);
            let object = format!("elements in nftables set {set}");
            self.push(kind, flags, &attributes, verb, object);
        }
    }

    fn push_set(&mut self, kind: u16, attributes: &[impl Nla], verb: &'static str, name: &str) {
        let flags = if kind == NEW_SET { NLM_F_CREATE } else { 0 };
        let object = format!("nftables set {name}");
        self.push(kind, flags, attributes, verb, object);
    }

    fn push(
        &mut self,
        kind: u16,
        flags: u16,
        attributes: &[impl Nla],
        verb: &'static str,
        object: String,
    ) {
        let payload = message(self.table.family, &Attributes(attributes));
        self.messages.push(Message {
            kind,
            flags: flags | NLM_F_REQUEST,
            payload,
            verb,
            object,
            modules: Vec::new(),
        });
    }

    /// Sets the modules that the last message needs.
    fn require_modules(&mut self, modules: Vec<&'static str>) {
        if let Some(message) = self.messages.last_mut() {
            message.modules = modules;
        }
    }

    pub(super) fn commit(&self, socket: &mut Socket) -> Result<()> {
        if self.is_empty() {
            return Ok(());
        }
        let count = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        let begin = socket.reserve(count + 2);
        let last = begin.wrapping_add(count);
        socket.send(&self.encode(begin))?;
        // The kernel processes all messages, even after an error, and replies to the failed ones and to the last one.
        // An error of the whole batch has the sequence number of its first message.
        let mut failure: Option<(u32, Errno, Option<String>)> = None;
        let mut done = false;
        while !done {
            socket.receive(|answer| {
                let index = answer.sequence.wrapping_sub(begin);
                if index > count {
                    return Ok(());
                }
                done |= answer.sequence == last || answer.sequence == begin;
                if let Some((errno, text)) = refusal(&answer)
                    && failure
                        .as_ref()
                        .is_none_or(|(earlier, ..)| index < *earlier)
                {
                    failure = Some((index, errno, text));
                }
                Ok(())
            })?;
        }
        match failure {
            None => Ok(()),
            Some((0, Errno::ERESTART, _)) if self.generation.is_some() => {
                Err(Error::RulesetChanged)
            }
            Some((index, errno, text)) => Err(self.refused(index, errno, text)),
        }
    }

    fn encode(&self, begin: u32) -> Vec<u8> {
        let mut bytes = Vec::new();
        // The resource id in the header selects the nftables subsystem.
        let mut header = emit(&NetfilterHeader::new(
            NetfilterProtoFamily::Unspec,
            0,
            SUBSYSTEM >> 8,
        ));
        let end = header.clone();
        if let Some(generation) = self.generation {
            header.extend(emit(&DefaultNla::new(
                BATCH_GENERATION,
                generation.to_be_bytes().to_vec(),
            )));
        }
        push(&mut bytes, BATCH_BEGIN, NLM_F_REQUEST, begin, &header);
        let mut sequence = begin;
        for (index, message) in self.messages.iter().enumerate() {
            sequence = sequence.wrapping_add(1);
            let ack = if index + 1 == self.messages.len() {
                NLM_F_ACK
            } else {
                0
            };
            push(
                &mut bytes,
                message.kind,
                message.flags | ack,
                sequence,
                &message.payload,
            );
        }
        push(
            &mut bytes,
            BATCH_END,
            NLM_F_REQUEST,
            sequence.wrapping_add(1),
            &end,
        );
        bytes
    }

    fn refused(&self, index: u32, errno: Errno, text: Option<String>) -> Error {
        let culprit = (index as usize)
            .checked_sub(1)
            .and_then(|index| self.messages.get(index));
        match culprit {
            Some(message) => Error::Kernel {
                verb: message.verb,
                object: message.object.clone(),
                errno,
                text: text.or_else(|| message.missing_modules(errno)),
            },
            None => Error::Kernel {
                verb: "change",
                object: format!("nftables table {}", self.table.name),
                errno,
                text,
            },
        }
    }
}

impl Fingerprint {
    /// Applies a transaction that the kernel has accepted. It must not insert or delete single rules.
    pub fn apply(&mut self, transaction: &Transaction) {
        for (kind, payload) in transaction.messages() {
            self.record(kind, payload);
        }
    }
}

impl Message {
    /// The remedy if the kernel may lack a module: it then returns `ENOENT`, as for a chain that does not exist
    /// (net/netfilter/nf_tables_api.c, `nft_expr_type_get`).
    fn missing_modules(&self, errno: Errno) -> Option<String> {
        let modules = self.modules.join(" ");
        (errno == Errno::ENOENT && !modules.is_empty())
            .then(|| format!("this requires kernel modules: run `modprobe -a {modules}`"))
    }
}
