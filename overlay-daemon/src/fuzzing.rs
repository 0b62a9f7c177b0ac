//! The bodies of the fuzz targets in `fuzz/`, which this crate's tests also run. They check that
//! untrusted input causes neither a panic nor invalid kernel state. Not part of normal builds.

mod check_plan;
#[cfg(test)]
mod tests;

use std::io::{Read, Write};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::path::Path;

use node_api::channel::path_query::{PathQuery, PathReply};
use node_api::config::Config;
use serde_json::json;

pub use self::check_plan::check_plan;
use self::check_plan::test_config;
use crate::api::http;
use crate::cni::plugin_calls::{CallCounter, CallDurations};
use crate::core::State;
use crate::core::events::Event;
use crate::daemon::FEATURES;
pub use crate::dns::fuzzing::dns;
pub use crate::flows::flow_report;
pub use crate::join::fuzzing::{exchange as join, token};
use crate::membership::{kubernetes, static_file};
pub use crate::multicast::fuzz as groups;
pub use crate::relay::fuzzing::lanes;

/// The secret that appears in the configuration corpus.
const SECRET: &str = "a secret of the lab's, of enough letters";

/// `heddle.toml`: an accepted configuration is usable, and no secret appears in errors or output.
pub fn config(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let config = match Config::parse(&text, Path::new("heddle.toml"), json!({}), Vec::new) {
        Ok(config) => config,
        Err(error) => {
            assert!(!error.to_string().contains(SECRET), "{error}");
            return;
        }
    };
    // If the configuration can't be serialized, it can't leak a secret either.
    let shown = toml::to_string(&config).unwrap_or_default();
    assert!(config.keys.is_empty() || !shown.contains(SECRET), "{shown}");
    let slots = config.slots();
    if slots == 0 {
        return;
    }
    for slot in [0, slots / 2, slots - 1] {
        for cidr in config.cidrs_of_slot(slot) {
            let inside = |range: &&ipnetwork::IpNetwork| {
                range.prefix() <= cidr.prefix() && range.contains(cidr.ip())
            };
            assert!(
                config.cluster_cidrs.iter().any(|range| inside(&range)),
                "{cidr}"
            );
        }
    }
}

/// The `nodes_file` of static membership.
pub fn nodes_file(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    // Rejecting the file is a correct result.
    if let Ok(membership) = static_file::parse(&text, Path::new("nodes.toml"), &test_config()) {
        check_plan(membership.nodes);
    }
}

/// A list of Nodes, a watch event, or the cache file.
pub fn node_list(bytes: &[u8]) {
    check_plan(kubernetes::fuzzing::nodes(bytes, &test_config()));
}

/// Treats the input as plugin call reports, which must yield a bounded number of plugin names, and
/// as the events that the CLI reads.
pub fn lines(bytes: &[u8]) {
    let mut counter = CallCounter::new(CallDurations::default());
    let text = String::from_utf8_lossy(bytes);
    text.lines().for_each(|line| counter.count(line));
    assert!(counter.plugins() <= 64);
    if let Ok(events) = serde_json::from_slice::<Vec<Event>>(bytes) {
        // If the serialization fails, so does the assertion.
        let again = serde_json::to_vec(&events).unwrap_or_default();
        assert_eq!(
            serde_json::from_slice::<Vec<Event>>(&again).ok(),
            Some(events)
        );
    }
}

/// Treats the input as a datagram to the probe port: another node's path query, or a reply to one.
pub fn far(bytes: &[u8]) {
    if let Some((id, query)) = PathQuery::decode(bytes) {
        let encoded = query.encode(id);
        assert_eq!(PathQuery::decode(&encoded), Some((id, query)));
        assert_eq!(encoded.len(), bytes.len());
    }
    // Decoding a reply requires the expected id, so take it from right after the magic number.
    let id = bytes
        .get(4..12)
        .and_then(|id| id.try_into().ok())
        .map_or(0, u64::from_be_bytes);
    if let Some(reply) = PathReply::decode(bytes, id) {
        assert_eq!(PathReply::decode(&reply.encode(id), id), Some(reply));
    }
}

/// A connection to the control socket: every response is valid HTTP without an internal error.
pub fn http(bytes: &[u8]) {
    // An error here comes from the harness's own sockets or runtime, not from the server.
    let response = exchange(bytes).unwrap_or_default();
    let text = String::from_utf8_lossy(&response);
    assert!(response.is_empty() || text.starts_with("HTTP/1."), "{text}");
    assert!(!text.starts_with("HTTP/1.1 500"), "{text}");
}

/// Sends the bytes, closes the connection for writing, and returns the response.
fn exchange(bytes: &[u8]) -> std::io::Result<Vec<u8>> {
    let (mut client, server) = UnixStream::pair()?;
    server.set_nonblocking(true)?;
    let mut reader = client.try_clone()?;
    let response = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        // Keep what was received before an error.
        let _ = reader.read_to_end(&mut bytes);
        bytes
    });
    let request = bytes.to_vec();
    let sending = std::thread::spawn(move || {
        // The server may close the connection early.
        let _ = client.write_all(&request);
        let _ = client.shutdown(Shutdown::Write);
    });
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let server = tokio::net::UnixStream::from_std(server)?;
        http::serve_connection(server, State::new(&test_config(), FEATURES)).await;
        Ok::<(), std::io::Error>(())
    })?;
    // Neither thread can panic.
    drop(sending.join());
    Ok(response.join().unwrap_or_default())
}
