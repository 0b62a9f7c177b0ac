//! Temporary pods: network namespaces that are attached and removed the way a container runtime
//! would do it.

use std::net::IpAddr;
use std::path::PathBuf;

use cni::Attachment;
use cni::runtime::{Conflist, Runtime, RuntimeConf};
use netlink::netns::Netns;
use node_api::config::Config;

use node_host::runtime;

/// The names are fixed so that the next check can remove the pods that an interrupted check left.
const NAMES: [&str; 2] = ["heddle-check-1", "heddle-check-2"];
const NETNS_DIR: &str = "/run/netns";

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

/// A temporary pod and the addresses that ADD returned for it.
#[derive(Debug)]
pub struct TestPod {
    netns: Netns,
    name: &'static str,
    pub addresses: Vec<IpAddr>,
    /// The pod's default gateways, which are addresses of this node.
    pub gateways: Vec<IpAddr>,
}

/// Two pods, which are removed when this value is dropped.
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
    // An interrupted check may have left its pods.
    pods.delete_all()?;
    for name in NAMES {
        pods.add(name)?;
    }
    Ok(pods)
}

fn netns_path(name: &str) -> PathBuf {
    PathBuf::from(NETNS_DIR).join(name)
}

/// The plugin arguments for the pod called `name`.
fn attachment(name: &str) -> RuntimeConf {
    RuntimeConf {
        attachment: Attachment {
            container_id: name.to_owned(),
            ifname: "eth0".to_owned(),
        },
        netns: Some(netns_path(name)),
        ..RuntimeConf::default()
    }
}

impl TestPods {
    /// Creates a pod's network namespace and calls ADD for it.
    fn add(&mut self, name: &'static str) -> Result<(), Error> {
        let attachment = attachment(name);
        let netns = Netns::create(&netns_path(name))?;
        let result = self
            .runtime
            .add(&self.conflist, &attachment)
            .map_err(Error::Add)?;
        self.pods.push(TestPod {
            netns,
            name,
            addresses: result.ips.iter().map(|ip| ip.address.ip()).collect(),
            gateways: result.ips.iter().filter_map(|ip| ip.gateway).collect(),
        });
        Ok(())
    }

    /// The two pods. [`create`] returns only if both exist.
    pub fn both(&self) -> [&TestPod; 2] {
        [&self.pods[0], &self.pods[1]]
    }

    /// Removes the pods. Unlike dropping the value, this reports errors.
    pub fn remove(mut self) -> Result<(), Error> {
        // Close our namespace handles, which would otherwise keep the namespaces alive.
        self.pods.clear();
        self.delete_all()
    }

    /// Calls DEL for both pods and removes their namespaces. It is safe to call if the pods don't
    /// exist, and keeps going after an error.
    fn delete_all(&self) -> Result<(), Error> {
        let mut errors = Vec::new();
        for name in NAMES {
            // DEL needs no namespace, and this one may not exist.
            let without_netns = RuntimeConf {
                netns: None,
                ..attachment(name)
            };
            if let Err(error) = self.runtime.del(&self.conflist, &without_netns) {
                errors.push(error.to_string());
            }
            if let Err(error) = Netns::remove(&netns_path(name)) {
                errors.push(error.to_string());
            }
        }
        if errors.is_empty() {
            Ok(())
        } else {
            Err(Error::Remove(errors))
        }
    }
}

impl Drop for TestPods {
    fn drop(&mut self) {
        // This only fails after `create` or `remove` has already returned an error. The next check
        // retries the deletion.
        let _ = self.delete_all();
    }
}

impl TestPod {
    /// The path of the pod's network namespace, which `heddle trace` accepts as a source or
    /// destination.
    pub fn path(&self) -> String {
        netns_path(self.name).display().to_string()
    }

    pub fn has_family_of(&self, other: IpAddr) -> bool {
        self.addresses
            .iter()
            .any(|own| own.is_ipv4() == other.is_ipv4())
    }

    pub fn run<T>(&self, function: impl FnOnce() -> T) -> netlink::Result<T> {
        self.netns.run(function)
    }
}
