//! Prepares the VXLAN devices for a daemon of another release.
//!
//! The previous release ignores the link in an FDB entry. It would adopt a pinned entry, and cut
//! the peer off for good when the VPN's link is recreated. So a daemon that may be succeeded by that
//! release removes the links when it exits. The chain in `firewall::vpn_only` still holds then, and
//! a daemon of this release adds the links again.

use std::path::PathBuf;
use std::{env, fs};

use node_api::config::{Config, MembershipKind};

use super::OverlayReport;
use super::worker::Inbox;
use crate::core::State;
use crate::system::file_version::FileVersion;

/// Returns the work to do at exit. Call this at startup, while the executable is still in place.
pub(super) fn at_exit(
    config: &Config,
    state: &State,
    reconciler: Inbox,
) -> impl Future<Output = ()> + use<> {
    // A pod cannot know which image its successor has.
    let is_in_pod = config.membership == MembershipKind::Kubernetes;
    let executable = env::current_exe().ok();
    let original = version(executable.as_ref());
    let report = state.watch::<OverlayReport>();
    async move {
        let may_have_pins = report.borrow().may_have_pins;
        if may_have_pins && (is_in_pod || version(executable.as_ref()) != original) {
            reconciler.unpin_and_stop().await;
        }
    }
}

/// `None` if the file has been removed.
fn version(path: Option<&PathBuf>) -> Option<FileVersion> {
    fs::metadata(path?).ok().map(FileVersion::from)
}
