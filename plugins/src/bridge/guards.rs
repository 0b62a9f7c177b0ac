//! The port's guards: `macspoofchk` and `sourceCheck`.

use cni::{Call, Result};

use super::conf::BridgeConf;
use crate::shared::mac_spoof;
use crate::shared::rules::{self, LazyHandle};
use crate::shared::source_check::{self, PodSources, PortOptions};
use crate::shared::undo::Undo;

/// Adds the MAC spoof check and the source check, if they are configured. They drop the pod's
/// frames unless the source address is in `sources`. `options` is called only if the source check
/// is enabled. Returns whether the source check is in force.
pub fn add<'a>(
    nft: &mut LazyHandle,
    call: &'a Call,
    conf: &BridgeConf,
    sources: &PodSources,
    options: impl FnOnce() -> PortOptions,
    undo: &mut Undo<'a>,
) -> Result<bool> {
    if conf.mac_spoof_check {
        undo.push("the MAC spoof check", || {
            mac_spoof::remove(&mut rules::open()?, call)
        });
        mac_spoof::add(nft.open()?, call, sources.mac)?;
    }
    if let Some(enforcement) = conf.source_check {
        undo.push("the source check", || {
            source_check::remove(&mut rules::open()?, call)
        });
        return source_check::add(nft.open()?, call, sources, options(), enforcement);
    }
    Ok(false)
}
