//! The argument that names a host.

use std::fmt;
use std::str::FromStr;

/// What `ssh` connects to: `[USER@]HOST`, an alias, or an `ssh://` URI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Destination(String);

#[derive(Debug, thiserror::Error)]
#[error("use [USER@]HOST or ssh://[USER@]HOST[:PORT], and put SSH options in ~/.ssh/config")]
pub struct InvalidDestination;

impl FromStr for Destination {
    type Err = InvalidDestination;

    /// OpenSSH before 9.6 passes the host and user names to a shell if they appear in a
    /// `ProxyCommand` (CVE-2023-51385), so shell syntax is rejected. A backslash occurs in
    /// `DOMAIN\user`.
    fn from_str(text: &str) -> Result<Self, InvalidDestination> {
        let is_allowed = |c: char| c.is_alphanumeric() || r"@._-:/[]%+=\".contains(c);
        let is_name = |part: &str| !part.is_empty() && !part.starts_with('-');
        let mut names = text.strip_prefix("ssh://").unwrap_or(text).split('@');
        if text.chars().all(is_allowed) && names.all(is_name) {
            Ok(Self(text.to_owned()))
        } else {
            Err(InvalidDestination)
        }
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_shell_syntax_are_rejected() {
        let is_valid = |text: &str| text.parse::<Destination>().is_ok();
        for text in ["web-1", "a@b.example@fe80::1%eth0", "ssh://a@[::1]:2222"] {
            assert!(is_valid(text), "{text}");
        }
        for text in [
            "", "-V", "a@-V", "ssh://-V", "a@", "a b", "a;b", "$(a)", "`a`", "a'", "a\n",
        ] {
            assert!(!is_valid(text), "{text}");
        }
    }
}
