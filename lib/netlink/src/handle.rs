//! A route netlink socket in one network namespace, with the queries that it supports.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use base::Mac;
use netlink_packet_route::route::RouteAttribute;

use crate::address::{self, Address, LeasedAddress};
use crate::error::{Error, Result};
use crate::fdb::{self, FdbEntry};
use crate::link::{self, Counters, Link, LinkSettings, MdbEntry, PortVlan};
use crate::neighbour::{self, ManagedNeighbour, Neighbour, Reachability};
use crate::netns::{self, Netns};
use crate::nexthop::{self, Nexthop};
use crate::request::Request;
use crate::route::{self, RejectRoute, ResolvedRoute, Route, RouteFilter};
use crate::rule::{self, SourceRule};
use crate::socket::Socket;
use crate::{multipath, tc, wait};

/// A socket for the network namespace in which it was opened.
#[derive(Debug)]
pub struct Handle(Socket);

impl Handle {
    /// Opens a handle in the network namespace of the calling thread.
    pub fn new() -> Result<Self> {
        Socket::open(netlink_sys::protocols::NETLINK_ROUTE).map(Self)
    }

    /// Opens a handle in another network namespace. The calling thread returns to its own
    /// namespace.
    ///
    /// # Errors
    /// If the namespace cannot be entered.
    pub fn in_netns(netns: &Netns) -> Result<Self> {
        netns.run(Self::new)?
    }

    /// Sends requests, batching many per system call. A batch is not a transaction: the requests
    /// after a failed one still run.
    ///
    /// # Errors
    /// The kernel's error for the first request that failed.
    pub fn execute(&mut self, requests: Vec<Request>) -> Result<()> {
        self.0.execute(&requests)
    }

    /// Like [`Self::execute`], but ignores the errors that `is_harmless` selects. Simply ignoring
    /// the result of `execute` would also hide the errors of all later requests.
    pub fn execute_ignoring(
        &mut self,
        requests: Vec<Request>,
        is_harmless: fn(&Error) -> bool,
    ) -> Result<()> {
        self.0.execute_ignoring(&requests, is_harmless)
    }

    /// The id that links in this namespace use to refer to `netns` ([`Link::peer_netns_id`]);
    /// `None` if no id is assigned. Equivalent to `ip netns list-id`.
    pub fn netns_id(&mut self, netns: &Netns) -> Result<Option<i32>> {
        netns::id(&mut self.0, netns)
    }

    /// The link with this name; `None` if it does not exist. Equivalent to `ip link show NAME`.
    pub fn link(&mut self, name: &str) -> Result<Option<Link>> {
        link::query::get_by_name(&mut self.0, name)
    }

    /// The link with this index; `None` if it does not exist.
    pub fn link_by_index(&mut self, index: u32) -> Result<Option<Link>> {
        link::query::get_by_index(&mut self.0, index)
    }

    /// The other end of a veth pair; `None` if it does not exist. This works across namespaces
    /// with only `CAP_NET_ADMIN`.
    pub fn peer(&mut self, link: &Link) -> Result<Option<Link>> {
        link::query::get_peer(&mut self.0, link)
    }

    /// The link with this alternative name; `None` if it does not exist. Equals
    /// `ip link show ALTNAME`.
    ///
    /// # Errors
    /// The kernel's error. Linux before 5.5 has no alternative names.
    pub fn link_by_alternative_name(&mut self, name: &str) -> Result<Option<Link>> {
        link::query::get_by_alternative_name(&mut self.0, name)
    }

    /// Whether the kernel supports links of this kind. Loads the kernel module, but creates no
    /// link.
    pub fn supports_link_kind(&mut self, kind: &str) -> Result<bool> {
        link::query::supports_kind(&mut self.0, kind)
    }

    /// The settings of a link that plugins change and restore; `None` if the link does not exist.
    pub fn link_settings(&mut self, name: &str) -> Result<Option<LinkSettings>> {
        link::settings::get(&mut self.0, name)
    }

    /// All links. Equivalent to `ip link show`.
    pub fn links(&mut self) -> Result<Vec<Link>> {
        link::query::list(&mut self.0)
    }

    /// The counters of a link; `None` if it does not exist. Equivalent to
    /// `ip -s link show dev NAME`.
    pub fn counters(&mut self, index: u32) -> Result<Option<Counters>> {
        link::counters::get(&mut self.0, index)
    }

    /// The root queueing discipline of a link if it is a token bucket. Equivalent to
    /// `tc qdisc show dev NAME root`.
    pub fn token_bucket(&mut self, index: u32) -> Result<Option<tc::TokenBucket>> {
        tc::token_bucket(&mut self.0, index)
    }

    /// The filters of a link's `ingress` queueing discipline. Equivalent to
    /// `tc filter show dev NAME parent ffff:`.
    pub fn ingress_filters(&mut self, index: u32) -> Result<Vec<tc::Filter>> {
        tc::ingress_filters(&mut self.0, index)
    }

    /// Lists the ingress or egress filters of a link's `clsact` qdisc. Equivalent to
    /// `tc filter show dev NAME ingress` or `egress`.
    pub fn clsact_filters(
        &mut self,
        index: u32,
        direction: tc::Direction,
    ) -> Result<Vec<tc::Filter>> {
        tc::clsact_filters(&mut self.0, index, direction)
    }

    /// A link's `ingress` or `clsact` queueing discipline. Equivalent to
    /// `tc qdisc show dev NAME ingress`.
    pub fn filter_qdisc(&mut self, index: u32) -> Result<Option<tc::FilterQdisc>> {
        tc::filter_qdisc(&mut self.0, index)
    }

    /// The queueing disciplines of all links. Equivalent to `tc qdisc show`, without `noqueue`.
    pub fn qdiscs(&mut self) -> Result<Vec<tc::Qdisc>> {
        tc::qdiscs(&mut self.0)
    }

    /// Deletes a link's `clsact` qdisc with its filters, if it exists. Equivalent to
    /// `tc qdisc delete dev NAME clsact`.
    pub fn delete_clsact_qdisc(&mut self, index: u32) -> Result<()> {
        tc::delete_clsact_qdisc(&mut self.0, index)
    }

    /// Deletes the token bucket added by [`tc::TokenBucket::request`], if it exists. Equivalent to
    /// `tc qdisc delete dev NAME root handle 1: tbf`.
    pub fn delete_token_bucket(&mut self, index: u32) -> Result<()> {
        tc::delete_token_bucket(&mut self.0, index)
    }

    /// Deletes a link's `ingress` queueing discipline with its filters, if it exists. Equivalent to
    /// `tc qdisc delete dev NAME ingress`.
    pub fn delete_ingress_qdisc(&mut self, index: u32) -> Result<()> {
        tc::delete_ingress_qdisc(&mut self.0, index)
    }

    /// The VLANs of a bridge port. Equivalent to `bridge vlan show dev NAME`.
    pub fn port_vlans(&mut self, index: u32) -> Result<Vec<PortVlan>> {
        link::port_vlan::list(&mut self.0, index)
    }

    /// Waits until a bridge port is forwarding. Returns false on timeout.
    pub fn wait_forwarding(&mut self, port: &str, timeout: Duration) -> Result<bool> {
        wait::until_forwarding(&mut self.0, port, timeout)
    }

    /// Waits until a link that was brought up without a carrier can send. The kernel drops its
    /// packets until a worker notices the carrier (`linkwatch_do_dev`, net/core/link_watch.c).
    /// Returns false on timeout. The calling thread must be in the handle's namespace.
    pub fn wait_operational(&mut self, name: &str, timeout: Duration) -> Result<bool> {
        wait::until_operational(&mut self.0, name, timeout)
    }

    /// Waits until the kernel accepts packets to one of a link's IPv6 addresses. The kernel
    /// acknowledges a new address first and adds its local route in the background
    /// (`addrconf_dad_work`, net/ipv6/addrconf.c). Returns false on timeout. The calling thread
    /// must be in the handle's namespace.
    pub fn wait_local_route(
        &mut self,
        index: u32,
        address: Ipv6Addr,
        timeout: Duration,
    ) -> Result<bool> {
        wait::until_local_route(&mut self.0, index, address.into(), timeout)
    }

    /// The addresses of one link, or of all links. Equivalent to `ip address show [dev NAME]`.
    pub fn addresses(&mut self, index: Option<u32>) -> Result<Vec<Address>> {
        address::list(&mut self.0, index)
    }

    /// Makes programs in `netns` try IPv4 before IPv6, by deprecating the IPv6 addresses in `own`,
    /// which are `link`'s addresses. Does nothing if `own` has no IPv4 address. This handle must be
    /// open in `netns`.
    ///
    /// As a side effect, the first call restores the kernel's subnet route if somebody deleted it.
    pub fn prefer_ipv4(&mut self, netns: &Netns, link: &str, own: &[IpAddr]) -> Result<()> {
        address::prefer_ipv4(&mut self.0, netns, link, own)
    }

    /// Sets the IPv6 address in `own` as the preferred source of the link's IPv6 routes. Skips the
    /// default route, link-local routes, and routes that already have a preferred source.
    ///
    /// This is needed because [`Self::prefer_ipv4`] deprecates the address, so the kernel would
    /// otherwise pick any address that is added later, such as a virtual IP.
    pub fn pin_ipv6_source(&mut self, index: u32, own: &[IpAddr]) -> Result<()> {
        let routes = self.routes(RouteFilter::link(index))?;
        self.execute(address::pinned_routes(routes, own))
    }

    /// The expiring addresses, on any link, that `LeasedAddress::replace` added with this `mark` as
    /// their metric.
    pub fn leased_addresses(&mut self, mark: u32) -> Result<Vec<LeasedAddress>> {
        LeasedAddress::list(&mut self.0, mark)
    }

    /// The unicast routes of all tables except `local` that match `filter`. A route with several
    /// equal-cost paths is returned once for each path. Equivalent to `ip route show table all`.
    pub fn routes(&mut self, filter: RouteFilter) -> Result<Vec<Route>> {
        route::read::list(&mut self.0, filter)
    }

    /// The blackhole, unreachable and prohibit routes of all tables. Equivalent to
    /// `ip route show table all type blackhole` and the same for the other types.
    pub fn reject_routes(&mut self) -> Result<Vec<RejectRoute>> {
        route::reject::list(&mut self.0)
    }

    /// The routing policy rules. Equivalent to `ip rule show` and `ip -6 rule show`.
    pub fn rules(&mut self) -> Result<Vec<SourceRule>> {
        rule::list(&mut self.0)
    }

    /// The routing rules that apply to unmarked packets from any source, in evaluation order.
    pub fn destination_rules(&mut self) -> Result<Vec<rule::DestinationRule>> {
        rule::list_by_destination(&mut self.0)
    }

    /// The routing rules that may apply to unmarked packets, except for
    /// [`Self::destination_rules`].
    pub fn selective_rules(&mut self) -> Result<Vec<rule::SelectiveRule>> {
        rule::list_selective(&mut self.0)
    }

    /// The routing rules that apply to marked packets from one interface, in evaluation order.
    pub fn mark_rules(&mut self) -> Result<Vec<rule::MarkRule>> {
        rule::list_by_mark(&mut self.0)
    }

    /// The permanent neighbours of a link. Equivalent to
    /// `ip neighbour show dev NAME nud permanent`.
    pub fn neighbours(&mut self, dev: u32) -> Result<Vec<Neighbour>> {
        neighbour::list(&mut self.0, dev)
    }

    /// The neighbours of a link for which packets are waiting. Equivalent to
    /// `ip neighbour show dev NAME nud incomplete`.
    pub fn unresolved_neighbours(&mut self, dev: u32) -> Result<Vec<IpAddr>> {
        neighbour::dump(&mut self.0, dev, neighbour::unresolved)
    }

    /// Lists the link's managed neighbour entries, which the kernel keeps resolved by itself.
    pub fn managed_neighbours(&mut self, dev: u32) -> Result<Vec<ManagedNeighbour>> {
        neighbour::dump(&mut self.0, dev, ManagedNeighbour::of)
    }

    /// The MAC of a neighbour in any state; `None` if it is unknown. Equivalent to
    /// `ip neighbour get IP dev NAME`.
    ///
    /// # Errors
    /// The kernel's error. Linux before 5.0 cannot query a single neighbour.
    pub fn neighbour_mac(&mut self, dev: u32, ip: IpAddr) -> Result<Option<Mac>> {
        neighbour::mac(&mut self.0, dev, ip)
    }

    /// The state of a neighbour. Equivalent to `ip neighbour get IP dev NAME`.
    ///
    /// # Errors
    /// The kernel's error. Linux before 5.0 cannot query a single neighbour.
    pub fn reachability(&mut self, dev: u32, ip: IpAddr) -> Result<Reachability> {
        Reachability::read(&mut self.0, dev, ip)
    }

    /// The FDB entries of a VXLAN device that have a destination. Equivalent to
    /// `bridge fdb show dev NAME`.
    pub fn fdb(&mut self, dev: u32) -> Result<Vec<FdbEntry>> {
        fdb::list(&mut self.0, dev)
    }

    /// The MDB entries of all bridges and VXLAN devices. Equivalent to `bridge mdb show`.
    pub fn mdb(&mut self) -> Result<Vec<MdbEntry>> {
        link::mdb::list(&mut self.0)
    }

    /// The nexthops that belong to a routing protocol. Equivalent to `ip nexthop show protocol P`.
    pub fn nexthops(&mut self, protocol: u8) -> Result<Vec<Nexthop>> {
        nexthop::list(&mut self.0, protocol)
    }

    /// Whether any table has a multipath route, or any nexthop group exists.
    pub fn has_multipath(&mut self) -> Result<bool> {
        multipath::exists(&mut self.0)
    }

    /// The route that a packet to `destination` would take; `None` if it is unreachable. Equivalent
    /// to `ip route get ADDRESS`.
    pub fn route_to(&mut self, destination: IpAddr) -> Result<Option<ResolvedRoute>> {
        route::read::lookup(&mut self.0, destination, None)
    }

    /// The table entry that a packet from this host's address `source` to `destination` would
    /// match, with the link that it would leave through; `None` if it is unreachable. Equivalent to
    /// `ip route get fibmatch DESTINATION from SOURCE`.
    pub fn route_between(&mut self, source: IpAddr, destination: IpAddr) -> Result<Option<Route>> {
        route::read::matching(&mut self.0, source, destination)
    }

    /// Like [`Self::route_to`], for a packet with this mark.
    pub fn route_for_mark(
        &mut self,
        destination: IpAddr,
        mark: u32,
    ) -> Result<Option<ResolvedRoute>> {
        route::read::lookup(&mut self.0, destination, Some(RouteAttribute::Mark(mark)))
    }
}
