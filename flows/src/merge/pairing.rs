//! Finds the departures and arrivals that stand for the same connections.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use jiff::SignedDuration;

use crate::end::End;
use crate::flow::{Flow, Reason, Verdict};
use crate::listing::Coverage;
use crate::node_report::CLOCK_TOLERANCE;

/// How long Linux retransmits a SYN. Each one counts as a refused arrival, but only the first as a departure.
const RETRANSMISSIONS: SignedDuration = SignedDuration::from_secs(130);

struct Row<'a> {
    flow: Flow,
    reporter: &'a Coverage,
    /// The part of the count that is in no pair.
    left: u64,
    /// The indexes of the rows with which it may have connections in common.
    partners: Vec<usize>,
}

/// The source of a connection as the server's node sees it.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Source {
    Address(IpAddr),
    Node(Arc<str>),
}

/// Passes flows to `emit` whose counts contain each connection once. Several can have the same ends.
pub(super) fn pair<'a>(
    reports: impl Iterator<Item = (&'a Coverage, Vec<Flow>)>,
    mut emit: impl FnMut(Flow),
) {
    let rows = reports.flat_map(|(reporter, flows)| {
        flows.into_iter().map(move |flow| Row {
            left: flow.count,
            flow,
            reporter,
            partners: Vec::new(),
        })
    });
    let mut rows: Vec<Row<'_>> = rows.collect();
    // Masquerading is assumed only for the departures that have not arrived with their own address.
    for source in [Row::own_source, Row::masqueraded_source] {
        for (departure, arrival) in candidates(&rows, source) {
            let count = rows[departure].left.min(rows[arrival].left);
            for (index, partner) in [(departure, arrival), (arrival, departure)] {
                rows[index].left -= count;
                rows[index].partners.push(partner);
            }
            if count > 0 {
                let (departure, arrival) = (&rows[departure].flow, &rows[arrival].flow);
                let last = departure.last.min(arrival.last);
                let first = departure.first.max(arrival.first).min(last);
                emit(Flow {
                    count,
                    first,
                    last,
                    ..combine(departure, arrival)
                });
            }
        }
    }
    for row in rows.iter().filter(|row| row.left > 0) {
        let combined = if row.is_departure() {
            row.arrival_of_rest(&rows)
                .map(|arrival| combine(&row.flow, arrival))
        } else {
            row.departure_of_rest(&rows)
                .map(|departure| combine(departure, &row.flow))
        };
        emit(Flow {
            count: row.left,
            first: row.flow.first,
            last: row.flow.last,
            ..combined.unwrap_or_else(|| row.flow.clone())
        });
    }
}

/// The possible pairs of a departure and an arrival. Allowed arrivals come first, because their counts are exact, and then the nearest.
fn candidates<'a>(rows: &[Row<'a>], source: fn(&Row<'a>) -> Option<Source>) -> Vec<(usize, usize)> {
    let mut groups: BTreeMap<_, [Vec<usize>; 2]> = BTreeMap::new();
    for (index, row) in rows.iter().enumerate() {
        let is_relevant = row.left > 0 && (row.is_departure() || row.is_arrival());
        if let Some(source) = source(row).filter(|_| is_relevant) {
            let key = (
                source,
                row.flow.server.address,
                row.flow.protocol,
                row.flow.port,
            );
            groups.entry(key).or_default()[usize::from(row.is_arrival())].push(index);
        }
    }
    let mut pairs = Vec::new();
    for [departures, arrivals] in groups.values() {
        for &departure in departures {
            let possible = arrivals
                .iter()
                .filter(|arrival| may_correspond(&rows[departure].flow, &rows[**arrival].flow));
            pairs.extend(possible.map(|arrival| (departure, *arrival)));
        }
    }
    pairs.sort_by_cached_key(|(departure, arrival)| {
        let (departure, arrival) = (&rows[*departure].flow, &rows[*arrival].flow);
        (arrival.verdict, distance(departure, arrival))
    });
    pairs
}

fn may_correspond(departure: &Flow, arrival: &Flow) -> bool {
    let is_same_pod = |a: &End, b: &End| Some(a.pod.as_ref()?.uid == b.pod.as_ref()?.uid);
    match [
        is_same_pod(&departure.client, &arrival.client),
        is_same_pod(&departure.server, &arrival.server),
    ] {
        [Some(true), Some(true)] => true,
        [Some(false), _] | [_, Some(false)] => false,
        _ => distance(departure, arrival) <= CLOCK_TOLERANCE,
    }
}

/// The time between the periods of two flows; negative if they overlap.
fn distance(a: &Flow, b: &Flow) -> SignedDuration {
    a.first.max(b.first).duration_since(a.last.min(b.last))
}

/// Whether `inner` neither begins earlier than `outer`, nor ends more than `delay` later.
fn is_within(inner: &Flow, outer: &Flow, delay: SignedDuration) -> bool {
    outer.first.duration_since(inner.first) <= CLOCK_TOLERANCE
        && inner.last.duration_since(outer.last) <= delay
}

fn combine(departure: &Flow, arrival: &Flow) -> Flow {
    let is_masqueraded = departure.client.address != arrival.client.address;
    // An end's own node knows it best.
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
        reason: Reason {
            egress: departure.reason.egress.clone(),
            ..arrival.reason.clone()
        },
        ..arrival.clone()
    }
}

impl Row<'_> {
    /// What this node has refused has not departed.
    fn is_departure(&self) -> bool {
        self.flow.verdict == Verdict::Allowed && self.is_elsewhere(&self.flow.server)
    }

    fn is_arrival(&self) -> bool {
        let Flow {
            client,
            server,
            service,
            ..
        } = &self.flow;
        // Another node can forward a connection from outside of the cluster without masquerading.
        let is_forwarded = client.node.is_none() && service.is_none();
        server.node.as_ref() == Some(&self.reporter.node)
            && (self.is_elsewhere(client) || is_forwarded)
    }

    fn is_elsewhere(&self, end: &End) -> bool {
        end.node
            .as_ref()
            .is_some_and(|node| *node != self.reporter.node)
    }

    fn own_source(&self) -> Option<Source> {
        Some(Source::Address(self.flow.client.address))
    }

    /// Connections to Services and to nodes can be masqueraded.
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

    /// The arrival for the connections of this departure that the server's node has not counted.
    fn arrival_of_rest<'a>(&self, rows: &'a [Row<'_>]) -> Option<&'a Flow> {
        let partners = || self.partners.iter().map(|index| &rows[*index]);
        let lasts =
            |row: &&Row<'_>| self.flow.last.duration_since(row.flow.last) <= CLOCK_TOLERANCE;
        // Refusals above the rate limit are not recorded.
        let is_limited = |row: &&Row<'_>| {
            row.flow.verdict == Verdict::Refused
                && (row.reporter.suppressed > 0 || row.reporter.lost > 0)
        };
        let is_complete =
            partners().any(|row| is_within(&self.flow, &row.flow, SignedDuration::MAX));
        let refused = partners().filter(is_limited).find(lasts);
        let allowed = partners().filter(|row| row.flow.verdict == Verdict::Allowed);
        let arrival = refused.or_else(|| only(allowed).filter(lasts))?;
        is_complete.then_some(&arrival.flow)
    }

    /// The departure for the rest of this arrival, such as retransmissions.
    fn departure_of_rest<'a>(&self, rows: &'a [Row<'_>]) -> Option<&'a Flow> {
        let departure = &rows[*only(self.partners.iter())?].flow;
        let delay = match self.flow.verdict {
            Verdict::Refused => RETRANSMISSIONS,
            // These are connections of the node itself.
            Verdict::Allowed if departure.client.address != self.flow.client.address => {
                return None;
            }
            Verdict::Allowed => CLOCK_TOLERANCE,
        };
        is_within(&self.flow, departure, delay).then_some(departure)
    }
}

fn only<T>(mut items: impl Iterator<Item = T>) -> Option<T> {
    items.next().filter(|_| items.next().is_none())
}
