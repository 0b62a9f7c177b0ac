//! Saves, changes, restores and checks the settings of the pod's interface. The MTU is set on both
//! ends of a veth pair, because packets that exceed the receiving end's MTU are dropped.

use cni::{Code, Error, Result};
use netlink::netns::Netns;
use netlink::{Handle, Link, LinkSettings, Mac, Request, link};

use super::backup::{Backup, HostEnd};
use super::conf::LinkConf;
use crate::shared::error::kernel;
use crate::shared::interface::check::check_failed;
use crate::shared::{interface, veth};

/// Adds the current values to the backup, unless it has values from an earlier ADD. Returns the
/// name of the host end if its MTU is to be changed.
///
/// # Errors
/// Code 4 if the pod does not have the interface.
pub fn save(
    netns: &Netns,
    ifname: &str,
    conf: &LinkConf,
    backup: &mut Backup,
) -> Result<Option<String>> {
    if *conf == LinkConf::default() {
        return Ok(None);
    }
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let current = settings(&mut pod, ifname)?;
    if backup.mac.is_none() && conf.mac.is_some() && conf.mac != current.mac {
        backup.mac = current.mac.map(|mac| mac.to_string());
    }
    if conf.promisc.is_some() && !current.promiscuous {
        backup.promisc.get_or_insert(false);
    }
    if conf
        .all_multicast
        .is_some_and(|on| on != current.all_multicast)
    {
        backup.allmulti.get_or_insert(current.all_multicast);
    }
    if conf
        .tx_queue_length
        .is_some_and(|length| length != current.tx_queue_length)
    {
        backup.tx_q_len.get_or_insert(current.tx_queue_length);
    }
    let Some(mtu) = conf.mtu else {
        return Ok(None);
    };
    if mtu != current.mtu {
        backup.mtu.get_or_insert(current.mtu);
    }
    let mut host = Handle::new().map_err(kernel)?;
    let host_end = veth::peer(&mut pod, ifname, &mut host)?;
    if let Some(host_end) = &host_end
        && host_end.mtu != mtu
    {
        backup.host_end.get_or_insert_with(|| HostEnd {
            name: host_end.name.clone(),
            index: host_end.index,
            mtu: host_end.mtu,
        });
    }
    Ok(host_end.map(|link| link.name))
}

/// Changes the settings.
///
/// # Errors
/// Any error of the kernel, for example if it rejects the MTU.
pub fn apply(netns: &Netns, ifname: &str, conf: &LinkConf) -> Result<()> {
    if *conf == LinkConf::default() {
        return Ok(());
    }
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let index = settings(&mut pod, ifname)?.index;
    if let Some(mtu) = conf.mtu {
        let mut host = Handle::new().map_err(kernel)?;
        if let Some(link) = veth::peer(&mut pod, ifname, &mut host)? {
            set_host_mtu(&mut host, &link, mtu)?;
        }
    }
    pod.execute(conf.requests(index)).map_err(kernel)
}

/// Restores the saved values. It is not an error if the interface no longer exists.
pub fn restore(netns: &Netns, ifname: &str, saved: &Backup) -> Result<()> {
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let Some(settings) = pod.link_settings(ifname).map_err(kernel)? else {
        return Ok(());
    };
    let parse = |text: &String| {
        text.parse().map_err(|_| {
            Error::new(
                Code::Internal,
                format!("the backup of {ifname} contains an invalid MAC address: {text:?}"),
            )
        })
    };
    let changes = LinkConf {
        mac: saved.mac.as_ref().map(parse).transpose()?,
        mtu: saved.mtu,
        promisc: saved.promisc,
        all_multicast: saved.allmulti,
        tx_queue_length: saved.tx_q_len,
    };
    pod.execute(changes.requests(settings.index))
        .map_err(kernel)
}

impl LinkConf {
    /// Builds the requests that apply these settings. A setting that is `None` is left unchanged.
    fn requests(&self, index: u32) -> Vec<Request> {
        [
            self.mtu.map(|mtu| link::set_mtu(index, mtu)),
            self.mac.map(|mac| link::set_mac(index, mac)),
            self.promisc.map(|on| link::set_promisc(index, on)),
            self.all_multicast
                .map(|on| link::set_all_multicast(index, on)),
            self.tx_queue_length
                .map(|length| link::set_tx_queue_length(index, length)),
        ]
        .into_iter()
        .flatten()
        .collect()
    }
}

/// Restores the host end's MTU. Works without the pod's network namespace.
pub fn restore_host_end(saved: &Backup) -> Result<()> {
    let Some(end) = &saved.host_end else {
        return Ok(());
    };
    let mut host = Handle::new().map_err(kernel)?;
    // A link of the same name with another index belongs to a later attachment.
    match host.link(&end.name).map_err(kernel)? {
        Some(link) if link.index == end.index => set_host_mtu(&mut host, &link, end.mtu),
        _ => Ok(()),
    }
}

/// Sets the host end's MTU without changing its bridge's. By default a bridge takes the smallest
/// MTU among its ports, which would affect other pods.
fn set_host_mtu(host: &mut Handle, link: &Link, mtu: u32) -> Result<()> {
    let bridge = |host: &mut Handle| match link.master {
        Some(index) => host.link_by_index(index).map_err(kernel),
        None => Ok(None),
    };
    let before = bridge(host)?;
    host.execute(vec![link::set_mtu(link.index, mtu)])
        .map_err(kernel)?;
    match (before, bridge(host)?) {
        (Some(before), Some(after)) if before.mtu != after.mtu => host
            .execute(vec![link::set_mtu(after.index, before.mtu)])
            .map_err(kernel),
        _ => Ok(()),
    }
}

/// Checks that the settings have the configured values.
///
/// # Errors
/// Code 999 for the first one that differs.
pub fn check(netns: &Netns, ifname: &str, conf: &LinkConf) -> Result<()> {
    if *conf == LinkConf::default() {
        return Ok(());
    }
    let mut pod = Handle::in_netns(netns).map_err(kernel)?;
    let current = settings(&mut pod, ifname)?;
    let compare = |setting: &str, current: String, expected: Option<String>| match expected {
        Some(expected) if expected != current => Err(check_failed(format!(
            "the {setting} of {ifname} in the pod is {current} instead of {expected}"
        ))),
        _ => Ok(()),
    };
    let mac = |mac: Option<Mac>| mac.map(|mac| mac.to_string());
    let switch = |on: bool| if on { "on" } else { "off" }.to_owned();
    compare(
        "MAC address",
        mac(current.mac).unwrap_or_else(|| "missing".to_owned()),
        mac(conf.mac),
    )?;
    compare(
        "promiscuous mode",
        switch(current.promiscuous),
        conf.promisc.map(switch),
    )?;
    compare(
        "allmulticast mode",
        switch(current.all_multicast),
        conf.all_multicast.map(switch),
    )?;
    compare(
        "transmit queue length",
        current.tx_queue_length.to_string(),
        conf.tx_queue_length.map(|length| length.to_string()),
    )?;
    compare(
        "MTU",
        current.mtu.to_string(),
        conf.mtu.map(|mtu| mtu.to_string()),
    )
}

/// Checks that the host end has the configured MTU.
///
/// # Errors
/// Code 999 if the MTU differs.
pub fn check_host_end(end: &HostEnd, mtu: u32) -> Result<()> {
    let mut host = Handle::new().map_err(kernel)?;
    match host.link_by_index(end.index).map_err(kernel)? {
        Some(link) if link.mtu != mtu => Err(check_failed(format!(
            "the MTU of {}, the host end of the pod's interface, is {} instead of {mtu}",
            link.name, link.mtu
        ))),
        _ => Ok(()),
    }
}

fn settings(pod: &mut Handle, ifname: &str) -> Result<LinkSettings> {
    let settings = pod.link_settings(ifname).map_err(kernel)?;
    settings.ok_or_else(|| interface::missing(ifname))
}
