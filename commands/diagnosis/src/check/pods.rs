//! Temporary pods: network namespaces with an attachment, created and removed as a container runtime does it.

use std::net::IpAddr;
use std::path::PathBuf;

use cni::Attachment;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use netlink::netns::Netns;
use node_api::config::Config;

use node_host::runtime;

/// The names are constant, so that a check removes the pods of an interrupted one.
const NAMES: [&str; 2] = ["heddle-check-1", "heddle-check-2"];
const NETNS_DIR: &str = "/run/netns";

/// Why a pod cannot be created or removed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot use {}: {source}", .path.display())]
    Conflist { path: PathBuf, source: cni::Error },
    #[error(transparent)]
    Netns(#[from] netlink::Error),
    #[error("cannot create a pod on this node: {0}")]
    Add(cni::Error),
    #[error("cannot remove the pods of the check: {}", .0.join("; "))]
    Remove(Vec<String>),
}

#[derive(Debug)]
pub struct TestPod {
    netns: Netns,
    attachment: RuntimeConf,
    pub addresses: Vec<IpAddr>,
    /// The addresses of this node that are the pod's default gateways.
    pub gateways: Vec<IpAddr>,
}

/// Two pods, which are removed when this is dropped.
#[derive(Debug)]
pub struct TestPods {
    runtime: Runtime,
    conflist: Conflist,
    pods: Vec<TestPod>,
}

/// Creates two pods with the daemon's conflist.
pub fn create(config: &Config) -> Result<TestPods, Error> {
    let path = config.conflist_path();
    let mut pods = TestPods {
        runtime: runtime::local(),
        conflist: Conflist::load(&path).map_err(|source| Error::Conflist { path, source })?,
        pods: Vec::new(),
    };
    pods.delete_all()?;
    for name in NAMES {
        pods.add(name)?;
    }
    Ok(pods)
}

fn attachment(name: &str) -> RuntimeConf {
    RuntimeConf {
        attachment: Attachment {
            container_id: name.to_owned(),
            ifname: "eth0".to_owned(),
        },
        netns: Some(PathBuf::from(NETNS_DIR).join(name)),
        ..RuntimeConf::default()
    }
}

impl TestPods {
    fn add(&mut self, name: &str) -> Result<(), Error> {
        let attachment = attachment(name);
        let netns = Netns::create(&PathBuf::from(NETNS_DIR).join(name))?;
        let result = self.runtime.add(&self.conflist, &attachment);
        let result = result.map_err(Error::Add)?;
        self.pods.push(TestPod {
            netns,
            attachment,
            addresses: result.ips.iter().map(|ip| ip.address.ip()).collect(),
            gateways: result.ips.iter().filter_map(|ip| ip.gateway).collect(),
        });
        Ok(())
    }

    pub fn each(&self) -> [&TestPod; 2] {
        [&self.pods[0], &self.pods[1]]
    }

    pub fn remove(mut self) -> Result<(), Error> {
        self.pods.clear();
        self.delete_all()
    }

    fn delete_all(&self) -> Result<(), Error> {
        let mut errors = Vec::new();
        for name in NAMES {
            let mut deleted = attachment(name);
            let path = deleted.netns.take().unwrap_or_default();
            let result = self.runtime.del(&self.conflist, &deleted);
            errors.extend(result.err().map(|error| error.to_string()));
            errors.extend(Netns::remove(&path).err().map(|error| error.to_string()));
        }
        match errors.is_empty() {
            true => Ok(()),
            false => Err(Error::Remove(errors)),
        }
    }
}

impl Drop for TestPods {
    fn drop(&mut self) {
        // `remove` reports errors. After another error, the next check tries again.
        let _ = self.delete_all();
    }
}

impl TestPod {
    /// The path of its network namespace, which `heddle trace` accepts as an end.
    pub fn path(&self) -> String {
        let path = self.attachment.netns.clone().unwrap_or_default();
        path.display().to_string()
    }

    /// Runs a function in its network namespace.
    pub fn run<T>(&self, function: impl FnOnce() -> T) -> netlink::Result<T> {
        self.netns.run(function)
    }
}
