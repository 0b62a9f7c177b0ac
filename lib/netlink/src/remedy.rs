//! What the operator can do about an error.

use base::Problem;
use nix::errno::Errno;

use crate::Error;

/// Converts a kernel error to a [`Problem`], adding a remedy if one is known.
pub fn netlink_problem(error: &Error) -> Problem {
    let problem = Problem::new("kernel", error);
    match error.errno() {
        Some(Errno::EPERM | Errno::EACCES) => {
            problem.with_remedy("run as root, or with CAP_NET_ADMIN")
        }
        Some(Errno::EOPNOTSUPP) => problem
            .with_remedy("the kernel lacks this feature; `heddle doctor` names missing modules"),
        Some(Errno::EEXIST) => problem
            .with_remedy("another program created this object: remove it, or change its metric"),
        _ => problem,
    }
}

impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        netlink_problem(&error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_request_blames_no_particular_module() {
        let error = Error::Kernel {
            verb: "create",
            object: "route fd00::/32".into(),
            errno: Errno::EOPNOTSUPP,
            text: None,
        };
        let text = netlink_problem(&error).to_string();
        assert!(text.contains("heddle doctor"), "{text}");
        assert!(!text.contains("vxlan"), "{text}");
    }
}
