//! What a check reports.

use std::fmt;

use node_api::Severity;

/// Something that is wrong on this node. It is printed as `SUBJECT: CAUSE`, with the remedy on the
/// next line.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeProblem {
    pub severity: Severity,
    /// The affected object, such as an interface, a file or a peer.
    pub subject: String,
    /// What is wrong with the subject, and the effect on pods.
    pub cause: String,
    /// What to do, as a command where there is one.
    pub remedy: Option<String>,
    /// The sysctl that `heddle doctor --fix` sets.
    pub fix: Option<Sysctl>,
}

/// A sysctl and its correct value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sysctl {
    /// The path below `/proc/sys`.
    pub key: String,
    pub value: &'static str,
}

impl NodeProblem {
    /// A problem that affects pods, or will do so.
    pub fn error(
        subject: impl ToString,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Error,
            subject: subject.to_string(),
            cause: cause.into(),
            remedy: Some(remedy.into()),
            fix: None,
        }
    }

    /// A problem that may affect pods in some situations.
    pub fn warning(
        subject: impl ToString,
        cause: impl Into<String>,
        remedy: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Warning,
            ..Self::error(subject, cause, remedy)
        }
    }

    /// A passing result that deserves its own line in the output.
    pub fn ok(subject: impl ToString, state: impl Into<String>) -> Self {
        Self {
            severity: Severity::Ok,
            remedy: None,
            ..Self::error(subject, state, "")
        }
    }

    /// A warning that the check could not read what it needs.
    pub fn unknown(subject: impl ToString, error: impl fmt::Display) -> Self {
        Self {
            remedy: None,
            ..Self::warning(subject, format!("cannot be checked: {error}"), "")
        }
    }

    /// Other programs' firewall rules cannot be read. This is an error, because we then have no
    /// evidence that packets get through.
    pub fn unreadable_rules(error: &netlink::Error) -> Self {
        Self::error(
            "firewall",
            format!("its rules cannot be read: {error}"),
            "run this command as root, or with CAP_NET_ADMIN",
        )
    }

    /// An error that `heddle doctor --fix` can repair by setting `key`, a path under `/proc/sys`,
    /// to `value`.
    pub fn sysctl(key: &str, cause: &str, value: &'static str) -> Self {
        let sysctl = Sysctl {
            key: key.to_owned(),
            value,
        };
        Self {
            fix: Some(sysctl.clone()),
            ..Self::error(key, cause, format!("sysctl -w {sysctl}"))
        }
    }
}

impl fmt::Display for NodeProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.subject, self.cause)
    }
}

/// Uses sysctl(8) syntax: dots are separators, and dots in an interface name become slashes.
impl fmt::Display for Sysctl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = self.key.chars().map(|character| match character {
            '/' => '.',
            '.' => '/',
            other => other,
        });
        write!(f, "{}={}", key.collect::<String>(), self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sysctl_keys_keep_the_dots_of_interface_names() {
        let problem = NodeProblem::sysctl("net/ipv4/conf/vxlan.heddle/rp_filter", "is 1", "2");
        let remedy = "sysctl -w net.ipv4.conf.vxlan/heddle.rp_filter=2";
        assert_eq!(problem.remedy.as_deref(), Some(remedy));
    }
}
