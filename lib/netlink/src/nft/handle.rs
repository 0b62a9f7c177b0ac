//! A netfilter socket for nftables queries and transactions.

use netlink_packet_core::{DefaultNla, Parseable};
use netlink_packet_netfilter::nftables::{GenAttribute, GenMessage};

use super::chain::{self, ChainInfo};
use super::deferred_close::{self, DeferredClose};
use super::element::{self, Element};
use super::fingerprint::{self, Fingerprint, Scope};
use super::message::{
    Attributes, Family, GET_GENERATION, GET_TABLE, Table, body, message, table_name,
};
use super::rule::{self, RuleHandle, RuleInfo};
use super::set::Key;
use super::transaction::Transaction;
use crate::error::{Error, Result};
use crate::netns::Netns;
use crate::socket::Socket;

/// How many times [`Handle::commit_with_retry`] tries before it returns the last error.
const MAX_COMMIT_ATTEMPTS: usize = 20;

/// A netfilter socket in one network namespace.
#[derive(Debug)]
pub struct Handle {
    socket: Socket,
    /// Set when the handle is dropped. This field must be dropped after the socket; see
    /// [`deferred_close`].
    deferred_close: Option<DeferredClose>,
}

impl Handle {
    /// The upper half of the port id that [`Self::of_plugin`] uses. The kernel itself only assigns
    /// process ids and negative numbers.
    pub const PLUGIN_PORT_IDS: u32 = 0x4864_0000;

    /// Opens a handle in the network namespace of the calling thread.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn new() -> Result<Self> {
        let socket = Socket::open(netlink_sys::protocols::NETLINK_NETFILTER)?;
        Ok(Self {
            socket,
            deferred_close: None,
        })
    }

    /// Like [`Self::new`], but with a port id that lets the daemon distinguish the plugins'
    /// transactions from other programs'. If the id is taken, the socket gets another one, and its
    /// transactions trigger an unnecessary check.
    ///
    /// # Errors
    /// If the kernel does not support netfilter netlink.
    pub fn of_plugin() -> Result<Self> {
        let port_id = Self::PLUGIN_PORT_IDS | (std::process::id() & 0xffff);
        let protocol = netlink_sys::protocols::NETLINK_NETFILTER;
        Ok(Self {
            socket: Socket::open_with_port_id(protocol, Some(port_id))?,
            deferred_close: None,
        })
    }

    /// Opens a handle in another network namespace.
    ///
    /// # Errors
    /// If the namespace cannot be entered.
    pub fn in_netns(netns: &Netns) -> Result<Self> {
        netns.run(Self::new)?
    }

    /// The socket, for dumps that this crate does not decode.
    pub fn socket(&mut self) -> &mut Socket {
        &mut self.socket
    }

    /// Applies all changes in `transaction` atomically. Equivalent to `nft -f FILE`.
    ///
    /// # Errors
    /// The kernel's error for the first change that failed; [`Error::RulesetChanged`] if the
    /// ruleset's generation is not the one that the transaction requires.
    pub fn commit(&mut self, transaction: &Transaction) -> Result<()> {
        transaction.commit(&mut self.socket)
    }

    /// Fills a transaction on `table` and commits it. If another program changed the ruleset in
    /// between, `fill` is called again with a new transaction, up to 20 times in all. Returns what
    /// the last call of `fill` returned.
    ///
    /// `fill` reads the ruleset through the handle that it receives. To make sure that nothing
    /// changes between that read and the commit, it should read the generation first and pass it to
    /// [`Transaction::require_generation`]. An empty transaction is not sent.
    ///
    /// Three commit errors count as a concurrent change: [`Error::RulesetChanged`], `ENOENT` (an
    /// object that the transaction refers to was deleted) and `EBUSY` (an object that it deletes is
    /// in use again). The commit is also repeated after `ENOBUFS`.
    ///
    /// # Errors
    /// Errors from `fill` and all other commit errors are returned without a retry. After 20
    /// attempts, returns the last commit error, for which [`Error::is_busy`] or
    /// [`Error::is_not_found`] is true.
    pub fn commit_with_retry<T>(
        &mut self,
        table: Table,
        mut fill: impl FnMut(&mut Self, &mut Transaction) -> Result<T>,
    ) -> Result<T> {
        let mut attempts = 1;
        loop {
            let mut transaction = Transaction::new(table);
            let value = fill(self, &mut transaction)?;
            let Err(error) = self.commit(&transaction) else {
                return Ok(value);
            };
            let is_changed_meanwhile = error.is_busy() || error.is_not_found();
            if !is_changed_meanwhile || attempts >= MAX_COMMIT_ATTEMPTS {
                return Err(error);
            }
            attempts += 1;
        }
    }

    /// The ruleset's generation, a number that changes with every transaction by any program.
    ///
    /// # Errors
    /// If the kernel has no nftables (`CONFIG_NF_TABLES`).
    pub fn generation(&mut self) -> Result<u32> {
        // All families share one generation, so the family of the query does not matter.
        let query = message(Family::Inet, &Attributes::<DefaultNla>(&[]));
        let object = || "the ruleset's generation".to_owned();
        let found = self
            .socket
            .get(GET_GENERATION, &query, object, parse_generation)?;
        // A kernel with nftables always reports a generation, and never uses 0 for one.
        Ok(found.flatten().unwrap_or(0))
    }

    /// The socket's port id, which notifications about its transactions carry as `nlmsg_pid`.
    ///
    /// # Errors
    /// If the socket has no address.
    pub fn port_id(&self) -> Result<u32> {
        self.socket.port_id()
    }

    /// Whether a table exists. Equivalent to `nft list tables`.
    pub fn has_table(&mut self, table: Table) -> Result<bool> {
        Ok(fingerprint::read_table(&mut self.socket, table)?.is_some())
    }

    /// Returns the `candidates` that exist, using a single request. Equivalent to
    /// `nft list tables`.
    pub fn tables_among(&mut self, candidates: &[Table]) -> Result<Vec<Table>> {
        /// `struct nfgenmsg` with `NFPROTO_UNSPEC`. In a reply, its first byte is the family.
        const ALL_FAMILIES: [u8; 4] = [0; 4];
        let mut found = Vec::new();
        // The list normally fits in one datagram, which is always self-consistent. `dump` would
        // retry after every transaction by another program, and eventually fail.
        self.socket
            .scan(GET_TABLE, &ALL_FAMILIES, "tables", |_, payload| {
                let name = table_name(payload);
                let is_listed = |table: &Table| {
                    table.name == name && payload.first() == Some(&table.family.number())
                };
                found.extend(candidates.iter().copied().find(is_listed));
            })?;
        Ok(found)
    }

    /// Deletes a table, like `nft destroy table`. Returns whether it existed.
    pub fn delete_table(&mut self, table: Table) -> Result<bool> {
        // Avoid a needless transaction, which would make other programs reread the ruleset.
        if !self.has_table(table)? {
            return Ok(false);
        }
        let mut transaction = Transaction::new(table);
        // Adding the table first lets the deletion succeed if another program has deleted it in the
        // meantime.
        transaction.add_table();
        transaction.delete_table();
        self.commit(&transaction)?;
        Ok(true)
    }

    /// Reads a table's current fingerprint from the kernel. Equivalent to `nft list table`.
    ///
    /// The result is unreliable if the table changes during the read, and briefly after a set has
    /// grown or shrunk a lot: the kernel skips or repeats elements while it resizes the hash table
    /// (`nft_rhash_walk`, net/netfilter/nft_set_hash.c).
    pub fn fingerprint(&mut self, table: Table) -> Result<Fingerprint> {
        fingerprint::read(&mut self.socket, table, Scope::All)
    }

    /// Like [`Self::fingerprint`], but without the set elements.
    pub fn definitions(&mut self, table: Table) -> Result<Fingerprint> {
        fingerprint::read(&mut self.socket, table, Scope::Definitions)
    }

    /// A chain; `None` if the chain or its table does not exist. Equivalent to `nft list chain`.
    pub fn chain(&mut self, table: Table, name: &str) -> Result<Option<ChainInfo>> {
        chain::get(&mut self.socket, table, name)
    }

    /// The chains of a table; empty if it does not exist. Equivalent to `nft list table`.
    pub fn chains(&mut self, table: Table) -> Result<Vec<ChainInfo>> {
        chain::list(&mut self.socket, table)
    }

    /// The rules of a table; empty if it does not exist. Equivalent to `nft list table`.
    pub fn rules(&mut self, table: Table) -> Result<Vec<RuleInfo>> {
        rule::list(&mut self.socket, table)
    }

    /// The rules of a chain with their handles; empty if it does not exist. Equivalent to
    /// `nft --handle list chain`.
    pub fn rule_handles(&mut self, table: Table, chain: &str) -> Result<Vec<RuleHandle>> {
        rule::handles(&mut self.socket, table, chain)
    }

    /// The element with this key; `None` if the element, its set or its table does not exist.
    /// Equivalent to `nft get element`.
    pub fn element(&mut self, table: Table, set: &str, key: &Key) -> Result<Option<Element>> {
        element::get(&mut self.socket, table, set, key)
    }

    /// A map's value for this key, in the kernel's encoding; `None` if the element does not exist.
    pub fn value_bytes(&mut self, table: Table, map: &str, key: &Key) -> Result<Option<Vec<u8>>> {
        element::value_bytes(&mut self.socket, table, map, key)
    }

    /// An element's comment, and the note that `Transaction::add_element_with_note` stored with it;
    /// `None` unless the element exists and has both.
    pub fn comment_and_note(
        &mut self,
        table: Table,
        set: &str,
        key: &Key,
    ) -> Result<Option<(String, Vec<u8>)>> {
        element::comment_and_note(&mut self.socket, table, set, key)
    }

    /// The elements of a set that fit into one message; empty if the kernel does not list it. This
    /// consumes the handle, because only closing the socket ends a dump early.
    pub fn into_first_elements(mut self, table: Table, set: &str) -> Result<Vec<Element>> {
        element::first(&mut self.socket, table, set)
    }

    /// All elements of a set; empty if it does not exist. Equivalent to `nft list set`.
    pub fn elements(&mut self, table: Table, set: &str) -> Result<Vec<Element>> {
        element::list(&mut self.socket, table, set)
    }
}

fn parse_generation(payload: &[u8]) -> Result<Option<u32>> {
    let message = GenMessage::parse(body(payload)).map_err(Error::decode("the ruleset"))?;
    let mut attributes = message.attributes.into_iter();
    Ok(attributes.find_map(|attribute| match attribute {
        GenAttribute::Id(id) => Some(id),
        _ => None,
    }))
}

impl Drop for Handle {
    fn drop(&mut self) {
        // Closing a netfilter socket can block for about 10 ms, so let the kernel close it in the
        // background.
        self.deferred_close = deferred_close::defer(&self.socket);
    }
}
