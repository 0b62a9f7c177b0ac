//! Finds the departures and arrivals that describe the same connections.
//!
//! A row's *rest* is its unmatched connections. Two nodes' clocks may differ by up to
//! `CLOCK_TOLERANCE`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use jiff::SignedDuration;

use super::matching::{Matching, Pair};
use crate::end::End;
use crate::flow::{Flow, Reason, Verdict};
use crate::listing::Coverage;
use crate::node_report::CLOCK_TOLERANCE;

/// How long Linux retransmits a SYN. Each one counts as a refused arrival, but only the first as a
/// departure.
const RETRANSMISSIONS: SignedDuration = SignedDuration::from_secs(130);

struct Row<'a> {
    flow: Flow,
    reporter: &'a Coverage,
    /// The number of unmatched connections.
    left: u64,
    /// The indexes of the rows that may describe the same connections.
    partners: Vec<usize>,
}

/// The source of a connection as the server's node sees it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Address(IpAddr),
    Node(Arc<str>),
}

/// The indexes of the rows with one source, server, protocol and port.
#[derive(Default)]
struct RowGroup {
    departures: Vec<usize>,
    arrivals: Vec<usize>,
}

/// Calls `emit` with flows that together count each connection exactly once. Several of these flows
/// can have the same ends.
pub(super) fn pair<'a>(
    reports: impl Iterator<Item = (&'a Coverage, Vec<Flow>)>,
    mut emit: impl FnMut(Flow),
) {
    let mut reporters = BTreeMap::new();
    let mut rows = Vec::new();
    for (reporter, flows) in reports {
        reporters.insert(&*reporter.node, reporter);
        rows.extend(flows.into_iter().map(|flow| Row {
            left: flow.count,
            flow,
            reporter,
            partners: Vec::new(),
        }));
    }
    // Match by the client's own address first, and assume masquerading only for the departures that
    // remain.
    for source in [Row::own_source, Row::masqueraded_source] {
        let mut matching = Matching::new(rows.iter().map(|row| row.left).collect());
        let candidates = candidates(&rows, source);
        // Match allowed arrivals first, because their counts are exact.
        let have_same_verdict =
            |a: &Pair, b: &Pair| rows[a.arrival].flow.verdict == rows[b.arrival].flow.verdict;
        for pairs in candidates.chunk_by(have_same_verdict) {
            matching.extend(pairs);
        }
        for (Pair { departure, arrival }, count) in matching.counts() {
            for (index, partner) in [(departure, arrival), (arrival, departure)] {
                rows[index].left -= count;
                rows[index].partners.push(partner);
            }
            if count > 0 {
                emit(common_part(
                    &rows[departure].flow,
                    &rows[arrival].flow,
                    count,
                ));
            }
        }
    }
    let rests = rows.iter().filter(|row| row.left > 0);
    for row in rests.filter(|row| !row.may_be_in_flight(&reporters)) {
        emit(row.rest(&rows));
    }
}

/// The flow of `count` connections that both rows describe.
fn common_part(departure: &Flow, arrival: &Flow, count: u64) -> Flow {
    let last = departure.last.min(arrival.last);
    let first = departure.first.max(arrival.first).min(last);
    Flow {
        count,
        first,
        last,
        ..combine(departure, arrival)
    }
}

/// The possible departure/arrival pairs. Pairs with an allowed arrival come first, and within each
/// verdict the closest in time.
fn candidates<'a>(rows: &[Row<'a>], source: fn(&Row<'a>) -> Option<Source>) -> Vec<Pair> {
    let mut groups: BTreeMap<_, RowGroup> = BTreeMap::new();
    for (index, row) in rows.iter().enumerate() {
        let is_relevant = row.left > 0 && (row.is_departure() || row.is_arrival());
        if let Some(source) = source(row).filter(|_| is_relevant) {
            let key = (
                source,
                row.flow.server.address,
                row.flow.protocol,
                row.flow.port,
            );
            let group = groups.entry(key).or_default();
            if row.is_arrival() {
                group.arrivals.push(index);
            } else {
                group.departures.push(index);
            }
        }
    }
    let mut pairs = Vec::new();
    for group in groups.values() {
        for &departure in &group.departures {
            let possible = group
                .arrivals
                .iter()
                .filter(|arrival| may_correspond(&rows[departure].flow, &rows[**arrival].flow));
            pairs.extend(possible.map(|&arrival| Pair { departure, arrival }));
        }
    }
    // `Allowed` is the lesser verdict.
    pairs.sort_by_cached_key(|pair| {
        let departure = &rows[pair.departure].flow;
        let arrival = &rows[pair.arrival].flow;
        (arrival.verdict, distance(departure, arrival))
    });
    pairs
}

/// Whether two rows with the same addresses may describe the same connections. If both nodes know
/// the pods, those are compared. Otherwise the periods must overlap, because addresses are reused.
fn may_correspond(departure: &Flow, arrival: &Flow) -> bool {
    let is_same_pod = |a: &End, b: &End| Some(identity(a)? == identity(b)?);
    match [
        is_same_pod(&departure.client, &arrival.client),
        is_same_pod(&departure.server, &arrival.server),
    ] {
        [Some(true), Some(true)] => true,
        [Some(false), _] | [_, Some(false)] => false,
        _ => distance(departure, arrival) <= CLOCK_TOLERANCE,
    }
}

/// The pod's UID; `None` if the reporting node doesn't know it. For a container on another host,
/// the node knows only a name.
fn identity(end: &End) -> Option<&str> {
    let pod = end.pod.as_ref()?;
    (pod.namespace.is_some() || *pod.uid != *pod.name).then_some(&pod.uid)
}

/// The time between the periods of two flows; negative if they overlap.
fn distance(a: &Flow, b: &Flow) -> SignedDuration {
    a.first.max(b.first).duration_since(a.last.min(b.last))
}

/// Combines both rows into one flow. The client, Service and egress policy come from the departure;
/// everything else, including count and times, comes from the arrival.
fn combine(departure: &Flow, arrival: &Flow) -> Flow {
    let is_masqueraded = departure.client.address != arrival.client.address;
    // Prefer the pod as reported by its own node.
    let named = |own: &End, other: &End| End {
        pod: own.pod.clone().or_else(|| other.pod.clone()),
        ..own.clone()
    };
    Flow {
        client: named(&departure.client, &arrival.client),
        server: named(&arrival.server, &departure.server),
        masqueraded_by: is_masqueraded.then(|| Arc::new(arrival.client.clone())),
        service: departure
            .service
            .clone()
            .or_else(|| arrival.service.clone()),
        unanswered: departure.unanswered && arrival.unanswered,
        reason: Reason {
            egress: departure.reason.egress.clone(),
            ..arrival.reason.clone()
        },
        ..arrival.clone()
    }
}

impl Row<'_> {
    /// Whether the connections left the reporting node for another node. Refused connections never
    /// left.
    fn is_departure(&self) -> bool {
        self.flow.verdict == Verdict::Allowed && self.is_elsewhere(&self.flow.server)
    }

    /// Whether the server is on the reporting node, and another node may have recorded the
    /// connections as a departure.
    fn is_arrival(&self) -> bool {
        let Flow {
            client,
            server,
            service,
            ..
        } = &self.flow;
        // Another node can forward a connection from outside of the cluster without masquerading.
        // That node has then translated the Service, so this row has none.
        let is_forwarded = client.node.is_none() && service.is_none();
        server.node.as_ref() == Some(&self.reporter.node)
            && (self.is_elsewhere(client) || is_forwarded)
    }

    /// Whether an end belongs to a node other than the reporter. False for hosts outside the
    /// cluster.
    fn is_elsewhere(&self, end: &End) -> bool {
        end.node
            .as_ref()
            .is_some_and(|node| *node != self.reporter.node)
    }

    /// The source, assuming the connections were not masqueraded. Returns an `Option` to match the
    /// signature of `masqueraded_source`.
    fn own_source(&self) -> Option<Source> {
        Some(Source::Address(self.flow.client.address))
    }

    /// The source node, assuming the connections were masqueraded; `None` if they cannot have been.
    /// A departure may have been masqueraded if it went to a Service or a node; an arrival, if its
    /// client is a node.
    fn masqueraded_source(&self) -> Option<Source> {
        let Flow {
            client,
            server,
            service,
            ..
        } = &self.flow;
        let node = if self.is_departure() {
            (service.is_some() || server.is_node).then(|| self.reporter.node.clone())
        } else {
            client.node.clone().filter(|_| client.is_node)
        };
        node.map(Source::Node)
    }

    /// Whether this departure is so recent that its verdict will only appear in the next report
    /// from the server's node. We can count on such an arrival only if that node has `history` and
    /// the server is a pod.
    fn may_be_in_flight(&self, reporters: &BTreeMap<&str, &Coverage>) -> bool {
        let Flow { server, first, .. } = &self.flow;
        let reporter = server.node.as_deref().and_then(|node| reporters.get(node));
        self.is_departure()
            && self.partners.is_empty()
            && !server.is_node
            && reporter.is_some_and(|server| {
                server.history && server.until.duration_since(*first) <= CLOCK_TOLERANCE
            })
    }

    /// The flow for this row's unmatched connections. It is combined with a partner that most
    /// likely describes them too, or else left as this node reported it.
    fn rest(&self, rows: &[Row<'_>]) -> Flow {
        let Flow { first, last, .. } = self.flow;
        let combined = if self.is_departure() {
            self.arrival_of_rest(rows)
                .map(|arrival| combine(&self.flow, arrival))
        } else {
            self.departure_of_rest(rows)
                .map(|departure| combine(departure, &self.flow))
        };
        let mut rest = Flow {
            count: self.left,
            first,
            last,
            ..combined.unwrap_or_else(|| self.flow.clone())
        };
        // Don't attribute a refused connection's time to an allowed flow. If a refusal may account
        // for one end of the departure's period, only the other end is known to be the time of an
        // allowed connection.
        if self.is_departure() && rest.verdict == Verdict::Allowed {
            let refused = || self.partners(rows, Verdict::Refused);
            if refused().any(|row| self.ends_no_later_than(row)) {
                rest.last = first;
            } else if refused().any(|row| self.begins_no_earlier_than(row)) {
                rest.first = last;
            }
        }
        rest
    }

    /// The arrival whose verdict applies to this departure's unmatched connections: a refused
    /// arrival that may be incomplete, or else the only allowed one. `None` unless the partners
    /// cover both the start and the end of the departure.
    fn arrival_of_rest<'a>(&self, rows: &'a [Row<'a>]) -> Option<&'a Flow> {
        let allowed = || self.partners(rows, Verdict::Allowed);
        let refused = || self.partners(rows, Verdict::Refused);
        // A refused arrival is incomplete if its node suppressed or lost records, or if that node
        // records allowed connections (`history`) but has none for this departure.
        let is_incomplete = |row: &&Row<'_>| {
            let Coverage {
                suppressed,
                lost,
                history,
                ..
            } = *row.reporter;
            suppressed > 0 || lost > 0 || history && allowed().next().is_none()
        };
        let latest = refused()
            .filter(is_incomplete)
            .find(|row| self.ends_no_later_than(row));
        let arrival =
            latest.or_else(|| only(allowed()).filter(|row| self.ends_no_later_than(row)))?;
        let is_covered = allowed()
            .chain(refused())
            .any(|row| self.begins_no_earlier_than(row));
        is_covered.then_some(&arrival.flow)
    }

    /// The rows with this verdict that may describe the same connections.
    fn partners<'a>(
        &self,
        rows: &'a [Row<'a>],
        verdict: Verdict,
    ) -> impl Iterator<Item = &'a Row<'a>> {
        let partners = self.partners.iter().map(|index| &rows[*index]);
        partners.filter(move |row| row.flow.verdict == verdict)
    }

    /// Whether this row begins no earlier than `other`, allowing for clock skew.
    fn begins_no_earlier_than(&self, other: &Row<'_>) -> bool {
        other.flow.first.duration_since(self.flow.first) <= CLOCK_TOLERANCE
    }

    /// Whether this row ends no later than `other`, allowing for clock skew.
    fn ends_no_later_than(&self, other: &Row<'_>) -> bool {
        self.flow.last.duration_since(other.flow.last) <= CLOCK_TOLERANCE
    }

    /// The departure behind this arrival's unmatched connections, such as retransmissions. This is
    /// the arrival's only partner, provided that the arrival falls within the partner's period plus
    /// the retransmission delay.
    fn departure_of_rest<'a>(&self, rows: &'a [Row<'_>]) -> Option<&'a Flow> {
        let row = &rows[*only(self.partners.iter())?];
        let departure = &row.flow;
        let delay = match self.flow.verdict {
            Verdict::Refused => RETRANSMISSIONS,
            // The departure was masqueraded, so the rest may be its node's own connections.
            Verdict::Allowed if departure.client.address != self.flow.client.address => {
                return None;
            }
            Verdict::Allowed => CLOCK_TOLERANCE,
        };
        let is_within = self.begins_no_earlier_than(row)
            && self.flow.last.duration_since(departure.last) <= delay;
        is_within.then_some(departure)
    }
}

/// The only item; `None` if there is none or more than one.
fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
