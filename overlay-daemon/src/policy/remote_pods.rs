//! New pods of other nodes: their addresses from the notifications of these nodes, until the API server reports them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use policy::Pod;

use super::new_pod::NewPod;

/// Remote pods with `spec.nodeName` but without an IP yet. Notifications add no entries, so they cannot exhaust the memory.
#[derive(Debug, Default)]
pub(super) struct RemotePods(BTreeMap<String, RemotePod>);

#[derive(Debug)]
struct RemotePod {
    node: String,
    /// Empty until the notification arrives.
    addresses: Vec<IpAddr>,
}

impl RemotePods {
    /// The notified addresses of a pod; empty if there are none.
    pub fn addresses(&self, uid: &str) -> &[IpAddr] {
        self.0.get(uid).map_or(&[], |pod| &pod.addresses)
    }

    /// Updates a pod from the API server, which is authoritative. `node` is `spec.nodeName` of a remote pod without an IP yet.
    /// Returns the UIDs of pods that have lost their notified addresses.
    pub fn set(&mut self, pod: &Pod, node: Option<String>) -> Vec<String> {
        let known = self.0.get(&*pod.uid).map(|known| &known.node);
        if known != node.as_ref() {
            self.0.remove(&*pod.uid);
        }
        if let Some(node) = node {
            self.0.entry(pod.uid.to_string()).or_insert(RemotePod {
                node,
                addresses: Vec::new(),
            });
        }
        if pod.has_ended {
            Vec::new()
        } else {
            self.release(&pod.uid, &pod.addresses)
        }
    }

    pub fn remove(&mut self, uid: &str) {
        self.0.remove(uid);
    }

    /// Adds the addresses that `node` has reported for one of its pods. Returns the UIDs of the pods that have changed: none if the API
    /// server has not assigned the pod to this node, or knows its addresses.
    pub fn set_addresses(&mut self, node: &str, new: NewPod) -> Vec<String> {
        if self.0.get(&new.uid).is_none_or(|pod| pod.node != node) {
            return Vec::new();
        }
        let mut changed = self.release(&new.uid, &new.addresses);
        if let Some(pod) = self.0.get_mut(&new.uid) {
            pod.addresses = new.addresses;
        }
        changed.push(new.uid);
        changed
    }

    /// Clears the notified addresses of the pods that conflict with these addresses of `owner`.
    fn release(&mut self, owner: &str, addresses: &[IpAddr]) -> Vec<String> {
        let is_affected = |uid: &str, pod: &RemotePod| {
            uid != owner && pod.addresses.iter().any(|one| addresses.contains(one))
        };
        self.0
            .iter_mut()
            .filter(|(uid, pod)| is_affected(uid, pod))
            .map(|(uid, pod)| {
                pod.addresses.clear();
                uid.clone()
            })
            .collect()
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::sync::Arc;

    use super::*;

    fn pod(uid: &str, addresses: &[&str]) -> Pod {
        Pod {
            uid: uid.into(),
            namespace: "default".into(),
            name: uid.into(),
            labels: Arc::default(),
            addresses: addresses.iter().map(|text| text.parse().unwrap()).collect(),
            is_host_network: false,
            is_local: false,
            has_ended: false,
            created: 0,
            ports: Arc::default(),
        }
    }

    fn new(uid: &str, address: &str) -> NewPod {
        NewPod {
            uid: uid.into(),
            addresses: vec![address.parse().unwrap()],
        }
    }

    #[test]
    fn only_pods_of_the_notifying_node_are_accepted() {
        let mut pods = RemotePods::default();
        pods.set(&pod("a", &[]), Some("n1".into()));
        assert!(pods.set_addresses("n2", new("a", "10.0.2.1")).is_empty());
        assert!(
            pods.set_addresses("n1", new("unknown", "10.0.1.1"))
                .is_empty()
        );
        assert_eq!(pods.set_addresses("n1", new("a", "10.0.1.1")), ["a"]);
        assert_eq!(pods.addresses("a").len(), 1);
        pods.remove("a");
        assert!(pods.addresses("a").is_empty());
    }

    #[test]
    fn api_server_overrides_notifications() {
        let mut pods = RemotePods::default();
        pods.set(&pod("a", &[]), Some("n1".into()));
        pods.set(&pod("b", &[]), Some("n1".into()));
        pods.set_addresses("n1", new("a", "10.0.1.1"));
        // The API server reports the pod again, still without an address.
        pods.set(&pod("a", &[]), Some("n1".into()));
        assert_eq!(pods.addresses("a").len(), 1);
        // The address belongs to another pod: by a notification, and by the API server.
        assert_eq!(pods.set_addresses("n1", new("b", "10.0.1.1")), ["a", "b"]);
        assert!(pods.addresses("a").is_empty());
        assert_eq!(pods.set(&pod("c", &["10.0.1.1"]), None), ["b"]);
        pods.set_addresses("n1", new("a", "10.0.1.2"));
        pods.set(&pod("a", &["10.0.1.3"]), None);
        assert!(pods.addresses("a").is_empty());
        assert!(pods.set_addresses("n1", new("a", "10.0.1.2")).is_empty());
    }
}
