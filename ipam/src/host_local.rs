//! `host-local`: allocates addresses from ranges and stores each lease in a file.
//!
//! The on-disk format matches the reference plugin's, so the two can share a directory, even
//! concurrently. An extra index by owner (see [`index`]) makes the cost of a call independent of
//! the number of leases.

mod allocate;
mod conf;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod index;
mod lease;
mod lock;
mod memory;
mod name_sources;
mod names;
mod range;
mod store;

use std::collections::HashSet;
use std::net::IpAddr;

use cni::networks::Networks;
use cni::{AddResult, Attachment, Call, Code, Error, Plugin, Result};

pub use self::conf::{
    HOLDER_ARG, default_directory, index_directory, memory_directory, names_directory,
};
pub use self::index::read_current_leases;
pub use self::lease::{Lease, Owner, read as read_lease, read_all as read_leases};
pub use self::memory::{Memory, MemoryFile, Record, holder};
pub use self::name_sources::{DEFAULT_NAMESPACE, MAX_NAMES, nomad_namespace};
pub use self::names::{LeaseDetails, Lookups, NameStore};

use self::conf::{Conf, DataDir};
use self::store::Store;

#[derive(Debug)]
pub struct HostLocal;

impl Plugin for HostLocal {
    fn about(&self) -> &'static str {
        "CNI host-local plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let conf = Conf::new(call)?;
        let networks = Networks::of_args(&call.args)?;
        let mut store = Store::create(&conf.data_dir)?;
        let holder = memory::holder_of(call, &networks);
        let ips = allocate::allocate(&mut store, &conf, &call.attachment, holder.as_deref())?;
        if conf.data_dir.stores_names {
            let addresses = ips.iter().map(|ip| ip.address.ip());
            // The remaining fields, the owner and the container id, come from the attachment.
            let details = LeaseDetails {
                names: name_sources::of_call(call),
                networks,
                lookups: Lookups {
                    namespace: nomad_namespace(call).filter(|it| it != DEFAULT_NAMESPACE),
                    servers: name_sources::chosen_servers(call),
                },
                ..Owner(call.attachment.clone()).into()
            };
            if let Err(error) = store.write_details(addresses, &details) {
                // The leases are already committed, and a failed ADD must not leave any behind.
                store.release(&call.attachment)?;
                return Err(error);
            }
        }
        Ok(AddResult {
            ips,
            routes: conf.routes,
            dns: conf.dns,
            ..AddResult::default()
        })
    }

    /// Releases the attachment's leases. DEL ignores the configured ranges, which may have changed
    /// since ADD, and needs only the data directory.
    fn del(&self, call: &Call) -> Result<()> {
        let data_dir = DataDir::new(call)?;
        let released = match Store::open(&data_dir) {
            Ok(Some(mut store)) => store.release(&call.attachment),
            Ok(None) => Ok(()),
            Err(error) => Err(error),
        };
        match released {
            // The store cannot be opened on a read-only disk, but DEL should still succeed if there
            // is nothing to release.
            Err(error)
                if error.code == Code::Io && !may_have_lease(&data_dir, &call.attachment) =>
            {
                Ok(())
            }
            released => released,
        }
    }

    /// Fails if the attachment has no lease, or if `prevResult` lists addresses in a range set and
    /// none of them is leased to the attachment. One match per set is enough, because another
    /// plugin may have added more addresses.
    fn check(&self, call: &Call) -> Result<()> {
        let leased = match Store::open(&DataDir::new(call)?)? {
            Some(store) => store.addresses_of(&call.attachment)?,
            None => Vec::new(),
        };
        let container_id = &call.attachment.container_id;
        if leased.is_empty() {
            return Err(Error::new(
                Code::Internal,
                format!(
                    "host-local: Failed to find address added by container {container_id}: its lease was removed; recreate the pod"
                ),
            ));
        }
        // A running pod is healthy even if ADD would reject the current configuration, for example
        // because the `resolvConf` file is gone.
        let Ok(conf) = Conf::new(call) else {
            return Ok(());
        };
        let previous = call.conf.prev_result.iter().flat_map(|result| &result.ips);
        let previous = previous.map(|ip| ip.address.ip());
        for set in &conf.sets {
            let mut in_set = previous.clone().filter(|address| set.contains(*address));
            let has_lease = in_set.clone().any(|address| leased.contains(&address));
            if !has_lease && let Some(address) = in_set.next() {
                return Err(Error::new(
                    Code::Internal,
                    format!(
                        "{address} in \"prevResult\" is not leased to container {container_id}: recreate the pod"
                    ),
                ));
            }
        }
        Ok(())
    }

    fn gc(&self, call: &Call) -> Result<()> {
        // The `cni` crate calls GC only if the runtime passed this list, so the empty default is
        // never used.
        let valid: &[Attachment] = call.conf.valid_attachments.as_deref().unwrap_or_default();
        match Store::open(&DataDir::new(call)?)? {
            Some(mut store) => store.release_stale(valid),
            None => Ok(()),
        }
    }

    fn status(&self, call: &Call) -> Result<()> {
        let conf = Conf::new(call)?;
        conf.data_dir.require_writable()?;
        match Store::open(&conf.data_dir)? {
            Some(store) => allocate::require_free_address(&store, &conf),
            None => Ok(()),
        }
    }
}

/// Returns all leased addresses in the call's network.
///
/// # Errors
/// Code 5 if the leases cannot be read, code 11 if waiting for the lock times out.
pub fn leased_addresses(call: &Call) -> Result<HashSet<IpAddr>> {
    match Store::open(&DataDir::new(call)?)? {
        Some(store) => store.leased_addresses(),
        None => Ok(HashSet::new()),
    }
}

/// Whether the attachment may have a lease; `true` if the leases cannot be read.
fn may_have_lease(data_dir: &DataDir, attachment: &Attachment) -> bool {
    let Ok(leases) = read_leases(&data_dir.leases()) else {
        return true;
    };
    leases
        .iter()
        .filter_map(|lease| lease.owner.as_ref())
        .any(|owner| owner.0.container_id == attachment.container_id)
}
