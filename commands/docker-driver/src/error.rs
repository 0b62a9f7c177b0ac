//! The errors of the driver. Docker shows them to its user.

use std::io;
use std::path::PathBuf;

use cni::networks::InvalidNetworks;
use netlink::Mac;

/// Why the driver couldn't start, or a call failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(
        "the driver for Docker is running: stop it first, with `systemctl stop heddle-docker` or in your service manager"
    )]
    Running,
    #[error("cannot {doing}: {source}")]
    Io { doing: String, source: io::Error },
    #[error(transparent)]
    Kernel(#[from] netlink::Error),
    #[error("the network of this node is not ready, because {} does not exist: see `heddle status`", .0.display())]
    NoConflist(PathBuf),
    /// The conflist is invalid, or a plugin has failed.
    #[error(transparent)]
    Cni(#[from] cni::Error),
    #[error("cannot decode a message of Docker: {0}")]
    Decode(#[from] serde_json::Error),
    #[error("Docker: {0}")]
    Docker(String),
    #[error("the driver has not stored the list (`journalctl -u heddle-docker` says why)")]
    UnchangedPorts,
    #[error("Docker has no network \"heddle\" yet: see `journalctl -u heddle-docker`")]
    NoNetwork,
    #[error(
        "Docker's network \"heddle\" has the driver {0:?}: remove it with `docker network rm heddle`"
    )]
    ForeignNetwork(String),
    #[error(
        "the addresses of this network must come from Heddle: add `--ipam-driver heddle`, or in Compose the line `ipam: {{driver: heddle}}` below `driver: heddle`"
    )]
    OtherIpam,
    /// A new network was given this unsupported addressing option.
    #[error(
        "{0} is not possible, because all networks take their addresses from the node's subnet: remove it, or `config` and `options` of `ipam` in Compose"
    )]
    AddressOption(String),
    #[error(
        "a network of Heddle has no option {0:?}: remove it from `--opt`, or from `driver_opts` in Compose"
    )]
    UnknownNetworkOption(String),
    /// An option of the bridge driver has a value with which Heddle would behave differently.
    #[error(
        "a network of Heddle cannot have {key}={value:?}, only {accepted}: remove it from `--opt`, or from `driver_opts` in Compose"
    )]
    NetworkOptionValue {
        /// One of the known options.
        key: String,
        value: String,
        /// The values that make no difference.
        accepted: String,
    },
    /// The option `name` is invalid, or the default network is to be internal.
    #[error(
        "{0}; `--opt name=NAME`, or `driver_opts: {{name: NAME}}` in Compose, sets a network's name in the cluster"
    )]
    NetworkName(#[from] InvalidNetworks),
    #[error(transparent)]
    Ports(#[from] base::InvalidPorts),
    /// An endpoint in a user-defined network has no IPv4 address.
    #[error(
        "with Docker, names in other networks than \"heddle\" need IPv4: remove `--ipv4=false`, or add an IPv4 range to \"cluster_cidrs\""
    )]
    NetworkNeedsIpv4,
    #[error("Docker needs an {0} address, but this node has no such subnet: see \"cluster_cidrs\"")]
    NoFamily(&'static str),
    /// Docker does not support a network without IPv4.
    #[error(
        "this node has only an IPv6 subnet: install Docker 28 or later, or add an IPv4 range to \"cluster_cidrs\""
    )]
    NeedsIpv4,
    #[error(
        "service {service:?} already runs on {node}, and this would start a second copy with an empty volume: remove the container {container} here, and start the other services with `docker compose up --no-deps`; for an intended copy, set another `container_name` on each host"
    )]
    SecondCopy {
        service: String,
        container: String,
        node: String,
    },
    #[error("another container has the MAC address {0}: change `--mac-address`")]
    MacInUse(Mac),
    /// The driver has no state for the endpoint of a call.
    #[error("the interface of this container has been removed: start the container again")]
    UnknownEndpoint,
    #[error(
        "an interface of Heddle has no option {0:?}: remove it from `--driver-opt`, or from `driver_opts` in Compose"
    )]
    UnknownOption(String),
    #[error(
        "Docker cannot name the interface of a network plugin: remove the option \"com.docker.network.endpoint.ifname\", or `interface_name` in Compose"
    )]
    InterfaceName,
    #[error("a container can publish at most {0} ports: reduce the ranges of `-p`")]
    TooManyPorts(usize),
    /// Docker didn't prepare the container's namespace within this many seconds of Join.
    #[error("Docker has not started the container within {0} s")]
    StartTimeout(u64),
}

impl Error {
    pub(super) fn io(doing: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let doing = doing.into();
        |source| Self::Io { doing, source }
    }
}
