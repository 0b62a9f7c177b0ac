//! Redirects the DNS queries that Docker's resolver forwards for a container to the daemon.
//!
//! A driver can't set a container's name servers. Docker's resolver answers the names it knows and
//! forwards the rest, either from the container's namespace or from the host's, where nothing
//! identifies the container. Which one it uses depends on Docker's version, the host's resolver and
//! `--dns` (`TransformForIntNS`, moby's libnetwork/internal/resolvconf). Either way it preserves
//! the query's flags, so a table in the container's namespace marks queries by setting a reserved
//! flag:
//!
//! ```text
//!  program ── mark ──► 127.0.0.11 ─┬─ from the container ── this table ────┬─► daemon
//!                                  └─ from the host ─────── the daemon's ──┘     │
//!                                      the host's servers, or those of `--dns` ◄─┘
//! ```
//!
//! In networks other than `heddle`, the answer depends on who is asking, and for internal networks
//! Docker forwards nothing. In these networks, a second mark makes the daemon fail the forwarded
//! query. The table then turns Docker's SERVFAIL into a new query from the container's own address,
//! and rewrites the daemon's answer to come from Docker's resolver.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4};

use netlink::features::has_conntrack_zones;
use netlink::nft::{DNS_MARK, DNS_REPEAT_MARK, Expr, Family, Handle, Hook, Op, Table, Transaction};
use node_host::resolver_files::DNS_PORT;

use super::container::Container;
use super::endpoint::Endpoint;
use super::error::Error;

/// The address of Docker's resolver in each container.
pub const RESOLVER: IpAddr = IpAddr::V4(RESOLVER_V4);
const RESOLVER_V4: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
const TABLE: Table = Table::new(Family::Inet, "heddle_docker");
const MARK: &str = "mark";
const REDIRECT: &str = "redirect";
const SOURCE: &str = "source";
const REPEAT: &str = "repeat";
const RESPOND: &str = "respond";

/// What to do if the container already has the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Existing {
    Keep,
    Replace,
}

/// Writes the table. `port` is the daemon's DNS port. Returns false if the container's namespace
/// doesn't exist.
pub fn redirect(container: &Container, port: u16, existing: Existing) -> Result<bool, Error> {
    let endpoint = container.first();
    let Some(netns) = endpoint.sandbox()? else {
        return Ok(false);
    };
    let mut nft = Handle::in_netns(&netns)?;
    // There are no servers if names are off, or if the container runs its own name server.
    let servers = endpoint.name_servers();
    nft.commit_with_retry(TABLE, |nft, transaction| {
        // Read the generation first, so that a change after `has_table` fails the commit and
        // triggers a retry.
        let generation = nft.generation()?;
        let exists = nft.has_table(TABLE)?;
        if servers.is_empty() || (exists && existing == Existing::Keep) {
            return Ok(());
        }
        transaction.require_generation(generation);
        if exists {
            transaction.delete_table();
        }
        fill(transaction, container, &servers, port);
        Ok(())
    })?;
    Ok(true)
}

/// Creates the table. `servers` pairs each container address with the daemon's DNS server for it.
fn fill(
    transaction: &mut Transaction,
    container: &Container,
    servers: &[(IpAddr, IpAddr)],
    port: u16,
) {
    transaction.add_table();
    let mut marks = DNS_MARK;
    let ipv4 = servers.iter().find(|(own, _)| own.is_ipv4());
    if !container.is_only_in_default_network()
        && let Some(&(IpAddr::V4(own), IpAddr::V4(server))) = ipv4
    {
        marks |= DNS_REPEAT_MARK;
        repeat_failures(transaction, own, SocketAddrV4::new(server, port));
    }
    transaction.add_base_chain(MARK, Hook::RAW_OUTPUT);
    transaction.add_base_chain(REDIRECT, Hook::DNAT_OUTPUT.shifted(10));
    transaction.add_base_chain(SOURCE, Hook::SNAT_POSTROUTING);
    let to_resolver = || Expr::destination(RESOLVER.into(), Op::Equal);
    let marked = || Expr::marked_dns_query(DNS_PORT);
    let mark = to_resolver().then(Expr::mark_dns_query(marks));
    transaction.add_rule(MARK, mark.then(Expr::accept()), None);
    if has_conntrack_zones() {
        let forwarded = marked().then(Expr::track_dns_query_separately());
        transaction.add_rule(MARK, forwarded, None);
    }
    // A program's query has the mark too, but must reach Docker's resolver. Only forwarded queries
    // are redirected.
    transaction.add_rule(REDIRECT, to_resolver().then(Expr::accept()), None);
    for (_, server) in servers {
        let redirection = marked().then(Expr::dnat_to(SocketAddr::new(*server, DNS_PORT)));
        transaction.add_rule(REDIRECT, redirection, None);
        // The source may be the address of another interface.
        let to_server = Expr::destination((*server).into(), Op::Equal);
        let masquerade = to_server.then(marked()).then(Expr::masquerade());
        transaction.add_rule(SOURCE, masquerade, None);
    }
}

/// Adds the chains that turn a SERVFAIL from Docker's resolver into a query from `own` to `server`,
/// and make the response appear to come from the resolver. No other queries go directly to the
/// server's port, so the port identifies their responses.
fn repeat_failures(transaction: &mut Transaction, own: Ipv4Addr, server: SocketAddrV4) {
    let from = |address: Ipv4Addr| Expr::source(IpAddr::V4(address).into(), Op::Equal);
    let repeat = from(RESOLVER_V4).then(Expr::repeat_failed_dns_query(own, server));
    let respond = from(*server.ip())
        .then(Expr::udp_source_port(server.port()))
        .then(Expr::respond_as_dns_resolver(RESOLVER_V4));
    for (name, hook, rule) in [
        (REPEAT, Hook::RAW_REROUTE, repeat),
        (RESPOND, Hook::LATE_INPUT, respond),
    ] {
        transaction.add_base_chain(name, hook);
        transaction.add_rule(name, rule, None);
    }
}

/// Deletes the table from a container that leaves its last network.
pub fn restore(endpoint: &Endpoint) -> Result<(), Error> {
    if let Some(netns) = endpoint.sandbox()? {
        netns.run(|| Handle::new()?.delete_table(TABLE))??;
    }
    Ok(())
}
