//! Why the gate cannot be read or changed.

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Netlink(#[from] netlink::Error),
    #[error("cannot list or change the eBPF programs of a link: {0}")]
    Tcx(#[from] nix::Error),
}
