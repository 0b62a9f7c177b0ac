//! `heddle gc`: removes what deleted pods left behind on this node.

use std::path::PathBuf;

use cni::runtime::Conflist;
use netlink::Handle;
use node_api::config::Config;
use node_host::runtime;
use serde::Serialize;

use crate::inventory::{self, Inventory};

/// A lease or link that a deleted pod left behind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Leftover {
    /// `lease` or `link`.
    pub kind: &'static str,
    /// The address, or the name of the link.
    pub object: String,
    /// The id of the deleted container, if known.
    pub container: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Inventory(#[from] inventory::Error),
    /// The conflist, which names the plugins to call, cannot be read.
    #[error("cannot use {}: {source}", .path.display())]
    Conflist { path: PathBuf, source: cni::Error },
    #[error(transparent)]
    Plugin(cni::Error),
}

/// Returns what deleted pods left behind and, unless `dry_run` is set, removes it. Removal calls GC
/// on the conflist's plugins with the list of existing attachments, so the plugins also remove
/// their rules, set elements and backups.
pub fn gc(config: &Config, dry_run: bool) -> Result<Vec<Leftover>, Error> {
    let mut handle = Handle::new().map_err(inventory::Error::from)?;
    let inventory = Inventory::read(&mut handle, config)?;
    let leftovers = leftovers(&inventory);
    if dry_run {
        return Ok(leftovers);
    }
    let path = config.conflist_path();
    let list = Conflist::load(&path).map_err(|source| Error::Conflist { path, source })?;
    let existing: Vec<_> = inventory.attachments().into_iter().collect();
    runtime::local()
        .gc(&list, Some(&existing))
        .map_err(Error::Plugin)?;
    Ok(leftovers)
}

/// The leases and links that belong to no pod, sorted.
fn leftovers(inventory: &Inventory) -> Vec<Leftover> {
    let leases = inventory.unused().into_iter().map(|lease| Leftover {
        kind: "lease",
        object: lease.address.to_string(),
        container: inventory::owner(lease).map(|owner| owner.container_id.clone()),
    });
    let links = inventory
        .stale_links()
        .into_iter()
        .map(|(name, attachment)| Leftover {
            kind: "link",
            object: name.to_owned(),
            container: Some(attachment.container_id),
        });
    let mut all: Vec<_> = leases.chain(links).collect();
    all.sort();
    all
}
