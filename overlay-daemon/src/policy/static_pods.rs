//! The two UIDs of static pods. The watch identifies one by the UID of its mirror pod, but kubelet passes another one to the runtime.

use std::collections::HashMap;
use std::sync::Arc;

use crate::kube::Key;

/// Maps keys of the watch to the UIDs that the runtime uses.
#[derive(Debug, Default)]
pub(super) struct StaticPods {
    uids: HashMap<Key, Arc<str>>,
    /// The current mirror pod of each static pod.
    keys: HashMap<Arc<str>, Key>,
}

impl StaticPods {
    pub fn insert(&mut self, key: &Key, uid: &Arc<str>) {
        if key == uid {
            return;
        }
        // kubelet recreates a deleted mirror pod. A list reports the new one before the removal of the old one.
        if let Some(previous) = self.keys.insert(uid.clone(), key.clone()) {
            self.uids.remove(&previous);
        }
        self.uids.insert(key.clone(), uid.clone());
    }

    /// The id of the object that the removal of `key` refers to. `None` for the cached copy of a static pod that the watch has reported
    /// since: the cache has the runtime's UIDs, which no list contains.
    pub fn remove(&mut self, key: Key) -> Option<Arc<str>> {
        match self.uids.remove(&key) {
            Some(uid) => {
                self.keys.remove(&uid);
                Some(uid)
            }
            None => (!self.keys.contains_key(&key)).then_some(key),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_current_mirror_pod_removes_a_static_pod() {
        let mut pods = StaticPods::default();
        let [ordinary, old, new, uid] = ["ordinary", "old", "new", "static"].map(Key::from);
        pods.insert(&ordinary, &ordinary);
        pods.insert(&old, &uid);
        pods.insert(&new, &uid);
        assert_eq!(pods.remove(ordinary.clone()), Some(ordinary));
        assert_eq!(pods.remove(old.clone()), Some(old));
        assert_eq!(pods.remove(uid.clone()), None);
        assert_eq!(pods.remove(new), Some(uid.clone()));
        assert_eq!(pods.remove(uid.clone()), Some(uid));
    }
}
