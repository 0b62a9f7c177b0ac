//! Traffic control: token buckets, which limit the rate of a link, and redirection of incoming
//! packets to another link. The packet crate does not support token buckets, so the messages are
//! encoded here (include/uapi/linux/{rtnetlink,pkt_sched,pkt_cls}.h).

mod programs;

use std::thread::sleep;
use std::time::Duration;

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE, NlasIterator};
use nix::errno::Errno;
use nix::libc::{
    RTM_DELQDISC, RTM_DELTFILTER, RTM_GETQDISC, RTM_GETTFILTER, RTM_NEWQDISC, RTM_NEWTFILTER,
    TCA_KIND, TCA_OPTIONS,
};

pub use self::programs::ProgramFilter;
use crate::attributes::{
    as_array, encode_attribute, encode_nested, find_attribute, find_nested, skip, text, u32_at,
};
use crate::error::{Error, Result};
use crate::request::{Bytes, Request};
use crate::socket::Socket;

/// `TC_H_ROOT`, `TC_H_INGRESS`.
const ROOT: u32 = u32::MAX;
const INGRESS: u32 = 0xffff_fff1;
/// In a query: any link, or any parent.
const ANY: u32 = 0;
/// `ffff:`, the handle of each ingress queueing discipline.
const INGRESS_HANDLE: u32 = 0xffff_0000;
/// `1:`, the handle of our token buckets.
const BUCKET_HANDLE: u32 = 1 << 16;
/// Length of `struct tcmsg`.
const HEADER_LENGTH: usize = 20;
const ETH_P_ALL: u16 = 3;
const TCA_TBF_PARMS: u16 = 1;
const TCA_TBF_RATE64: u16 = 4;
const TCA_TBF_BURST: u16 = 6;
const TCA_U32_ACT: u16 = 7;
/// The type of an action's attribute is its position in the filter.
const FIRST_ACTION: u16 = 1;
const TCA_ACT_OPTIONS: u16 = 2;
const TCA_MIRRED_PARMS: u16 = 2;
const TBF: &str = "tbf";
const U32: &str = "u32";
const QUEUES: &str = "queueing disciplines";
/// Nanoseconds per tick in `struct tc_tbf_qopt` (`PSCHED_SHIFT`, include/net/pkt_sched.h).
const TICK: u64 = 64;
const NANOSECONDS_PER_SECOND: u64 = 1_000_000_000;

/// A token bucket filter (`tbf`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenBucket {
    /// Rate in bytes per second.
    pub rate: u64,
    /// Burst in bytes.
    pub burst: u32,
    /// Maximum queue length in bytes.
    pub limit: u32,
}

impl TokenBucket {
    /// Makes this bucket the root queueing discipline of a link, like
    /// `tc qdisc replace dev NAME root handle 1: tbf rate R burst B limit L`. A link has only one
    /// root, which a udev rule may have set for all links of the host.
    pub fn request(self, index: u32) -> Request {
        let mut options = encode_attribute(TCA_TBF_PARMS, self.parameters());
        // The rate in the parameters has only 32 bits.
        if self.rate > u64::from(u32::MAX) {
            options.extend(encode_attribute(
                TCA_TBF_RATE64,
                self.rate.to_ne_bytes().to_vec(),
            ));
        }
        options.extend(encode_attribute(
            TCA_TBF_BURST,
            self.burst.to_ne_bytes().to_vec(),
        ));
        let header = TcHeader {
            link: index,
            handle: BUCKET_HANDLE,
            parent: ROOT,
            info: 0,
        };
        let mut message = header.encode();
        message.extend(encode_kind(TBF));
        message.extend(encode_nested(TCA_OPTIONS, options));
        Request::new(
            RTM_NEWQDISC,
            NLM_F_CREATE | NLM_F_REPLACE,
            &Bytes(message),
            "create",
            format!("the token bucket of link {index}"),
        )
    }

    /// Encodes `struct tc_tbf_qopt`. A rate or burst that exceeds its 32 bits is capped: other
    /// attributes have the exact values.
    fn parameters(self) -> Vec<u8> {
        /// `TC_LINKLAYER_ETHERNET`: packet sizes need no correction, so no rate table is required.
        const ETHERNET: u8 = 1;
        const NO_PEAK_RATE: [u8; 12] = [0; 12];
        const NO_PEAK_BURST: [u8; 4] = [0; 4];
        let burst_ticks = u64::from(self.burst) * NANOSECONDS_PER_SECOND / self.rate.max(1) / TICK;
        let burst_ticks = u32::try_from(burst_ticks).unwrap_or(u32::MAX);
        let rate = u32::try_from(self.rate).unwrap_or(u32::MAX);
        // `struct tc_ratespec`: the second byte is the link layer, and the rate is at offset 8.
        let mut bytes = vec![0, ETHERNET, 0, 0, 0, 0, 0, 0];
        bytes.extend(rate.to_ne_bytes());
        bytes.extend(NO_PEAK_RATE);
        bytes.extend(self.limit.to_ne_bytes());
        bytes.extend(burst_ticks.to_ne_bytes());
        bytes.extend(NO_PEAK_BURST);
        bytes
    }

    /// Parses the options of a bucket; `None` if they lack the parameters.
    fn read(options: &[u8]) -> Option<Self> {
        // Offsets in `struct tc_tbf_qopt`.
        const RATE: usize = 8;
        const LIMIT: usize = 24;
        const BURST_TICKS: usize = 28;
        let parameters = find_attribute(options, TCA_TBF_PARMS);
        let rate = match as_array(find_attribute(options, TCA_TBF_RATE64)) {
            Some(rate) => u64::from_ne_bytes(rate),
            None => u64::from(u32_at(parameters, RATE)?),
        };
        // The kernel reports the burst as the time it takes to send at this rate.
        let burst_nanoseconds = u128::from(u32_at(parameters, BURST_TICKS)?) * u128::from(TICK);
        let burst = burst_nanoseconds * u128::from(rate) / u128::from(NANOSECONDS_PER_SECOND);
        Some(Self {
            rate,
            burst: u32::try_from(burst).unwrap_or(u32::MAX),
            limit: u32_at(parameters, LIMIT)?,
        })
    }
}

/// Enables ingress filters on a link. Equivalent to `tc qdisc add dev NAME ingress`.
pub fn add_ingress_qdisc(index: u32) -> Request {
    add_filter_qdisc(index, "ingress")
}

/// Enables filters in both directions on a link. Equivalent to `tc qdisc add dev NAME clsact`.
///
/// If the link is up, the kernel drops its outgoing packets for an RCU grace period (`qdisc_graft`,
/// net/sched/sch_api.c).
pub fn add_clsact_qdisc(index: u32) -> Request {
    add_filter_qdisc(index, "clsact")
}

/// Builds the request that adds an `ingress` or `clsact` queueing discipline. Both occupy the same
/// slot on a link.
fn add_filter_qdisc(index: u32, name: &str) -> Request {
    let header = TcHeader {
        link: index,
        handle: INGRESS_HANDLE,
        parent: INGRESS,
        info: 0,
    };
    let mut message = header.encode();
    message.extend(encode_kind(name));
    Request::new(
        RTM_NEWQDISC,
        NLM_F_CREATE | NLM_F_EXCL,
        &Bytes(message),
        "create",
        format!("the {name} queue of link {index}"),
    )
}

/// Redirects all incoming packets of a link to the egress of another. Equivalent to `tc filter add
/// dev NAME ingress protocol all prio 1 u32 match u32 0 0 action mirred egress redirect dev OTHER`.
pub fn redirect_ingress(index: u32, to: u32) -> Request {
    const TCA_U32_CLASSID: u16 = 1;
    const TCA_U32_SEL: u16 = 5;
    /// `1:1`.
    const CLASS: u32 = BUCKET_HANDLE | 1;
    const PRIORITY: u32 = 1;
    let mut options = encode_attribute(TCA_U32_CLASSID, CLASS.to_ne_bytes().to_vec());
    options.extend(encode_attribute(TCA_U32_SEL, selector_of_all_packets()));
    options.extend(encode_nested(
        TCA_U32_ACT,
        encode_nested(FIRST_ACTION, redirect_action(to)),
    ));
    let header = TcHeader {
        link: index,
        handle: 0,
        parent: INGRESS_HANDLE,
        info: (PRIORITY << 16) | u32::from(ETH_P_ALL.to_be()),
    };
    let mut message = header.encode();
    message.extend(encode_kind(U32));
    message.extend(encode_nested(TCA_OPTIONS, options));
    Request::new(
        RTM_NEWTFILTER,
        NLM_F_CREATE | NLM_F_EXCL,
        &Bytes(message),
        "create",
        format!("the redirection from link {index} to link {to}"),
    )
}

/// `struct tc_u32_sel` with one all-zero `struct tc_u32_key`, which matches all packets.
fn selector_of_all_packets() -> Vec<u8> {
    const LENGTH: usize = 32;
    const FLAGS_OFFSET: usize = 0;
    const KEY_COUNT_OFFSET: usize = 2;
    /// No further selector follows.
    const TC_U32_TERMINAL: u8 = 1;
    let mut selector = vec![0; LENGTH];
    selector[FLAGS_OFFSET] = TC_U32_TERMINAL;
    selector[KEY_COUNT_OFFSET] = 1;
    selector
}

/// The attributes of the action `mirred egress redirect dev TO`.
fn redirect_action(to: u32) -> Vec<u8> {
    const TC_ACT_STOLEN: u32 = 4;
    const TCA_EGRESS_REDIR: u32 = 1;
    // `struct tc_mirred`: index, capabilities, verdict, two reference counts, direction, link.
    let fields = [0, 0, TC_ACT_STOLEN, 0, 0, TCA_EGRESS_REDIR, to];
    let parameters = fields
        .iter()
        .flat_map(|field| field.to_ne_bytes())
        .collect();
    let mut action = encode_kind("mirred");
    action.extend(encode_nested(
        TCA_ACT_OPTIONS,
        encode_attribute(TCA_MIRRED_PARMS, parameters),
    ));
    action
}

pub(crate) fn delete_token_bucket(socket: &mut Socket, index: u32) -> Result<()> {
    let header = TcHeader {
        handle: BUCKET_HANDLE,
        ..TcHeader::selecting(index, ROOT)
    };
    delete_qdisc(socket, &header, TBF)
}

pub(crate) fn delete_ingress_qdisc(socket: &mut Socket, index: u32) -> Result<()> {
    delete_qdisc(socket, &TcHeader::selecting(index, INGRESS), "ingress")
}

pub(crate) fn delete_clsact_qdisc(socket: &mut Socket, index: u32) -> Result<()> {
    delete_qdisc(socket, &TcHeader::selecting(index, INGRESS), "clsact")
}

/// Deletes the selected queueing discipline if it exists and is of this kind.
fn delete_qdisc(socket: &mut Socket, header: &TcHeader, kind: &str) -> Result<()> {
    let mut message = header.encode();
    message.extend(encode_kind(kind));
    let object = format!("the {kind} queue of link {}", header.link);
    let request = Request::new(RTM_DELQDISC, 0, &Bytes(message), "delete", object);
    match delete_when_unused(socket, &[request]) {
        // EINVAL: the queueing discipline has a different kind or handle.
        Err(error) if error.is_not_found() || error.errno() == Some(Errno::EINVAL) => Ok(()),
        outcome => outcome,
    }
}

/// Executes `deletion`, retrying for up to two seconds: the kernel refuses to delete an
/// ingress queue while another program changes its filters (`qdisc_graft`, net/sched/sch_api.c).
fn delete_when_unused(socket: &mut Socket, deletion: &[Request]) -> Result<()> {
    const RETRIES: u32 = 200;
    const PAUSE: Duration = Duration::from_millis(10);
    for _ in 0..RETRIES {
        match socket.execute(deletion) {
            Err(error) if error.errno() == Some(Errno::EBUSY) => sleep(PAUSE),
            outcome => return outcome,
        }
    }
    socket.execute(deletion)
}

pub(crate) fn token_bucket(socket: &mut Socket, index: u32) -> Result<Option<TokenBucket>> {
    let query = TcHeader::selecting(index, ANY).encode();
    let buckets = socket.dump(RTM_GETQDISC, &query, QUEUES, |_, payload| {
        let qdisc = parse(payload)?;
        // The kernel lists the queueing disciplines of all links.
        if qdisc.header.link == index && qdisc.header.parent == ROOT && qdisc.kind == TBF {
            Ok(TokenBucket::read(&qdisc.options))
        } else {
            Ok(None)
        }
    })?;
    Ok(buckets.into_iter().next())
}

pub(crate) fn filter_qdisc(socket: &mut Socket, index: u32) -> Result<Option<FilterQdisc>> {
    Ok(qdiscs(socket)?
        .iter()
        .filter(|qdisc| qdisc.link == index)
        .find_map(|qdisc| qdisc.for_filters))
}

/// A queueing discipline that has filters but no queue. A link can have only one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FilterQdisc {
    /// Runs all of its filters on incoming packets, even those that were added for egress.
    Ingress,
    /// Has separate filters for each direction.
    Clsact,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Qdisc {
    /// The index of its link.
    pub link: u32,
    /// `None` for a real queue.
    pub for_filters: Option<FilterQdisc>,
    /// Whether this is the kernel's default queueing discipline. Only defaults have no handle.
    pub is_default: bool,
}

/// The queueing disciplines of all links, except the `noqueue` placeholder that virtual links start
/// with.
pub(crate) fn qdiscs(socket: &mut Socket) -> Result<Vec<Qdisc>> {
    let query = TcHeader::selecting(ANY, ANY).encode();
    socket.dump(RTM_GETQDISC, &query, QUEUES, |_, payload| {
        let QdiscReply { header, kind, .. } = parse(payload)?;
        let for_filters = match header.parent {
            INGRESS if kind == "clsact" => Some(FilterQdisc::Clsact),
            INGRESS => Some(FilterQdisc::Ingress),
            _ => None,
        };
        Ok((kind != "noqueue").then_some(Qdisc {
            link: header.link,
            for_filters,
            is_default: header.handle == 0,
        }))
    })
}

/// Selects one of the two filter lists of a `clsact` qdisc. The values are `TC_H_MIN_INGRESS` and
/// `TC_H_MIN_EGRESS`.
#[derive(Clone, Copy, Debug)]
pub enum Direction {
    Ingress = 0xfff2,
    Egress = 0xfff3,
}

/// An existing filter.
#[derive(Clone, Copy, Debug)]
pub struct Filter {
    header: TcHeader,
    /// The link to which a `u32` filter redirects packets; 0 if that link has been deleted.
    pub redirect: Option<u32>,
}

impl Filter {
    pub fn handle(&self) -> u32 {
        self.header.handle
    }

    /// Deletes this filter only. Equivalent to
    /// `tc filter delete dev NAME ingress prio P handle H KIND`.
    pub fn delete(&self) -> Request {
        let object = format!("a filter of link {}", self.header.link);
        let message = Bytes(self.header.encode());
        Request::new(RTM_DELTFILTER, 0, &message, "delete", object)
    }

    /// Returns `None` for dump entries that merely group filters: the per-priority entries and
    /// `u32`'s hash tables.
    fn parse(payload: &[u8]) -> Option<Self> {
        /// The bits of a `u32` handle that identify a filter in its hash table (`TC_U32_NODE`).
        const U32_NODE: u32 = 0xfff;
        let header = TcHeader::parse(payload);
        let attributes = skip(payload, HEADER_LENGTH);
        if text(find_attribute(attributes, TCA_KIND)) != U32 {
            let redirect = None;
            return (header.handle != 0).then_some(Self { header, redirect });
        }
        let redirect = redirect_target(attributes);
        (header.handle & U32_NODE != 0).then_some(Self { header, redirect })
    }
}

pub(crate) fn ingress_filters(socket: &mut Socket, index: u32) -> Result<Vec<Filter>> {
    filters(socket, index, INGRESS_HANDLE)
}

pub(crate) fn clsact_filters(
    socket: &mut Socket,
    index: u32,
    direction: Direction,
) -> Result<Vec<Filter>> {
    filters(socket, index, INGRESS_HANDLE | direction as u32)
}

fn filters(socket: &mut Socket, index: u32, parent: u32) -> Result<Vec<Filter>> {
    let query = TcHeader::selecting(index, parent).encode();
    let filters = socket.dump(RTM_GETTFILTER, &query, "filters", |_, payload| {
        Ok(Filter::parse(payload))
    });
    match filters {
        // The link or its ingress queueing discipline does not exist.
        Err(error) if error.is_not_found() || error.errno() == Some(Errno::EINVAL) => {
            Ok(Vec::new())
        }
        filters => filters,
    }
}

/// The link to which the first action of a filter redirects packets; `None` for other actions.
fn redirect_target(filter: &[u8]) -> Option<u32> {
    /// The offset of `ifindex` in `struct tc_mirred`.
    const LINK_OFFSET: usize = 24;
    let action = find_nested(filter, &[TCA_OPTIONS, TCA_U32_ACT, FIRST_ACTION]);
    let mirred = find_nested(action, &[TCA_ACT_OPTIONS, TCA_MIRRED_PARMS]);
    u32_at(mirred, LINK_OFFSET)
}

/// `struct tcmsg`, the header of every queueing discipline or filter message.
#[derive(Clone, Copy, Debug)]
struct TcHeader {
    link: u32,
    handle: u32,
    parent: u32,
    /// For a filter: its priority in the upper half, and its protocol in the lower half.
    info: u32,
}

impl TcHeader {
    /// The header that selects what is attached to `parent` on a link, whatever its handle is.
    fn selecting(link: u32, parent: u32) -> Self {
        Self {
            link,
            handle: 0,
            parent,
            info: 0,
        }
    }

    fn encode(&self) -> Vec<u8> {
        let family_and_padding = 0;
        let words = [
            family_and_padding,
            self.link,
            self.handle,
            self.parent,
            self.info,
        ];
        words.iter().flat_map(|word| word.to_ne_bytes()).collect()
    }

    /// The inverse of [`Self::encode`]. Fields missing from a short message read as 0.
    fn parse(payload: &[u8]) -> Self {
        let word = |position: usize| u32_at(payload, 4 * position).unwrap_or(0);
        Self {
            link: word(1),
            handle: word(2),
            parent: word(3),
            info: word(4),
        }
    }
}

/// The attribute with the name of a queueing discipline, filter or action. `TCA_ACT_KIND` equals
/// `TCA_KIND`.
fn encode_kind(name: &str) -> Vec<u8> {
    let mut bytes = name.as_bytes().to_vec();
    bytes.push(0);
    encode_attribute(TCA_KIND, bytes)
}

/// The kernel's description of a queueing discipline.
pub(crate) struct QdiscReply {
    header: TcHeader,
    /// The name of the kind, such as `tbf`.
    kind: String,
    /// Attributes whose meaning depends on the kind.
    options: Vec<u8>,
}

pub(crate) fn parse(payload: &[u8]) -> Result<QdiscReply> {
    let mut qdisc = QdiscReply {
        header: TcHeader::parse(payload),
        kind: String::new(),
        options: Vec::new(),
    };
    for attribute in NlasIterator::new(skip(payload, HEADER_LENGTH)) {
        let attribute = attribute.map_err(Error::decode("a queueing discipline"))?;
        match attribute.kind() {
            TCA_KIND => qdisc.kind = text(attribute.value()),
            TCA_OPTIONS => qdisc.options = attribute.value().to_vec(),
            _ => {}
        }
    }
    Ok(qdisc)
}
