//! `tuning`: changes sysctls in the pod's network namespace and settings on its interface. ADD
//! saves the previous values, and DEL restores them. This file lays out the steps of each command.

mod backup;
mod conf;
mod link;
mod sysctls;

use cni::{AddResult, Call, Plugin, Result};
use netlink::netns::Netns;

use self::backup::Backup;
use self::conf::{LinkConf, TuningConf};
use crate::shared::error::Failures;
use crate::shared::undo::{self, Undo};
use crate::shared::{pod_netns, stale};

#[derive(Debug)]
pub struct Tuning;

impl Plugin for Tuning {
    fn about(&self) -> &'static str {
        "CNI tuning plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        let mut result = call.require_prev_result()?.clone();
        let conf = TuningConf::of(call)?;
        sysctls::check_allowed(&conf.sysctls)?;
        if conf.is_empty() {
            return Ok(result);
        }
        let netns = pod_netns::open(call)?;
        let host_end = undo::on_failure(|undo| add(call, &conf, &netns, undo))?;
        // Some plugins omit `sandbox`, in which case we match by name alone.
        let has_sandboxes = result.interfaces.iter().any(|it| it.sandbox.is_some());
        for interface in &mut result.interfaces {
            let is_pod_end = interface.name == call.attachment.ifname
                && (interface.sandbox.is_some() || !has_sandboxes);
            let is_host_end =
                interface.sandbox.is_none() && host_end.as_ref() == Some(&interface.name);
            if is_pod_end && let Some(mac) = conf.link.mac {
                interface.mac = Some(mac.to_string());
            }
            // Before version 1.1.0, results have no MTU.
            let has_mtu = interface.mtu.is_some();
            if has_mtu
                && (is_pod_end || is_host_end)
                && let Some(mtu) = conf.link.mtu
            {
                interface.mtu = Some(mtu);
            }
        }
        Ok(result)
    }

    fn del(&self, call: &Call) -> Result<()> {
        let dir = conf::data_dir(call)?;
        let Some(backup) = Backup::load(&dir, &call.attachment)? else {
            // An incomplete file may exist.
            return Backup::remove(&dir, &call.attachment);
        };
        // If the namespace exists but cannot be opened, fail before removing the backup, so that a
        // repeated DEL can still use it.
        let netns = pod_netns::open_if_exists(call)?;
        let restore = || restore(&backup, netns.as_ref(), &call.attachment.ifname);
        // Retry once, since a failure such as ENOMEM can be temporary. A persistent failure must
        // not block the pod's deletion: a macvlan's parent, for example, may have a smaller MTU by
        // now.
        if let Err(error) = restore().or_else(|_| restore()) {
            cni::warn(format_args!(
                "heddle: cannot restore the previous settings: {error}"
            ));
        }
        Backup::remove(&dir, &call.attachment)
    }

    fn check(&self, call: &Call) -> Result<()> {
        call.require_prev_result()?;
        let conf = TuningConf::of(call)?;
        if conf.is_empty() {
            return Ok(());
        }
        let netns = pod_netns::open(call)?;
        sysctls::check(&netns, &conf.sysctls)?;
        link::check(&netns, &call.attachment.ifname, &conf.link)?;
        let Some(mtu) = conf.link.mtu else {
            return Ok(());
        };
        // Only the backup shows whether ADD changed the host end. The reference plugin never
        // changes it.
        let backup = Backup::load(&conf.data_dir, &call.attachment)?;
        match backup.and_then(|backup| backup.host_end) {
            Some(host_end) => link::check_host_end(&host_end, mtu),
            None => Ok(()),
        }
    }

    fn gc(&self, call: &Call) -> Result<()> {
        let valid = stale::valid_attachments(call);
        Backup::gc(&conf::data_dir(call)?, &call.conf.name, valid)
    }

    fn status(&self, call: &Call) -> Result<()> {
        sysctls::check_allowed(&TuningConf::of(call)?.sysctls)
    }
}

/// Saves and changes the settings. Returns the name of the host end if its MTU was changed too.
fn add<'a>(
    call: &'a Call,
    conf: &TuningConf,
    netns: &'a Netns,
    undo: &mut Undo<'a>,
) -> Result<Option<String>> {
    let ifname = &call.attachment.ifname;
    let dir = conf.data_dir.clone();
    // A repeated ADD must not overwrite the values from before the first one.
    let mut backup = Backup::load(&dir, &call.attachment)?
        .unwrap_or_else(|| Backup::new(&call.conf.name, &call.attachment));
    sysctls::save(netns, &conf.sysctls, &mut backup)?;
    let host_end = link::save(netns, ifname, &conf.link, &mut backup)?;
    // The backup is on disk before any change, so that DEL can also revert an interrupted ADD.
    match backup.write(&dir, &call.attachment) {
        // Sysctls go away with the pod's namespace, and the reference plugin doesn't even save
        // them, so only warn.
        Err(error) if conf.link == LinkConf::default() => cni::warn(format_args!(
            "heddle: DEL will not restore the sysctls: {error}"
        )),
        written => written?,
    }
    undo.push("the pod's settings", move || {
        let mut failures = Failures::default();
        failures.record(restore(&backup, Some(netns), ifname));
        failures.record(Backup::remove(&dir, &call.attachment));
        failures.into_result()
    });
    sysctls::apply(netns, &conf.sysctls)?;
    link::apply(netns, ifname, &conf.link)?;
    Ok(host_end)
}

/// Restores the host end's MTU and, if the pod still exists, the saved settings inside it.
fn restore(backup: &Backup, netns: Option<&Netns>, ifname: &str) -> Result<()> {
    let mut failures = Failures::default();
    if let Some(netns) = netns {
        failures.record(link::restore(netns, ifname, backup));
        failures.record(sysctls::restore(netns, &backup.sysctl));
    }
    failures.record(link::restore_host_end(backup));
    failures.into_result()
}
