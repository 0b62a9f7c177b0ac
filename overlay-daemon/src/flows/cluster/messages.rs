//! The protocol inside TLS: one line of JSON per message.

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use ::flows::{CLOCK_TOLERANCE, Coverage, Filter, Flow, NodeReport, Question, Tenancy};
use jiff::{SignedDuration, Timestamp};
use node_api::Interner;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// A flow contains two pods, and Kubernetes limits an object to 1.5 MiB.
const MAX_LINE: u64 = 4 << 20;

/// The first message, sent by the server.
#[derive(Serialize, Deserialize)]
pub(super) struct Greeting {
    pub time: Timestamp,
}

/// The client's request. Its times use the server's clock.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct PeerRequest {
    pub since: Option<Timestamp>,
    pub until: Option<Timestamp>,
    /// Whether the response should also include the connections that are still open.
    pub open: bool,
    /// With a question, the response is an [`Answer`](::flows::Answer) instead of a report.
    pub question: Option<Question>,
}

impl PeerRequest {
    /// Asks only for the node's pods, by using a period that contains no flows.
    pub fn without_flows() -> Self {
        Self {
            since: Some(Timestamp::MAX),
            ..Self::default()
        }
    }

    /// A request for the filter's period, widened by the clock tolerance. This ensures that we get
    /// both nodes' rows for every connection that the filter may match.
    pub fn around(filter: &Filter) -> Self {
        Self {
            since: filter
                .since
                .map(|time| ::flows::shifted(time, -CLOCK_TOLERANCE)),
            until: filter
                .until
                .map(|time| ::flows::shifted(time, CLOCK_TOLERANCE)),
            open: filter.open,
            question: None,
        }
    }

    /// Converts the request for a clock that is ahead by `offset`.
    pub fn shifted(self, offset: SignedDuration) -> Self {
        Self {
            since: self.since.map(|time| ::flows::shifted(time, offset)),
            until: self.until.map(|time| ::flows::shifted(time, offset)),
            ..self
        }
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum ResponseLine {
    Tenancy(Tenancy),
    Flow(Flow),
    Open(Flow),
    /// The last line, without which the response is incomplete.
    Coverage(Coverage),
}

/// The remaining byte budget, shared by all nodes' responses.
#[derive(Debug)]
pub(super) struct Quota(AtomicUsize);

impl Quota {
    pub fn new(bytes: usize) -> Self {
        Self(AtomicUsize::new(bytes))
    }

    /// Subtracts `bytes`. If fewer are left, fails and leaves the quota unchanged.
    fn take(&self, bytes: usize) -> io::Result<()> {
        match self
            .0
            .try_update(Relaxed, Relaxed, |left| left.checked_sub(bytes))
        {
            Ok(_) => Ok(()),
            Err(_too_few) => Err(ErrorKind::QuotaExceeded.into()),
        }
    }
}

/// The bytes that one response has taken from the quota. Dropping the loan gives them back, so a
/// response that fails or is cancelled costs nothing.
struct Loan<'a> {
    quota: &'a Quota,
    bytes: usize,
}

impl Drop for Loan<'_> {
    fn drop(&mut self) {
        self.quota.0.fetch_add(self.bytes, Relaxed);
    }
}

pub(super) async fn send(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    write_line(stream, message).await?;
    stream.flush().await
}

pub(super) async fn send_report(
    stream: &mut (impl AsyncWrite + Unpin),
    report: NodeReport,
) -> io::Result<()> {
    for tenancy in report.tenancies {
        write_line(stream, &ResponseLine::Tenancy(tenancy)).await?;
    }
    for flow in report.flows {
        write_line(stream, &ResponseLine::Flow(flow)).await?;
    }
    for flow in report.open {
        write_line(stream, &ResponseLine::Open(flow)).await?;
    }
    send(stream, &ResponseLine::Coverage(report.coverage)).await
}

async fn write_line(
    stream: &mut (impl AsyncWrite + Unpin),
    message: &impl Serialize,
) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    stream.write_all(&line).await
}

pub(super) async fn receive<T: DeserializeOwned>(
    stream: &mut (impl AsyncBufRead + Unpin),
) -> io::Result<T> {
    decode(&read_line(stream).await?)
}

/// Reads a report up to its final coverage line. A complete report is charged to `quota`.
pub(super) async fn receive_report(
    stream: &mut (impl AsyncBufRead + Unpin),
    quota: &Quota,
) -> io::Result<NodeReport> {
    let mut flows = Vec::new();
    let mut open = Vec::new();
    let mut tenancies = Vec::new();
    // Every line repeats its pods, so intern them.
    let mut pods = Interner::default();
    let mut shared = |mut flow: Flow| {
        for pod in flow.client.pod.iter_mut().chain(&mut flow.server.pod) {
            pods.share(pod);
        }
        flow
    };
    let mut loan = Loan { quota, bytes: 0 };
    loop {
        let line = read_line(stream).await?;
        quota.take(line.len())?;
        loan.bytes += line.len();
        match decode(&line)? {
            ResponseLine::Tenancy(tenancy) => tenancies.push(tenancy),
            ResponseLine::Flow(flow) => flows.push(shared(flow)),
            ResponseLine::Open(flow) => open.push(shared(flow)),
            ResponseLine::Coverage(coverage) => {
                // The report stays in memory, so its bytes are not given back.
                loan.bytes = 0;
                return Ok(NodeReport {
                    coverage,
                    flows,
                    open,
                    tenancies,
                });
            }
        }
    }
}

async fn read_line(stream: &mut (impl AsyncBufRead + Unpin)) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    stream.take(MAX_LINE).read_until(b'\n', &mut line).await?;
    if line.ends_with(b"\n") {
        Ok(line)
    } else {
        Err(io::Error::new(
            ErrorKind::InvalidData,
            "a message is incomplete or too long",
        ))
    }
}

fn decode<T: DeserializeOwned>(line: &[u8]) -> io::Result<T> {
    // Discard the parser's message, which would quote text from the other node.
    serde_json::from_slice(line)
        .map_err(|_| io::Error::new(ErrorKind::InvalidData, "a message is malformed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESPONSE: &[u8] = include_bytes!("../../../../fuzz/corpus/flow_report/response");

    #[tokio::test]
    async fn only_a_complete_response_uses_up_the_quota() {
        let quota = Quota::new(2 * RESPONSE.len() - 1);
        let receive = async |mut bytes: &[u8]| {
            let report = receive_report(&mut bytes, &quota).await;
            report
                .map(|report| report.flows.len())
                .map_err(|error| error.kind())
        };
        assert_eq!(
            receive(&RESPONSE[..RESPONSE.len() - 1]).await,
            Err(ErrorKind::InvalidData)
        );
        assert_eq!(receive(RESPONSE).await, Ok(1));
        assert_eq!(receive(RESPONSE).await, Err(ErrorKind::QuotaExceeded));
        assert_eq!(quota.0.into_inner(), RESPONSE.len() - 1);
    }
}
