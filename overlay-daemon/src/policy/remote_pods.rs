//! The addresses of new sandboxes on other nodes, as notified by those nodes.
//!
//! The API server learns these addresses later. Until then, the pod's status shows no addresses or
//! its previous sandbox's, and another pod's status may still show the new ones, especially after a
//! reboot. A notification therefore stands until a status *changes* to something that contradicts
//! it.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

/// Enough for the addresses of a few dual-stack sandboxes.
const MAX_OUTDATED: usize = 8;

/// The notified sandboxes. There is at most one for each pod that the API server has reported, so
/// notifications cannot exhaust the memory.
#[derive(Debug, Default)]
pub(super) struct RemotePods {
    /// By UID.
    sandboxes: HashMap<Arc<str>, Sandbox>,
    /// The UID for each notified address.
    owners: HashMap<IpAddr, Arc<str>>,
}

#[derive(Debug)]
struct Sandbox {
    addresses: Vec<IpAddr>,
    /// Earlier sandboxes' addresses, which a late status may still show. Cleared once the status
    /// shows `addresses`.
    outdated: Vec<IpAddr>,
}

impl RemotePods {
    /// The notified addresses of a pod.
    pub fn addresses(&self, uid: &str) -> Option<&[IpAddr]> {
        Some(&self.sandboxes.get(uid)?.addresses)
    }

    /// Records a notification. `reported` holds the addresses in the pod's status. Returns the UIDs
    /// of other pods that lost their notified addresses as a result.
    pub fn notify(
        &mut self,
        uid: &Arc<str>,
        addresses: Vec<IpAddr>,
        reported: &[IpAddr],
    ) -> Vec<Arc<str>> {
        let mut outdated = reported.to_vec();
        if let Some(previous) = self.take(uid) {
            outdated.extend(previous.addresses.into_iter().chain(previous.outdated));
        }
        outdated.retain(|address| !addresses.contains(address));
        outdated.truncate(MAX_OUTDATED);
        let released = self.release(&addresses);
        let owners = addresses.iter().map(|address| (*address, uid.clone()));
        self.owners.extend(owners);
        let sandbox = Sandbox {
            addresses,
            outdated,
        };
        self.sandboxes.insert(uid.clone(), sandbox);
        released
    }

    /// Records that the addresses in a pod's status have changed. Returns the UIDs of other pods
    /// that lost their notified addresses as a result.
    pub fn report(&mut self, uid: &str, reported: &[IpAddr]) -> Vec<Arc<str>> {
        if let Some(sandbox) = self.sandboxes.get_mut(uid) {
            // Keep the sandbox if the status is a late one from an earlier sandbox, or if it
            // confirms the notification.
            let are_in = |all: &[IpAddr]| reported.iter().all(|address| all.contains(address));
            if !sandbox.outdated.is_empty() && are_in(&sandbox.outdated) {
                return Vec::new();
            }
            if !reported.is_empty() && are_in(&sandbox.addresses) {
                sandbox.outdated = Vec::new();
                return Vec::new();
            }
        }
        // The status overrides this pod's notification, and any other pod's notification for the
        // same addresses.
        self.remove(uid);
        self.release(reported)
    }

    pub fn remove(&mut self, uid: &str) {
        self.take(uid);
    }

    fn take(&mut self, uid: &str) -> Option<Sandbox> {
        let sandbox = self.sandboxes.remove(uid)?;
        for address in &sandbox.addresses {
            self.owners.remove(address);
        }
        Some(sandbox)
    }

    /// Removes the sandboxes that have one of these addresses, and returns their UIDs.
    fn release(&mut self, addresses: &[IpAddr]) -> Vec<Arc<str>> {
        let owners = addresses.iter().filter_map(|one| self.owners.get(one));
        let owners: Vec<_> = owners.cloned().collect();
        for uid in &owners {
            self.remove(uid);
        }
        owners
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(number: u8) -> Vec<IpAddr> {
        vec![[10, 0, 1, number].into()]
    }

    #[test]
    fn late_statuses_of_earlier_sandboxes_are_ignored_until_the_current_one_arrives() {
        let (mut pods, a) = (RemotePods::default(), Arc::from("a"));
        pods.notify(&a, host(2), &host(1));
        pods.notify(&a, host(3), &host(1));
        for reported in [Vec::new(), host(2), host(3)] {
            pods.report("a", &reported);
            assert_eq!(pods.addresses("a"), Some(&*host(3)), "{reported:?}");
        }
        pods.report("a", &host(2));
        assert_eq!(pods.addresses("a"), None);
        assert!(pods.owners.is_empty());
    }

    #[test]
    fn an_address_belongs_to_the_pod_that_got_it_last() {
        let mut pods = RemotePods::default();
        let [a, b] = ["a", "b"].map(Arc::<str>::from);
        pods.notify(&a, host(1), &[]);
        assert_eq!(pods.notify(&b, host(1), &[]), [a]);
        assert_eq!(pods.addresses("a"), None);
        assert_eq!(pods.report("c", &host(1)), [b]);
        assert_eq!(pods.addresses("b"), None);
    }
}
