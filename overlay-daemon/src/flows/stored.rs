//! Stores the history on disk as gzipped JSON lines. The gzip checksum detects corruption.
//!
//! The first line is the [`Header`]. Each pod has one line, before the flows that refer to it by
//! its position. The file is decoded line by line, so it is never in memory uncompressed.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_util::ticks;
use cni::files::{self, Limit};
use flate2::Compression;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use flows::{Coverage, Filter, Flow, History, Pod};
use node_api::Interner;
use node_api::config::Config;
use node_host::state_file;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;
use tracing::warn;

use super::records::SharedRecords;
use crate::core::state_files;

const VERSION: u32 = 1;
/// A crash loses up to this much of the history.
const WRITE_INTERVAL: Duration = Duration::from_secs(60);
/// Several times the uncompressed size of a full history.
const MAX_TEXT: u64 = 64 << 20;

/// The history file. Writes from different clones are serialised.
#[derive(Clone, Debug)]
pub(super) struct HistoryFile {
    path: PathBuf,
    records: SharedRecords,
    /// Held during a write, so that older content never replaces newer content. The value is `true`
    /// after a failure, so that it is logged only once.
    has_failed: Arc<Mutex<bool>>,
}

#[derive(Serialize, Deserialize)]
struct Header {
    version: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Line {
    Pod(Arc<Pod>),
    /// A flow with its pods removed, and the positions of those pods among the `Pod` lines, client
    /// first.
    Flow(Box<Flow>, [Option<usize>; 2]),
}

impl HistoryFile {
    pub fn new(config: &Config, records: SharedRecords) -> Self {
        Self {
            path: node_api::state_files::FLOWS.path(&config.state_dir),
            records,
            has_failed: Arc::default(),
        }
    }

    /// Loads the previous daemon's records, if they can be read.
    pub fn load(&self) {
        match files::read_up_to(&self.path, Limit::Large).and_then(|bytes| decode(&bytes)) {
            Ok((history, coverage)) => self.records.lock().resume(history, coverage),
            Err(error) if files::is_missing(&error) => {}
            Err(error) => {
                let cause = format!("{error}: the history of flows begins again");
                state_file::set_aside(&self.path, cause);
            }
        }
    }

    /// Removes the file. A failure matters only if the file exists.
    pub fn remove(&self) {
        match files::remove(&self.path) {
            Err(error) if self.path.exists() => {
                warn!("cannot remove {}: {error}", self.path.display());
            }
            _ => {}
        }
    }

    /// Writes the file periodically, if there are new connections or the last write failed.
    pub async fn keep_current(self) -> Infallible {
        let mut interval = ticks::every(WRITE_INTERVAL);
        let mut written = 0;
        loop {
            interval.tick().await;
            let recorded = self.records.lock().revision;
            let has_failed = *self.has_failed.lock().await;
            if recorded != written || has_failed {
                written = recorded;
                self.write().await;
            }
        }
    }

    /// Writes the current history. Only the first of consecutive failures is logged.
    pub async fn write(&self) {
        let mut has_failed = self.has_failed.lock().await;
        let (flows, coverage) = self.records.snapshot(&Filter::default());
        let path = self.path.clone();
        let write = move || state_files::write_blocking(&path, &encode(flows, &coverage)?);
        let result = spawn_blocking(write)
            .await
            .unwrap_or_else(|error| Err(error.into()));
        let had_failed = *has_failed;
        *has_failed = result.is_err();
        if !had_failed && let Err(error) = result {
            let path = self.path.display();
            warn!("cannot write {path}: {error}: a restart loses the history of flows");
        }
    }
}

/// Encodes the file's content: the header, the coverage, and then the flows, each preceded by any
/// pods not yet written. This order is part of the format.
fn encode(flows: Vec<Arc<Flow>>, coverage: &Coverage) -> io::Result<Vec<u8>> {
    let mut text = BufWriter::new(GzEncoder::new(Vec::new(), Compression::fast()));
    write_line(&mut text, &Header { version: VERSION })?;
    write_line(&mut text, coverage)?;
    let mut positions = HashMap::new();
    for flow in flows {
        let mut flow = Box::new(Arc::unwrap_or_clone(flow));
        let pods = [flow.client.pod.take(), flow.server.pod.take()];
        for pod in pods.iter().flatten() {
            if !positions.contains_key(pod) {
                positions.insert(pod.clone(), positions.len());
                write_line(&mut text, &Line::Pod(pod.clone()))?;
            }
        }
        let pods = pods.map(|pod| positions.get(&pod?).copied());
        write_line(&mut text, &Line::Flow(flow, pods))?;
    }
    text.into_inner()?.finish()
}

fn write_line(text: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *text, value)?;
    text.write_all(b"\n")
}

fn decode(bytes: &[u8]) -> io::Result<(History, Coverage)> {
    let mut lines = BufReader::new(GzDecoder::new(bytes).take(MAX_TEXT)).lines();
    let Header { version } = parse(lines.next())?;
    if version != VERSION {
        return Err(io::Error::other(format!(
            "its format is {version}, not {VERSION}"
        )));
    }
    let coverage = parse(lines.next())?;
    let mut history = History::default();
    let mut pods = Vec::new();
    let mut names = Interner::default();
    for line in lines {
        match parse(Some(line))? {
            Line::Pod(pod) => pods.push(pod),
            Line::Flow(mut flow, [client, server]) => {
                flow.client.pod = client.and_then(|position| pods.get(position).cloned());
                flow.server.pod = server.and_then(|position| pods.get(position).cloned());
                share_names(&mut flow, &mut names);
                history.record(*flow);
            }
        }
    }
    Ok((history, coverage))
}

/// Decodes a line that must exist.
fn parse<T: DeserializeOwned>(line: Option<io::Result<String>>) -> io::Result<T> {
    let line = line.ok_or(io::ErrorKind::UnexpectedEof)??;
    Ok(serde_json::from_str(&line)?)
}

/// Interns the flow's node, Service and policy names. The history's memory bound assumes that they
/// are shared.
fn share_names(flow: &mut Flow, names: &mut Interner<str>) {
    let service = flow
        .service
        .as_mut()
        .and_then(|service| service.name.as_mut());
    let nodes = flow.client.node.iter_mut().chain(&mut flow.server.node);
    let reason = &mut flow.reason;
    let policies = reason.egress.iter_mut().chain(&mut reason.ingress);
    for name in nodes
        .chain(service)
        .chain(policies)
        .chain(&mut reason.guard)
    {
        names.share(name);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn failed_write_is_repeated_without_a_new_connection() {
        let directory = tempfile::tempdir().unwrap();
        let config = Config {
            state_dir: directory.path().join("state"),
            ..Config::default()
        };
        // A file in place of the directory stops even root.
        fs::write(&config.state_dir, "").unwrap();
        let file = HistoryFile::new(&config, SharedRecords::default());
        file.records.lock().revision += 1;
        tokio::spawn(file.clone().keep_current());
        while !*file.has_failed.lock().await {
            sleep(WRITE_INTERVAL).await;
        }

        fs::remove_file(&config.state_dir).unwrap();
        sleep(2 * WRITE_INTERVAL).await;
        decode(&fs::read(&file.path).unwrap()).unwrap();
    }
}
