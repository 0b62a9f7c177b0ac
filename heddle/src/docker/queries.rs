//! Leads the queries that Docker's resolver forwards for a container to the daemon.
//!
//! A driver cannot set the name servers of a container. Docker's resolver answers the names that it knows, and forwards the other
//! queries: from the container's namespace, or from that of the host, where nothing tells which container has asked. That depends on
//! Docker's version, on the host's resolver and on `--dns` (`TransformForIntNS`, moby's libnetwork/internal/resolvconf). In each case
//! it keeps the flags of the query, so a table in the container's namespace sets a reserved one:
//!
//! ```text
//!  program ── mark ──► 127.0.0.11 ─┬─ from the container ── this table ────┬─► daemon ──► the host's servers, or those of `--dns`
//!                                  └─ from the host ─────── the daemon's ──┘
//! ```

use std::fs::{self, File};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::path::Path;
use std::time::{Duration, Instant};

use cni::files::{self, Durability};
use model::host::resolver_files::{ChosenServers, DNS_PORT};
use netlink::nft::{Chain, Expr, Family, Handle, Hook, Op, Table};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use overlay_daemon::nft::delete_table;

use super::endpoint::Endpoint;
use super::error::Error;

/// The address of Docker's resolver in each container.
pub const RESOLVER: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 0, 11));
const TABLE: Table = Table {
    family: Family::Inet,
    name: "heddle_docker",
};
const MARK: &str = "mark";
const REDIRECT: &str = "redirect";
const SOURCE: &str = "source";
const MOUNTS: &str = "/proc/self/mountinfo";
/// For the namespace of a container that has joined the network.
const START_TIMEOUT: Duration = Duration::from_secs(120);

/// Writes the table, unless the container has it. Returns false if its namespace does not exist.
pub fn redirect(endpoint: &Endpoint) -> Result<bool, Error> {
    let Some(mut nft) = open(endpoint)? else {
        return Ok(false);
    };
    let servers = endpoint.name_servers();
    nft.commit_with_retry(TABLE, |nft, transaction| {
        let generation = nft.generation()?;
        if servers.is_empty() || nft.has_table(TABLE)? {
            return Ok(());
        }
        transaction.require_generation(generation);
        transaction.add_table();
        for (name, hook) in [
            (MARK, Hook::RAW_OUTPUT),
            (REDIRECT, Hook::DNAT_OUTPUT.shifted(10)),
            (SOURCE, Hook::SNAT_POSTROUTING),
        ] {
            transaction.add_chain(&Chain {
                name,
                hook: Some(hook),
            });
        }
        let to_resolver = || Expr::destination(RESOLVER.into(), Op::Equal);
        transaction.add_rule(MARK, to_resolver().then(Expr::mark_dns_query()), None);
        transaction.add_rule(REDIRECT, to_resolver().then(Expr::accept()), None);
        for (own, server) in &servers {
            let marked = || Expr::marked_dns_query(DNS_PORT);
            transaction.add_rule(
                REDIRECT,
                marked().then(Expr::dnat_to(SocketAddr::new(*server, DNS_PORT))),
                None,
            );
            // The source may be the address of another network.
            let to_server = Expr::destination((*server).into(), Op::Equal);
            transaction.add_rule(
                SOURCE,
                to_server.then(marked()).then(Expr::snat_to(*own)),
                None,
            );
        }
        Ok(())
    })?;
    Ok(true)
}

/// The same for a namespace that does not exist yet, as at Join before Docker 28. Docker mounts it before it creates the interfaces and
/// the resolver, and before the runtime starts the program.
pub fn redirect_when_mounted(endpoint: &Endpoint) -> Result<(), Error> {
    let mounts = File::open(MOUNTS).map_err(Error::io(format!("open {MOUNTS}")))?;
    let start = Instant::now();
    while !redirect(endpoint)? && endpoint.has_link() && start.elapsed() < START_TIMEOUT {
        // See proc_pid_mounts(5). The only expected error is EINTR.
        let _ = poll(
            &mut [PollFd::new(mounts.as_fd(), PollFlags::POLLPRI)],
            PollTimeout::from(1000_u16),
        );
    }
    Ok(())
}

/// Deletes the table from a container that leaves the network.
pub fn restore(endpoint: &Endpoint) -> Result<(), Error> {
    if let Some(netns) = endpoint.sandbox() {
        netns.run(|| delete_table(TABLE))??;
    }
    Ok(())
}

/// Tells the daemon the servers of `--dns` for these endpoints, which are all of this node.
pub fn publish_servers(run_dir: &Path, endpoints: &[Endpoint]) -> Result<(), Error> {
    // The driver of 8ead46c2 has redirected the queries of its containers in the host's namespace.
    if endpoints
        .iter()
        .all(|endpoint| endpoint.details.id.is_none() || endpoint.details.dns.is_some())
    {
        delete_table(TABLE)?;
    }
    let mut chosen = ChosenServers::default();
    for endpoint in endpoints {
        if let Some(servers) = endpoint
            .details
            .dns
            .as_ref()
            .filter(|servers| !servers.is_empty())
        {
            chosen.0.extend(
                endpoint
                    .name_servers()
                    .into_iter()
                    .map(|(own, _)| (own, servers.clone())),
            );
        }
    }
    let (path, text) = (run_dir.join(ChosenServers::FILE), chosen.to_string());
    let written = if text.is_empty() {
        files::remove(&path)
    } else if fs::read_to_string(&path).is_ok_and(|stored| stored == text) {
        Ok(())
    } else {
        files::replace(&path, text.as_bytes(), 0o644, Durability::None)
    };
    written.map_err(Error::io(format!("write {}", path.display())))
}

fn open(endpoint: &Endpoint) -> netlink::Result<Option<Handle>> {
    endpoint
        .sandbox()
        .as_ref()
        .map(Handle::in_netns)
        .transpose()
}
