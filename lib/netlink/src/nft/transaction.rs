//! Transactions: the kernel executes all of their messages or none.
//!
//! Each [`Transaction`] method encodes its change immediately and appends it to a list of messages.
//! The commit frames that list as a batch, sends it in one system call, and traces any error back
//! to the message that caused it.
//!
//! Nothing reaches the kernel before `Handle::commit`.

use std::ops::RangeInclusive;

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
    NEW_ELEMENT, NEW_RULE, NEW_SET, NEW_TABLE, SUBSYSTEM, Table, chain_or_set_name, encode_comment,
    message,
};
use super::set::{DataMap, DynamicMap, DynamicSet, Key, Set, Type};
use super::{chain, element};
use crate::attributes::encode_attribute;
use crate::error::{Error, Result};
use crate::netfilter::NFTA_RULE_EXPRESSIONS;
use crate::request::emit;
use crate::socket::{KernelRefusal, Socket, push_message, refusal};

/// The message types `NFNL_MSG_BATCH_BEGIN` and `NFNL_MSG_BATCH_END`.
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
/// `NFNL_BATCH_GENID`, include/uapi/linux/netfilter/nfnetlink.h.
const BATCH_GENERATION: u16 = 1;

/// The flags of a new rule without `NLM_F_APPEND`, which the kernel inserts before all others.
const AT_BEGINNING: u16 = 0;

/// Maximum number of elements in one message: the length of an attribute is limited to 64 KiB.
const MAX_ELEMENTS_PER_MESSAGE: usize = 200;

/// Changes to one table that are committed atomically.
#[derive(Debug)]
pub struct Transaction {
    table: Table,
    /// The generation that the ruleset must still have at commit time.
    generation: Option<u32>,
    messages: Vec<BatchMessage>,
    /// The id of the last added set. The kernel requires one for each new set.
    last_set_id: u32,
}

/// What a transaction does to the elements of a set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SetChange {
    Add(Vec<Key>),
    Delete(Vec<Key>),
    DeleteSet,
}

/// One encoded change.
#[derive(Clone, Debug)]
struct BatchMessage {
    /// The message type.
    kind: u16,
    flags: u16,
    payload: Vec<u8>,
    /// Combined with [`Self::verb`] to form the error message "cannot VERB OBJECT".
    object: String,
    /// Modules that the request needs besides `nf_tables`.
    modules: Vec<&'static str>,
}

impl Transaction {
    pub fn new(table: Table) -> Self {
        Self {
            table,
            generation: None,
            messages: Vec::new(),
            last_set_id: 0,
        }
    }

    /// Makes the commit fail with [`Error::RulesetChanged`] unless the ruleset is still at this
    /// generation.
    pub fn require_generation(&mut self, generation: u32) {
        self.generation = Some(generation);
    }

    /// Adds the table if it does not exist. Equivalent to `nft add table`.
    pub fn add_table(&mut self) {
        self.push_table(NEW_TABLE, NLM_F_CREATE);
    }

    /// Deletes the table and its contents. Equivalent to `nft delete table`.
    pub fn delete_table(&mut self) {
        self.push_table(DELETE_TABLE, 0);
    }

    fn push_table(&mut self, kind: u16, flags: u16) {
        let name = [TableAttribute::Name(self.table.name.to_owned())];
        let object = format!("nftables table {}", self.table.name);
        self.push(kind, flags, &name, object);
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

    /// Adds a chain of either kind if it does not exist. Equivalent to `nft add chain`.
    pub fn add_chain(&mut self, chain: &Chain) {
        self.add_chain_with_comment(chain, None);
    }

    /// Adds a chain and appends the rules to it. The rules get no comments.
    pub fn add_chain_with_rules(&mut self, name: &str, hook: Option<Hook>, rules: Vec<Expr>) {
        self.add_chain(&Chain { name, hook });
        for rule in rules {
            self.add_rule(name, rule, None);
        }
    }

    /// Like [`Self::add_chain`], but with a comment. `iptables` neither shows nor saves the
    /// comment, and kernels before Linux 5.10 ignore it.
    pub fn add_chain_with_comment(&mut self, chain: &Chain, comment: Option<&str>) {
        let mut attributes = chain.attributes(self.table);
        attributes.extend(comment.map(encode_comment).map(ChainAttribute::UserData));
        let object = format!("nftables chain {}", chain.name);
        self.push(NEW_CHAIN, NLM_F_CREATE, &attributes, object);
        self.require_modules(chain.module().into_iter().collect());
    }

    /// Deletes a chain and its rules; fails with `EBUSY` if other rules or elements jump to it.
    /// Equivalent to `nft flush chain` and `nft delete chain`.
    pub fn delete_chain(&mut self, name: &str) {
        let attributes: Vec<ChainAttribute> = chain::by_name(self.table, name);
        let object = format!("nftables chain {name}");
        self.push(DELETE_CHAIN, 0, &attributes, object);
    }

    /// Appends a rule to a chain. A comment has at most 127 bytes. Equivalent to `nft add rule`.
    pub fn add_rule(&mut self, chain: &str, rule: Expr, comment: Option<&str>) {
        self.push_rule(chain, rule, comment, NLM_F_APPEND);
    }

    /// Inserts a rule at the beginning of a chain. Equivalent to `nft insert rule`.
    pub fn insert_rule(&mut self, chain: &str, rule: Expr, comment: Option<&str>) {
        self.push_rule(chain, rule, comment, AT_BEGINNING);
    }

    /// Deletes all rules of a chain. Equivalent to `nft flush chain`.
    pub fn flush_chain(&mut self, name: &str) {
        let attributes = [
            RuleAttribute::Table(self.table.name.to_owned()),
            RuleAttribute::Chain(name.to_owned()),
        ];
        let object = format!("the rules of nftables chain {name}");
        self.push(DELETE_RULE, 0, &attributes, object);
    }

    /// Deletes a rule. Equivalent to `nft delete rule … handle HANDLE`.
    pub fn delete_rule(&mut self, chain: &str, handle: u64) {
        let attributes = [
            RuleAttribute::Table(self.table.name.to_owned()),
            RuleAttribute::Chain(chain.to_owned()),
            RuleAttribute::Handle(handle),
        ];
        let object = format!("a rule in nftables chain {chain}");
        self.push(DELETE_RULE, 0, &attributes, object);
    }

    /// Appends the message that creates a rule. `place` is `NLM_F_APPEND` or [`AT_BEGINNING`].
    fn push_rule(&mut self, chain: &str, rule: Expr, comment: Option<&str>, place: u16) {
        let modules = rule.modules();
        let compatibility = rule.iptables_protocol();
        let mut attributes = vec![
            RuleAttribute::Table(self.table.name.to_owned()),
            RuleAttribute::Chain(chain.to_owned()),
            RuleAttribute::Other(DefaultNla::new(
                NFTA_RULE_EXPRESSIONS | NLA_F_NESTED,
                rule.into_bytes(),
            )),
        ];
        attributes.extend(compatibility.map(RuleAttribute::Other));
        attributes.extend(comment.map(encode_comment).map(RuleAttribute::UserData));
        let object = format!("a rule in nftables chain {chain}");
        self.push(NEW_RULE, NLM_F_CREATE | place, &attributes, object);
        self.require_modules(modules);
    }

    /// Adds a set if it does not exist. Equivalent to `nft add set`.
    pub fn add_set(&mut self, name: &str, key: Type) {
        let id = self.next_set_id();
        let attributes = Set { name, key }.attributes(self.table, id);
        self.push_set(NEW_SET, &attributes, name);
    }

    /// Adds a map from keys to verdicts if it does not exist. Equivalent to `nft add map` with
    /// `type KEY : verdict`.
    pub fn add_verdict_map(&mut self, name: &str, key: Type) {
        let id = self.next_set_id();
        let attributes = Set { name, key }.verdict_map_attributes(self.table, id);
        self.push_set(NEW_SET, &attributes, name);
    }

    /// Adds a set that rules can add elements to, if it does not exist. Equivalent to `nft add set`
    /// with `flags dynamic`.
    pub fn add_dynamic_set(&mut self, set: &DynamicSet) {
        let id = self.next_set_id();
        let attributes = set.attributes(self.table, id);
        self.push_set(NEW_SET, &attributes, set.name);
    }

    /// Adds a set of networks if it does not exist. Equivalent to `nft add set` with
    /// `flags interval`.
    pub fn add_network_set(&mut self, name: &str, family: IpFamily) {
        let id = self.next_set_id();
        let key = Type::address(family);
        let attributes = Set { name, key }.interval_attributes(self.table, id);
        self.push_set(NEW_SET, &attributes, name);
    }

    /// Adds networks to a new set of networks. They must be sorted, and must not overlap.
    /// Equivalent to `nft add element`.
    pub fn add_networks(&mut self, set: &str, networks: &[IpNetwork]) {
        let elements = element::intervals(networks);
        self.push_elements(set, &elements, NEW_ELEMENT, NLM_F_CREATE | NLM_F_EXCL);
    }

    /// Adds a set with these ranges of ports. They must be sorted, and must not overlap.
    pub fn add_port_set(&mut self, name: &str, ranges: &[RangeInclusive<u16>]) {
        let (id, key) = (self.next_set_id(), Type::Port);
        let attributes = Set { name, key }.interval_attributes(self.table, id);
        self.push_set(NEW_SET, &attributes, name);
        let elements = element::port_intervals(ranges);
        self.push_elements(name, &elements, NEW_ELEMENT, NLM_F_CREATE | NLM_F_EXCL);
    }

    /// Adds a data map if it does not exist. Equivalent to `nft add map`.
    pub fn add_map(&mut self, map: &DataMap) {
        let id = self.next_set_id();
        let attributes = map.attributes(self.table, id, SetFlags::empty());
        self.push_set(NEW_SET, &attributes, map.name);
    }

    /// Adds a map that rules can add elements to, if it does not exist. Equivalent to `nft add map`
    /// with `flags dynamic,timeout`.
    pub fn add_dynamic_map(&mut self, dynamic: &DynamicMap) {
        let id = self.next_set_id();
        let attributes = dynamic.attributes(self.table, id);
        self.push_set(NEW_SET, &attributes, dynamic.map.name);
    }

    /// Deletes a set or map and its elements; fails with `EBUSY` if a rule uses it. Equivalent to
    /// `nft delete set`, `nft delete map`.
    pub fn delete_set(&mut self, name: &str) {
        let attributes = [
            SetAttribute::Table(self.table.name.to_owned()),
            SetAttribute::Name(name.to_owned()),
        ];
        self.push_set(DELETE_SET, &attributes, name);
    }

    /// Adds elements to a set or map; fails with `EEXIST` if one exists. Equivalent to
    /// `nft create element`.
    pub fn add_elements(&mut self, set: &str, elements: &[Element]) {
        let encoded: Vec<_> = elements.iter().map(element::encode).collect();
        self.push_elements(set, &encoded, NEW_ELEMENT, NLM_F_CREATE | NLM_F_EXCL);
    }

    /// Adds the elements that the set lacks. Equivalent to `nft add element`.
    pub fn add_missing_elements(&mut self, set: &str, elements: &[Element]) {
        let encoded: Vec<_> = elements.iter().map(element::encode).collect();
        self.push_elements(set, &encoded, NEW_ELEMENT, NLM_F_CREATE);
    }

    /// Adds an element with a note: bytes that only [`super::Handle::comment_and_note`] reads. A
    /// note of more than 120 bytes is not stored.
    pub fn add_element_with_note(&mut self, set: &str, element: &Element, note: Option<&[u8]>) {
        let encoded = element::encode_with_note(element, note);
        self.push_elements(set, &[encoded], NEW_ELEMENT, NLM_F_CREATE | NLM_F_EXCL);
    }

    /// Deletes elements by their keys; fails with `ENOENT` if one does not exist. Equivalent to
    /// `nft delete element`.
    pub fn delete_elements(&mut self, set: &str, elements: &[Element]) {
        let encoded: Vec<_> = elements.iter().map(element::encode).collect();
        self.push_elements(set, &encoded, DELETE_ELEMENT, 0);
    }

    /// Appends the changes that bring an existing table in line with `definitions`, a transaction
    /// that would create its sets, chains and rules from scratch. `existing` is the table's current
    /// fingerprint. Afterwards the chains hold only the new rules, while the sets keep their
    /// elements.
    pub fn redefine(&mut self, definitions: &Self, existing: &Fingerprint) {
        let wanted = definitions.fingerprint();
        for message in &definitions.messages {
            let name = chain_or_set_name(message.kind, &message.payload);
            // The kernel may refuse to re-add a set that `nft` declared differently.
            if message.kind == NEW_SET && existing.set_names().any(|set| set == name) {
                continue;
            }
            // The kernel can't change an existing chain's hook, so recreate the chain.
            if message.kind == NEW_CHAIN && existing.has_other_hook(&wanted, name) {
                self.delete_chain(name);
            }
            self.messages.push(message.clone());
            // The chain may exist with old rules. Its new rules follow later in `definitions`.
            if message.kind == NEW_CHAIN {
                self.flush_chain(name);
            }
        }
    }

    /// The fingerprint that the table would have after this transaction, if it did not exist
    /// before.
    pub fn fingerprint(&self) -> Fingerprint {
        let mut fingerprint = Fingerprint::default();
        fingerprint.apply(self);
        fingerprint
    }

    pub fn is_empty(&self) -> bool {
        self.messages.is_empty()
    }

    /// Lists the element changes in order, each with its set's name, for use in a model of the
    /// kernel.
    pub fn set_changes(&self) -> impl Iterator<Item = (&str, SetChange)> {
        self.messages().filter_map(|(kind, payload)| {
            let keys = || {
                let elements = element::parse(payload);
                debug_assert!(elements.is_ok(), "we encoded this message ourselves");
                let elements = elements.into_iter().flatten();
                elements.map(|element| element.key).collect()
            };
            let change = match kind {
                NEW_ELEMENT => SetChange::Add(keys()),
                DELETE_ELEMENT => SetChange::Delete(keys()),
                DELETE_SET => SetChange::DeleteSet,
                _ => return None,
            };
            Some((chain_or_set_name(kind, payload), change))
        })
    }

    /// Type and payload of each message.
    fn messages(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let messages = self.messages.iter();
        messages.map(|message| (message.kind, message.payload.as_slice()))
    }

    fn next_set_id(&mut self) -> u32 {
        self.last_set_id += 1;
        self.last_set_id
    }

    fn push_elements(&mut self, set: &str, elements: &[Vec<u8>], kind: u16, flags: u16) {
        for chunk in elements.chunks(MAX_ELEMENTS_PER_MESSAGE) {
            let attributes = element::attributes(self.table, set, chunk);
            let object = format!("elements in nftables set {set}");
            self.push(kind, flags, &attributes, object);
        }
    }

    fn push_set(&mut self, kind: u16, attributes: &[impl Nla], name: &str) {
        let flags = if kind == NEW_SET { NLM_F_CREATE } else { 0 };
        let object = format!("nftables set {name}");
        self.push(kind, flags, attributes, object);
    }

    /// Encodes and appends a message of type `kind`. If the kernel rejects it, the error says
    /// "cannot VERB OBJECT".
    fn push(&mut self, kind: u16, flags: u16, attributes: &[impl Nla], object: String) {
        let payload = message(self.table.family, &Attributes(attributes));
        self.messages.push(BatchMessage {
            kind,
            flags: flags | NLM_F_REQUEST,
            payload,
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

    /// Sends the messages as one batch and waits for the result. An empty transaction is not sent.
    pub(super) fn commit(&self, socket: &mut Socket) -> Result<()> {
        /// The position of the message that begins the batch. The changes follow from position 1.
        const BEGINNING: u32 = 0;
        if self.is_empty() {
            return Ok(());
        }
        // We would run out of memory long before reaching this limit.
        let count = u32::try_from(self.messages.len()).unwrap_or(u32::MAX);
        // Two further messages begin and end the batch.
        let first_sequence = socket.reserve_sequence_numbers(count + 2);
        socket.send(&self.encode(first_sequence))?;
        // The kernel processes all messages, even after an error, and replies to each failed one
        // and to the last change. An error for the batch as a whole comes as a reply to the begin
        // message.
        let mut first_failure: Option<(u32, KernelRefusal)> = None;
        let mut done = false;
        while !done {
            socket.receive(|reply| {
                let position = reply.sequence.wrapping_sub(first_sequence);
                // A stale reply to an earlier request.
                if position > count {
                    return Ok(());
                }
                done |= position == count || position == BEGINNING;
                if let Some(refusal) = refusal(&reply)
                    && first_failure
                        .as_ref()
                        .is_none_or(|(earlier, _)| position < *earlier)
                {
                    first_failure = Some((position, refusal));
                }
                Ok(())
            })?;
        }
        let Some((position, refusal)) = first_failure else {
            return Ok(());
        };
        // `ERESTART` is the kernel's reply to a batch that requires another generation.
        if position == BEGINNING && refusal.errno == Errno::ERESTART && self.generation.is_some() {
            return Err(Error::RulesetChanged);
        }
        Err(self.error_at(position, refusal))
    }

    /// Encodes the batch: its beginning, the changes and its end, with consecutive sequence
    /// numbers.
    fn encode(&self, first_sequence: u32) -> Vec<u8> {
        // The resource id in the header selects the nftables subsystem.
        let header = emit(&NetfilterHeader::new(
            NetfilterProtoFamily::Unspec,
            0,
            SUBSYSTEM >> 8,
        ));
        let mut beginning = header.clone();
        if let Some(generation) = self.generation {
            beginning.extend(encode_attribute(
                BATCH_GENERATION,
                generation.to_be_bytes().to_vec(),
            ));
        }
        let mut bytes = Vec::new();
        let mut sequence = first_sequence;
        push_message(&mut bytes, BATCH_BEGIN, NLM_F_REQUEST, sequence, &beginning);
        for (index, message) in self.messages.iter().enumerate() {
            sequence = sequence.wrapping_add(1);
            // The acknowledgement of the last change shows that the kernel has finished.
            let is_last = index + 1 == self.messages.len();
            let flags = if is_last {
                message.flags | NLM_F_ACK
            } else {
                message.flags
            };
            push_message(&mut bytes, message.kind, flags, sequence, &message.payload);
        }
        sequence = sequence.wrapping_add(1);
        push_message(&mut bytes, BATCH_END, NLM_F_REQUEST, sequence, &header);
        bytes
    }

    /// Builds the error for the rejected change at this 1-based position in the batch. Position 0
    /// means the batch as a whole.
    fn error_at(&self, position: u32, mut refusal: KernelRefusal) -> Error {
        let index = (position as usize).checked_sub(1);
        let Some(message) = index.and_then(|index| self.messages.get(index)) else {
            return refusal.into_error("change", format!("nftables table {}", self.table.name));
        };
        if refusal.text.is_none() {
            refusal.text = message.missing_modules(refusal.errno);
        }
        refusal.into_error(message.verb(), message.object.clone())
    }
}

impl Fingerprint {
    /// Applies a transaction that the kernel has accepted. The transaction must not insert or
    /// delete single rules.
    pub fn apply(&mut self, transaction: &Transaction) {
        for (kind, payload) in transaction.messages() {
            self.record(kind, payload);
        }
    }
}

impl BatchMessage {
    /// What the message does, for error messages.
    fn verb(&self) -> &'static str {
        match self.kind {
            NEW_TABLE | NEW_CHAIN | NEW_RULE | NEW_SET | NEW_ELEMENT => "create",
            _ => "delete",
        }
    }

    /// Suggests `modprobe` if the error may be due to a missing module. The kernel reports that as
    /// `ENOENT`, just like a missing chain (net/netfilter/nf_tables_api.c, `nft_expr_type_get`).
    fn missing_modules(&self, errno: Errno) -> Option<String> {
        let modules = self.modules.join(" ");
        (errno == Errno::ENOENT && !modules.is_empty())
            .then(|| format!("this requires kernel modules: run `modprobe -a {modules}`"))
    }
}
