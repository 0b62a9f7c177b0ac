//! The host's `inet heddle_gwbridge` table, for containers with an interface on Docker's
//! `docker_gwbridge` network.
//!
//! Docker only lists ports that its own bridge driver published. It uses `docker_gwbridge` for
//! containers whose networks provide no gateway (moby's libnetwork/default_gateway.go). That
//! interface would bypass network isolation, guards and flow records, so `sandbox` unplugs it:
//!
//! ```text
//!  client ─────────────────────── portmap, before Docker's NAT ──┐
//!  client on ::1 ─► docker-proxy ─► 248.18.0.2 ─── this table ───┤
//!                      the container's address in the cluster ◄──┘
//! ```

pub mod network;

use std::collections::BTreeMap;
use std::net::IpAddr;

use base::IpFamily;
use ipnetwork::IpNetwork;
use netlink::nft::{
    Concatenation, DataMap, Element, Expr, Handle, Hook, Key, KeyPart, Op, Transaction, Type, Value,
};
use node_host::tables::GWBRIDGE_TABLE as TABLE;
use parking_lot::Mutex;

use super::endpoint::Endpoint;
use super::error::Error;

/// The network's name. Its link has the same name, unless an administrator created the network.
pub const GWBRIDGE: &str = "docker_gwbridge";
const GUARD: &str = "guard";
const PROXY: &str = "proxy";
const PROXY_SOURCE: &str = "proxy_source";
const EARLY_CLIENTS: &str = "early_clients";

#[derive(Debug)]
pub struct Gwbridge {
    cluster_cidrs: Vec<IpNetwork>,
    content: Mutex<Content>,
}

#[derive(Debug)]
struct Content {
    /// Whether a container has needed the table.
    is_needed: bool,
    link_name: String,
    /// Maps a container's address in `docker_gwbridge` to its address in the cluster.
    translations: BTreeMap<IpAddr, IpAddr>,
}

impl Gwbridge {
    /// Takes over the table of the previous driver.
    pub fn resume(cluster_cidrs: &[IpNetwork], endpoints: &[Endpoint]) -> Result<Self, Error> {
        let mut nft = Handle::new()?;
        let mut content = Content {
            is_needed: nft.has_table(TABLE)?,
            link_name: GWBRIDGE.to_owned(),
            translations: BTreeMap::new(),
        };
        if content.is_needed {
            content.translations = read_translations(&mut nft)?;
            content
                .translations
                .retain(|_, target| endpoints.iter().any(|it| it.has_address(*target)));
        }
        Ok(Self {
            cluster_cidrs: cluster_cidrs.to_vec(),
            content: Mutex::new(content),
        })
    }

    pub fn link_name(&self) -> String {
        self.content.lock().link_name.clone()
    }

    /// Sets the name of the bridge, and returns whether it has changed. [`Self::repair`] adapts the
    /// table.
    pub fn set_link_name(&self, name: &str) -> bool {
        let mut content = self.content.lock();
        let is_new = content.link_name != name;
        name.clone_into(&mut content.link_name);
        is_new
    }

    /// Creates the table if it is missing. Call this before a container gets an interface in
    /// `docker_gwbridge`.
    pub fn guard(&self) -> Result<(), Error> {
        let mut content = self.content.lock();
        content.is_needed = true;
        let mut nft = Handle::new()?;
        if !nft.has_table(TABLE)? {
            self.replace(&mut nft, &content)?;
        }
        Ok(())
    }

    /// The addresses in `docker_gwbridge` that are translated to this address in the cluster.
    pub fn leading_to(&self, target: IpAddr) -> Vec<IpAddr> {
        let content = self.content.lock();
        let translations = content.translations.iter();
        translations
            .filter(|(_, other)| **other == target)
            .map(|(address, _)| *address)
            .collect()
    }

    /// Replaces the translations to a container's `endpoints`. `wanted` pairs each
    /// `docker_gwbridge` address with its cluster address; an empty list removes the translations.
    pub fn lead(&self, endpoints: &[Endpoint], wanted: &[(IpAddr, IpAddr)]) -> Result<(), Error> {
        let mut content = self.content.lock();
        let mut new = content.translations.clone();
        new.retain(|_, target| {
            !endpoints
                .iter()
                .any(|endpoint| endpoint.has_address(*target))
        });
        // Docker may have given an address to the next container before the driver has deleted the
        // previous one.
        new.extend(wanted.iter().copied());
        if new == content.translations {
            return Ok(());
        }
        content.translations = new;
        content.is_needed = true;
        self.replace(&mut Handle::new()?, &content)
    }

    /// Rewrites the table if it has drifted, e.g. after a failed write or a ruleset restore.
    pub fn repair(&self) -> Result<(), Error> {
        let content = self.content.lock();
        if !content.is_needed {
            return Ok(());
        }
        let mut wanted = Transaction::new(TABLE);
        self.define(&mut wanted, &content.link_name);
        let mut nft = Handle::new()?;
        let existing = nft.definitions(TABLE)?;
        if !existing.has_definitions_of(&wanted.fingerprint())
            || read_translations(&mut nft)? != content.translations
        {
            self.replace(&mut nft, &content)?;
        }
        Ok(())
    }

    /// Writes the whole table in one transaction.
    fn replace(&self, nft: &mut Handle, content: &Content) -> Result<(), Error> {
        let mut transaction = Transaction::new(TABLE);
        // Adding the table first lets the deletion succeed if there is none.
        transaction.add_table();
        transaction.delete_table();
        self.define(&mut transaction, &content.link_name);
        for (address, target) in &content.translations {
            add_translation(&mut transaction, *address, *target);
        }
        Ok(nft.commit(&transaction)?)
    }

    /// Adds the chains, rules and empty sets of the table to the transaction.
    fn define(&self, transaction: &mut Transaction, link_name: &str) {
        transaction.add_table();
        for (name, hook) in [
            (GUARD, Hook::MANGLE_PREROUTING),
            (PROXY, Hook::DNAT_OUTPUT.shifted(-2)),
            (PROXY_SOURCE, Hook::EARLY_SNAT_POSTROUTING),
            (EARLY_CLIENTS, Hook::LAST_POSTROUTING),
        ] {
            transaction.add_base_chain(name, hook);
        }
        // The guard isolates the bridge from the cluster until an interface is unplugged.
        let reply = Expr::ct_direction_reply().then(Expr::accept());
        transaction.add_rule(GUARD, reply, None);
        for cidr in &self.cluster_cidrs {
            for side in [Expr::source, Expr::destination] {
                let packets =
                    Expr::input_interface(link_name, Op::Equal).then(side(*cidr, Op::Equal));
                transaction.add_rule(GUARD, packets.then(Expr::drop_packet()), None);
            }
        }
        for family in IpFamily::ALL {
            let key = Type::address(family);
            transaction.add_map(&DataMap {
                name: targets(family),
                key,
                value: key,
            });
            transaction.add_set(unplugged(family), key);
            let is_unplugged = |part| Concatenation::new(family, &[part]).in_set(unplugged(family));
            transaction.add_rule(PROXY, Expr::address_dnat(family, targets(family)), None);
            // Without masquerading, the container would reply to the proxy through the unplugged
            // interface.
            let from_proxy = is_unplugged(KeyPart::OriginalDestination);
            transaction.add_rule(PROXY_SOURCE, from_proxy.then(Expr::masquerade()), None);
            // Until `portmap` maps a port, Docker's NAT handles its packets. Dropping them leaves
            // no conntrack entry, so the client's retransmission gets through.
            let early = is_unplugged(KeyPart::Destination);
            transaction.add_rule(EARLY_CLIENTS, early.then(Expr::drop_packet()), None);
        }
    }
}

pub fn remove() -> Result<(), Error> {
    Handle::new()?.delete_table(TABLE)?;
    Ok(())
}

/// The translations in the kernel's table.
fn read_translations(nft: &mut Handle) -> Result<BTreeMap<IpAddr, IpAddr>, Error> {
    let mut translations = BTreeMap::new();
    for family in IpFamily::ALL {
        for element in nft.elements(TABLE, targets(family))? {
            if let Some(address) = element.key.address()
                && let Some(Value::Address(target)) = element.value
            {
                translations.insert(address, target);
            }
        }
    }
    Ok(translations)
}

fn add_translation(transaction: &mut Transaction, address: IpAddr, target: IpAddr) {
    let family = IpFamily::of(address);
    let element = Element {
        value: Some(Value::Address(target)),
        ..Key::from(address).into()
    };
    transaction.add_elements(targets(family), &[element]);
    transaction.add_elements(unplugged(family), &[Key::from(address).into()]);
}

/// Name of the translation map.
fn targets(family: IpFamily) -> &'static str {
    family.choose("targets4", "targets6")
}

/// Name of the set that mirrors the keys of [`targets`]. Old kernels can't use a map as a set.
fn unplugged(family: IpFamily) -> &'static str {
    family.choose("unplugged4", "unplugged6")
}
