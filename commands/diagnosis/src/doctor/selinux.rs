//! Whether SELinux lets systemd start the daemon.

use installer::platform::MislabelledBinary;

use super::context::Context;
use super::problem::NodeProblem;

/// Reports a mislabelled binary. This is only a warning, because a local policy may allow the
/// label. If the daemon is down, the `daemon` check reports the error.
pub fn check(_: &mut Context) -> Option<Vec<NodeProblem>> {
    let binary = MislabelledBinary::find()?;
    let problem = NodeProblem::warning(binary.path, binary.cause(), binary.remedy());
    Some(vec![problem])
}
