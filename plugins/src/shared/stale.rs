//! Detects leftovers during GC: kernel objects marked with the label of a *stale* attachment, one
//! that the runtime no longer lists as valid.
//!
//! GC reaches the plugins only if the runtime passed the list of valid attachments.

use std::collections::HashSet;

use cni::{Attachment, Call, identity};

/// The attachments that GC must keep. A plugin's GC only runs if the runtime passed this list.
pub fn valid_attachments(call: &Call) -> &[Attachment] {
    call.conf.valid_attachments.as_deref().unwrap_or_default()
}

/// Returns a predicate that matches the marks of stale attachments: ones in the call's network that
/// are missing from `cni.dev/valid-attachments`. `max` is the marks' length limit,
/// [`identity::ALIAS_MAX`] or [`identity::COMMENT_MAX`].
pub fn mark_filter(call: &Call, max: usize) -> impl Fn(&str) -> bool + use<> {
    let network = call.conf.name.clone();
    let valid: HashSet<String> = valid_attachments(call)
        .iter()
        .map(|attachment| identity::label(&network, attachment, max))
        .collect();
    move |mark| identity::belongs_to(mark, &network) && !valid.contains(mark)
}
