//! Whether SELinux lets systemd start the daemon.

use installer::platform::MislabelledBinary;

use super::context::Context;
use super::problem::NodeProblem;

/// Only a warning, because a local policy may allow the label. If the daemon is down, the check
/// `daemon` reports the error.
pub fn check(_: &mut Context) -> Option<Vec<NodeProblem>> {
    let binary = MislabelledBinary::find()?;
    let problem = NodeProblem::warning(binary.path, binary.cause(), binary.remedy());
    Some(vec![problem])
}
