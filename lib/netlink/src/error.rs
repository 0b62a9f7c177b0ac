//! Errors from kernel requests, with the kernel's explanation if it sent one.

use std::io;
use std::path::PathBuf;

use netlink_packet_core::DecodeError;
use nix::errno::Errno;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel rejected a request.
    #[error("cannot {verb} {object}: {}{}", .errno.desc(), .text.as_deref().map(|text| format!(" ({text})")).unwrap_or_default())]
    Kernel {
        /// The operation: `create`, `delete`, `set`, `read` …
        verb: &'static str,
        /// The object of the operation: `link veth12`, `route 10.0.0.0/24` …
        object: String,
        errno: Errno,
        /// The kernel's explanation, if it sent one (`NLMSGERR_ATTR_MSG`, extended ACK), or a hint
        /// at the modules that may be missing.
        text: Option<String>,
    },
    /// An operation on a socket or a file failed.
    #[error("cannot {doing}: {source}")]
    Io {
        /// The operation, worded to follow "cannot".
        doing: String,
        source: io::Error,
    },
    /// The path does not lead to a network namespace: it does not exist, or it is another kind of
    /// file.
    #[error("{} is not a network namespace: {why}", .path.display())]
    NotNetns { path: PathBuf, why: &'static str },
    /// A message from the kernel has an unexpected structure.
    #[error("unexpected reply from the kernel about {about}: {source}")]
    Decode {
        /// The object that the message describes.
        about: &'static str,
        source: DecodeError,
    },
    /// The ruleset has changed since the generation that the transaction requires.
    #[error("another program changed the nftables ruleset at the same time")]
    RulesetChanged,
    /// The objects changed during each attempt to list them (`NLM_F_DUMP_INTR`).
    #[error("cannot list {0}: they changed during each attempt")]
    DumpInterrupted(&'static str),
}

impl Error {
    /// The errno from the kernel's reply or from the failed system call.
    pub fn errno(&self) -> Option<Errno> {
        match self {
            Self::Kernel { errno, .. } => Some(*errno),
            Self::Io { source, .. } => source.raw_os_error().map(Errno::from_raw),
            _ => None,
        }
    }

    /// Whether the object does not exist. The kernel says `ENODEV` for a link, `ESRCH` for a route,
    /// `EADDRNOTAVAIL` for an address, and `ENOENT` for most other objects.
    pub fn is_not_found(&self) -> bool {
        matches!(
            self.errno(),
            Some(Errno::ENODEV | Errno::ENOENT | Errno::ESRCH | Errno::EADDRNOTAVAIL)
        )
    }

    pub fn is_already_exists(&self) -> bool {
        self.errno() == Some(Errno::EEXIST)
    }

    /// Whether another link on the same parent already has the MAC address (drivers/net/macvlan.c,
    /// `macvlan_open`).
    pub fn is_mac_in_use(&self) -> bool {
        self.errno() == Some(Errno::EADDRINUSE)
    }

    pub fn is_unsupported(&self) -> bool {
        matches!(
            self.errno(),
            Some(Errno::EOPNOTSUPP | Errno::EAFNOSUPPORT | Errno::EPROTONOSUPPORT)
        )
    }

    /// Whether IPv6 is disabled in the kernel, or the link's MTU is too small for it.
    pub fn is_ipv6_disabled(&self) -> bool {
        self.errno() == Some(Errno::EAFNOSUPPORT)
    }

    /// Whether the kernel doesn't support this link kind (net/core/rtnetlink.c, `__rtnl_newlink`).
    /// Older kernels send no text with this error. Any other text means that the kind is known and
    /// something else is unsupported.
    pub fn is_unknown_link_kind(&self) -> bool {
        matches!(self, Self::Kernel { errno: Errno::EOPNOTSUPP, text, .. }
            if text.as_deref().is_none_or(|text| text == "Unknown device type"))
    }

    /// Whether the same request may succeed a moment later: objects changed concurrently or are in
    /// use (`EBUSY`), or a kernel buffer was full (`ENOBUFS`).
    pub fn is_busy(&self) -> bool {
        matches!(self, Self::DumpInterrupted(_) | Self::RulesetChanged)
            || matches!(self.errno(), Some(Errno::EBUSY | Errno::ENOBUFS))
    }

    /// Whether the kernel rejected a transaction because another process changed its objects.
    /// Unlike [`Error::is_busy`], this excludes socket errors.
    pub fn is_concurrent_change(&self) -> bool {
        !matches!(self, Self::Io { .. }) && (self.is_busy() || self.is_not_found())
    }

    /// Whether the kernel has processed the request and rejected it, so that a retry won't help.
    pub fn is_refusal(&self) -> bool {
        matches!(self, Self::Kernel { .. }) && !self.is_busy()
    }

    pub fn is_not_netns(&self) -> bool {
        matches!(self, Self::NotNetns { .. })
    }

    /// Wraps a system call's error. `doing` completes the sentence "cannot …".
    pub fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        move |source| Self::Io { doing, source }
    }

    /// Wraps a parse error. `about` names the object that the message describes.
    pub(crate) fn decode(about: &'static str) -> impl FnOnce(DecodeError) -> Self {
        move |source| Self::Decode { about, source }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn socket_error_is_not_a_concurrent_change() {
        let failed = Error::io("send")(Errno::ENOBUFS.into());
        assert!(failed.is_busy() && !failed.is_concurrent_change());
        assert!(Error::RulesetChanged.is_concurrent_change());
    }
}
