//! `sourceCheck`: drops frames that a pod sends from an address that isn't its own.
//!
//! All pods share the rules in [`table`], and each pod has elements in the sets that those rules
//! consult, so the per-packet cost is independent of the number of pods. Frames are dropped before
//! the bridge learns their MAC, which keeps a pod from filling the bridge's forwarding database. A
//! pod can ask to use additional sources; see [`Exemption`].
//!
//! A new interface sends about five IPv6 frames for duplicate address detection and MLD snooping,
//! and the bridge floods each one to all ports. On *quiet* ports, these frames are dropped.
//!
//! A *note* stored with a port's element holds what DEL needs to compute the keys of the port's
//! other elements.

mod exemption;
mod note;
mod table;

use std::net::{IpAddr, Ipv6Addr};

use cni::{Call, Code, Error, Result, identity};
use ipnetwork::IpNetwork;
use netlink::Mac;
use netlink::features::{self, BRIDGE_FILTER};
use netlink::nft::{Element, Handle, Key, Transaction, Value};

pub use self::exemption::Exemption;
use self::note::Note;
use self::table::{
    BASE_CHAIN, IPV4, IPV6, MACS, OWNED_SETS, PORTS, QUIET_PORTS, RANGES, STRICT_PORTS, TARGETS,
};
use crate::shared::contents::Contents;
use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::shared_table::{BRIDGE_TABLE as TABLE, NAME};
use crate::shared::{rules, stale};

/// What happens on a kernel without nftables for bridges.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Enforcement {
    /// ADD fails.
    Required,
    /// ADD succeeds with a warning.
    Optional,
}

#[derive(Debug)]
pub struct PodSources<'a> {
    /// The MAC of the container interface.
    pub mac: Mac,
    /// The addresses from the IPAM plugin.
    pub addresses: &'a [IpAddr],
    /// What the pod may use besides its MAC and these addresses.
    pub exemption: &'a Exemption,
}

/// How the IPv6 frames of a port are treated.
#[derive(Clone, Copy, Debug)]
pub struct PortOptions {
    /// Drop the frames for duplicate address detection and MLD snooping.
    pub is_quiet: bool,
    /// Drop link-local sources that are not derived from the port's MAC, because a router may be
    /// using such an address.
    pub is_strict: bool,
}

/// Adds the source check, which drops frames from the attachment's port unless they come from
/// `sources`. Returns whether the port is checked.
pub fn add(
    nft: &mut Handle,
    call: &Call,
    sources: &PodSources,
    options: PortOptions,
    enforcement: Enforcement,
) -> Result<bool> {
    if sources.exemption.is_unchecked {
        // An earlier attachment with the same name may have missed its DEL and left elements
        // behind.
        return remove(nft, call).map(|()| false);
    }
    let objects = PortObjects::new(call, sources, options);
    match objects.commit(nft) {
        // The elements were left by an earlier attachment with the same name that missed its DEL.
        Err(error) if error.is_already_exists() => {
            remove(nft, call)?;
            objects.commit(nft).map_err(kernel)?;
        }
        Err(error) if (error.is_unsupported() || error.is_not_found()) && is_unavailable() => {
            return without_kernel_support(enforcement).map(|()| false);
        }
        outcome => outcome.map_err(kernel)?,
    }
    Ok(true)
}

/// Adds the objects that [`add`] would write to `contents`, for a repair.
pub fn describe(contents: &mut Contents, call: &Call, sources: &PodSources, options: PortOptions) {
    if contents.table() != TABLE || sources.exemption.is_unchecked {
        return;
    }
    let objects = PortObjects::new(call, sources, options);
    contents.define(BASE_CHAIN, table::create);
    if let Some(chain) = &objects.range_chain {
        contents.define(chain, |transaction| {
            table::create_range_chain(transaction, chain, objects.ranges)
        });
    }
    for (set, element) in &objects.elements {
        contents.want(set, element.clone(), objects.note_in(set));
    }
}

/// The elements and the chain of one port.
struct PortObjects<'a> {
    /// Each element with the name of its set.
    elements: Vec<(&'static str, Element)>,
    note: Option<Vec<u8>>,
    ranges: &'a [IpNetwork],
    range_chain: Option<String>,
}

impl<'a> PortObjects<'a> {
    fn new(call: &Call, sources: &PodSources<'a>, options: PortOptions) -> Self {
        let port = identity::host_link_name(&call.attachment);
        let owner = rules::owner_comment(call);
        let element = |key: Key, value: Option<Value>| Element {
            key,
            value,
            comment: Some(owner.clone()),
        };
        let keys = sources.all_keys(&port, options).into_iter();
        let mut elements: Vec<_> = keys.map(|(set, key)| (set, element(key, None))).collect();
        let ranges = &sources.exemption.ranges[..];
        let range_chain = (!ranges.is_empty()).then(|| table::range_chain(&port));
        if let Some(chain) = &range_chain {
            elements.push((
                RANGES,
                element(Key::interface(&port), Some(Value::Jump(chain.clone()))),
            ));
        }
        Self {
            elements,
            note: Note::encode(sources, options),
            ranges,
            range_chain,
        }
    }

    /// The note for the port's element in this set. Only the element in [`PORTS`] has one.
    fn note_in(&self, set: &str) -> Option<&[u8]> {
        self.note.as_deref().filter(|_| set == PORTS)
    }

    /// Writes the port's objects to the kernel, along with the shared rules if those are missing.
    fn commit(&self, nft: &mut Handle) -> netlink::Result<()> {
        nft.commit_with_retry(TABLE, |nft, transaction| {
            table::ensure(nft, transaction)?;
            if let Some(chain) = &self.range_chain {
                table::create_range_chain(transaction, chain, self.ranges);
            }
            for (set, element) in &self.elements {
                transaction.add_element_with_note(set, element, self.note_in(set));
            }
            Ok(())
        })
    }
}

/// Whether the kernel is known to lack nftables support for bridges. Returns false if the probe
/// fails, so that the caller reports its original error. The probe waits for an RCU grace period.
pub fn is_unavailable() -> bool {
    matches!(features::has_bridge_filter(), Ok(false))
}

fn without_kernel_support(enforcement: Enforcement) -> Result<()> {
    let feature = BRIDGE_FILTER.name;
    match enforcement {
        Enforcement::Required => Err(Error::new(
            Code::Internal,
            format!(
                "the source check is required (\"sourceCheck\"), but the kernel has no {feature}: use a kernel that has it"
            ),
        )),
        Enforcement::Optional => {
            cni::warn(format!(
                "heddle: the source check is off, because the kernel has no {feature}"
            ));
            Ok(())
        }
    }
}

impl PodSources<'_> {
    /// All MACs that the pod may use, without duplicates.
    fn macs(&self) -> Vec<Mac> {
        let mut macs = [&[self.mac][..], &self.exemption.macs].concat();
        macs.sort_unstable();
        macs.dedup();
        macs
    }

    /// The set and key of every element that ADD creates, except the one for ranges.
    fn all_keys(&self, port: &str, options: PortOptions) -> Vec<(&'static str, Key)> {
        let mut keys = self.keys(port);
        // The pod may advertise each of its IPv6 sources as the target of a neighbour
        // advertisement.
        let targets = keys.iter().filter(|(set, _)| *set == IPV6);
        let targets: Vec<_> = targets.map(|(_, key)| (TARGETS, key.clone())).collect();
        keys.extend(targets);
        let macs = self.macs().into_iter();
        keys.extend(macs.map(|mac| (MACS, Key::interface_mac(port, mac))));
        if options.is_quiet {
            keys.push((QUIET_PORTS, Key::interface(port)));
        }
        if options.is_strict {
            keys.push((STRICT_PORTS, Key::interface(port)));
        }
        keys
    }

    /// Lists the set elements for the port itself and for the pod's source addresses, each as a set
    /// name and a key.
    fn keys(&self, port: &str) -> Vec<(&'static str, Key)> {
        let mut keys = vec![(PORTS, Key::interface(port))];
        let macs = self.macs();
        let link_locals = macs.iter().map(|mac| IpAddr::from(link_local(*mac)));
        // An interface keeps its link-local address when its MAC changes.
        for address in self.addresses.iter().copied().chain(link_locals) {
            let set = if address.is_ipv4() { IPV4 } else { IPV6 };
            let key = |mac: &Mac| (set, Key::interface_source(port, *mac, address));
            keys.extend(macs.iter().map(key));
        }
        keys
    }
}

/// The link-local address that the kernel derives from a MAC address (RFC 4291, appendix A).
fn link_local(mac: Mac) -> Ipv6Addr {
    let [a, b, c, d, e, f] = mac.bytes();
    // Modified EUI-64: the universal/local bit is inverted, and ff:fe is inserted in the middle.
    let identifier = u64::from_be_bytes([a ^ 2, b, c, 0xff, 0xfe, d, e, f]);
    Ipv6Addr::from((0xfe80 << 112) | u128::from(identifier))
}

/// Removes the attachment's elements.
pub fn remove(nft: &mut Handle, call: &Call) -> Result<()> {
    let owner = rules::owner_comment(call);
    if nft.chain(TABLE, BASE_CHAIN).map_err(kernel)?.is_none() {
        return Ok(());
    }
    let is_removed = remove_noted(nft, call, &owner).map_err(kernel)?;
    if is_removed {
        return Ok(());
    }
    remove_owned(nft, |label| label == owner)
}

/// Removes the elements listed in the attachment's [`Note`], or all of the source check's objects
/// if this is the last attachment. The cost is independent of the number of pods. Returns false,
/// changing nothing, if there is no note, an element is missing, or another call conflicts.
fn remove_noted(nft: &mut Handle, call: &Call, owner: &str) -> netlink::Result<bool> {
    let port = identity::host_link_name(&call.attachment);
    let port_key = Key::interface(&port);
    let found = nft.comment_and_note(TABLE, PORTS, &port_key)?;
    let own = found.filter(|(comment, _)| comment == owner);
    let Some(note) = own.and_then(|(_, bytes)| Note::decode(&bytes)) else {
        return Ok(false);
    };
    let generation = nft.generation()?;
    // The first message of a dump is enough to see whether there is another port. The only way to
    // abort a dump is to close its socket, so use a separate one.
    let some_ports = Handle::new()?.into_first_elements(TABLE, PORTS)?;
    let mut transaction = Transaction::new(TABLE);
    let is_last_port = matches!(&some_ports[..], [only] if only.key == port_key);
    if is_last_port {
        transaction.require_generation(generation);
        table::PART.delete(&mut transaction, &nft.chains(TABLE)?);
    } else {
        for (set, key) in note.keys(&port) {
            transaction.delete_elements(set, &[key.into()]);
        }
    }
    match nft.commit(&transaction) {
        Err(error) if error.is_not_found() || error.is_busy() => Ok(false),
        outcome => outcome.map(|()| true),
    }
}

/// Removes the elements of the network's stale attachments.
pub fn gc(nft: &mut Handle, call: &Call) -> Result<()> {
    remove_owned(nft, stale::mark_filter(call, identity::COMMENT_MAX))
}

/// Removes the elements and range chains whose owner satisfies `is_owned`. If no elements remain,
/// removes the shared objects too.
fn remove_owned(nft: &mut Handle, is_owned: impl Fn(&str) -> bool) -> Result<()> {
    nft.commit_with_retry(TABLE, |nft, transaction| {
        if nft.chain(TABLE, BASE_CHAIN)?.is_none() {
            return Ok(());
        }
        let generation = nft.generation()?;
        let mut is_used = false;
        let mut range_chains = Vec::new();
        for set in OWNED_SETS {
            let mut keys = Vec::new();
            for element in nft.elements(TABLE, set)? {
                if !element.comment.as_deref().is_some_and(&is_owned) {
                    is_used = true;
                    continue;
                }
                if let Some(Value::Jump(chain)) = element.value {
                    range_chains.push(chain);
                }
                keys.push(Element::from(element.key));
            }
            transaction.delete_elements(set, &keys);
        }
        for chain in &range_chains {
            transaction.delete_chain(chain);
        }
        if !is_used {
            transaction.require_generation(generation);
            let mut chains = nft.chains(TABLE)?;
            // The transaction already deletes these chains.
            chains.retain(|chain| !range_chains.contains(&chain.name));
            table::PART.delete(transaction, &chains);
        }
        Ok(())
    })
    .map_err(kernel)
}

/// Verifies that the source check applies to the attachment's port.
///
/// # Errors
/// Code 999 for the first missing element.
pub fn check(call: &Call, sources: &PodSources, enforcement: Enforcement) -> Result<()> {
    if sources.exemption.is_unchecked {
        return Ok(());
    }
    let mut nft = rules::open()?;
    let port = identity::host_link_name(&call.attachment);
    let mut keys = sources.keys(&port);
    if !sources.exemption.ranges.is_empty() {
        keys.push((RANGES, Key::interface(&port)));
    }
    for (set, key) in keys {
        if nft.element(TABLE, set, &key).map_err(kernel)?.is_some() {
            continue;
        }
        // ADD skips an optional check on a kernel that can't support it. In that case the port's
        // element is the first one that we find missing.
        if enforcement == Enforcement::Optional && set == PORTS && is_unavailable() {
            return Ok(());
        }
        return Err(check_failed(format!(
            "\"sourceCheck\" does not apply to the pod: an element is missing in `nft list set bridge {NAME} {set}`"
        )));
    }
    Ok(())
}
