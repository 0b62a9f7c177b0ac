//! Recognises static pods, and links them to their mirror pods.
//!
//! The watch identifies a static pod by its mirror pod's UID, but kubelet passes a different UID to
//! the runtime.

use std::collections::HashMap;
use std::sync::Arc;

use k8s_client::Key;

/// Whether kubelet has derived the UID from a manifest: a hash of 128 bits in hexadecimal
/// (`applyDefaults`, pkg/kubelet/config/common.go). API server UIDs contain hyphens.
pub(super) fn has_static_uid(uid: &str) -> bool {
    uid.len() == 32 && uid.bytes().all(|digit| digit.is_ascii_hexdigit())
}

/// Whether the name ends with the node's name, as kubelet's generated names do (`generatePodName`).
/// This catches static pods whose manifest sets a UID.
pub(super) fn has_static_name(name: &str, node: &str) -> bool {
    let prefix = name.strip_suffix(node);
    prefix.is_some_and(|prefix| prefix.ends_with('-'))
}

/// Maps watch keys to the UIDs that the runtime uses.
#[derive(Debug, Default)]
pub(super) struct StaticPods {
    uids: HashMap<Key, Arc<str>>,
    /// The current mirror pod of each static pod.
    keys: HashMap<Arc<str>, Key>,
}

impl StaticPods {
    /// Notes that the watch reports the pod with the runtime's `uid` under `key`. The two differ
    /// only for a mirror pod.
    pub fn insert(&mut self, key: &Key, uid: &Arc<str>) {
        if key == uid {
            return;
        }
        // kubelet recreates a deleted mirror pod. A list reports the new one before the removal of
        // the old one.
        if let Some(previous) = self.keys.insert(uid.clone(), key.clone()) {
            self.uids.remove(&previous);
        }
        self.uids.insert(key.clone(), uid.clone());
    }

    /// Forgets the watch's `key`, and returns the id under which the object is stored. For a mirror
    /// pod, that is the runtime's UID. For any other object, it is `key` itself.
    pub fn remove(&mut self, key: Key) -> Arc<str> {
        let Some(uid) = self.uids.remove(&key) else {
            return key;
        };
        self.keys.remove(&uid);
        uid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn static_pods_are_recognised_by_uid_or_name() {
        assert!(has_static_uid("0f3c6a1e9b7d4c2a8e5f0a1b2c3d4e5f"));
        assert!(!has_static_uid("0f3c6a1e-9b7d-4c2a-8e5f-0a1b2c3d4e5f"));
        assert!(has_static_name("web-n1", "n1"));
        assert!(!has_static_name("web-main1", "n1") && !has_static_name("web-n1", "n2"));
    }

    #[test]
    fn only_the_current_mirror_pod_removes_a_static_pod() {
        let mut pods = StaticPods::default();
        let [ordinary, old, new, uid] = ["ordinary", "old", "new", "static"].map(Key::from);
        pods.insert(&ordinary, &ordinary);
        pods.insert(&old, &uid);
        pods.insert(&new, &uid);
        assert_eq!(pods.remove(ordinary.clone()), ordinary);
        assert_eq!(pods.remove(old.clone()), old);
        assert_eq!(pods.remove(new), uid);
    }
}
