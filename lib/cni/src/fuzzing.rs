//! Properties that must hold for arbitrary input, for the tests of this crate and for `fuzz/`: each
//! call prints exactly one document, and nothing panics.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

use serde_json::{Deserializer, Value};

use crate::netavark::{Request, create};
use crate::runtime::{Conflist, cache};
use crate::{AddResult, Call, Env, Plugin, Reply, Result, Version, serve};

/// Returns `prevResult` and succeeds.
struct Noop;

impl Plugin for Noop {
    fn about(&self) -> &'static str {
        "noop"
    }
    fn add(&self, call: &Call) -> Result<AddResult> {
        Ok(call.conf.prev_result.clone().unwrap_or_default())
    }
    fn del(&self, _: &Call) -> Result<()> {
        Ok(())
    }
    fn check(&self, _: &Call) -> Result<()> {
        Ok(())
    }
    fn gc(&self, _: &Call) -> Result<()> {
        Ok(())
    }
    fn status(&self, _: &Call) -> Result<()> {
        Ok(())
    }
}

/// Fuzzes a plugin call. `bytes` contains the seven variables of [`Env`], each terminated by a zero
/// byte, followed by stdin.
pub fn call(bytes: &[u8]) {
    let mut parts = bytes.splitn(8, |byte| *byte == 0);
    let mut variable = || {
        let value = parts.next().filter(|value| !value.is_empty());
        value.map(|value| OsString::from_vec(value.to_vec()))
    };
    let env = Env {
        command: variable(),
        container_id: variable(),
        netns: variable(),
        ifname: variable(),
        args: variable(),
        path: variable(),
        netns_override: variable(),
    };
    assert_one_document(&serve(&Noop, &env, parts.next().unwrap_or_default()));
}

fn assert_one_document(reply: &Reply) {
    let documents = Deserializer::from_slice(&reply.stdout).into_iter::<Value>();
    let count = documents.filter(|document| document.is_ok()).count();
    let expected = usize::from(!reply.stdout.is_empty());
    assert_eq!(count, expected, "{reply:?}");
    assert!(reply.success || expected == 1, "{reply:?}");
}

/// Fuzzes the conflist parser.
pub fn conflist(bytes: &[u8]) {
    let _ = Conflist::parse(bytes);
}

/// Fuzzes the cache file parser. Any attachment it accepts must map to a path inside the cache.
pub fn cached(bytes: &[u8]) {
    if let Ok(result) = cache::parse_result(bytes) {
        let _ = result.to_json(Version::LATEST);
    }
    if let Some(found) = cache::parse_attachment(bytes, "lab") {
        let file = cache::path(Path::new("/cache"), "lab", &found.attachment);
        assert_eq!(file.parent(), Some(Path::new("/cache/results")), "{file:?}");
    }
}

/// Fuzzes a netavark request, parsed both as a network and as a container. No name may inject a key
/// into `CNI_ARGS` or escape the cache directory.
pub fn netavark(bytes: &[u8]) {
    let Ok(document) = serde_json::from_slice::<Value>(bytes) else {
        return;
    };
    let request = Request::new(&document, "/run/netns/x");
    if let Ok(conf) = request.and_then(|request| request.runtime_conf("lab")) {
        let file = cache::path(Path::new("/cache"), "lab", &conf.attachment);
        assert_eq!(file.parent(), Some(Path::new("/cache/results")), "{file:?}");
        assert!(conf.args.iter().all(|(_, value)| !value.contains(';')));
    }
    if let Ok(network) = create(document) {
        assert_eq!(create(network.clone()).ok(), Some(network));
    }
}

#[cfg(test)]
mod targets;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const LIST: &str = r#"{"cniVersion":"1.0.0","cniVersions":["0.4.0","1.0.0"],"name":"lab","disableGC":true,"plugins":[{"type":"bridge","capabilities":{"ips":true}},{"type":"portmap"}]}"#;

    const CACHED: &str = r#"{"kind":"cniCacheV1","containerId":"c1","config":"e30=","ifName":"eth0","networkName":"lab","netns":"/run/netns/x","cniArgs":[["K8S_POD_NAME","p"]],"capabilityArgs":{"portMappings":[]},"result":{"cniVersion":"1.0.0","interfaces":[{"name":"eth0","sandbox":"/run/netns/x"}],"ips":[{"address":"10.1.0.2/24","gateway":"10.1.0.1","interface":0}],"routes":[{"dst":"0.0.0.0/0"}],"dns":{}}}"#;

    type Change = (prop::sample::Index, u8);

    /// Replaces a few bytes of `text`.
    fn mutate(text: &str, changes: Vec<Change>) -> Vec<u8> {
        let mut bytes = text.as_bytes().to_vec();
        for (at, byte) in changes {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        bytes
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(2000))]

        #[test]
        fn arbitrary_calls_print_one_document(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            call(&bytes);
        }

        #[test]
        fn mutated_lists_do_not_panic(changes in prop::collection::vec(any::<Change>(), 0..4)) {
            conflist(&mutate(LIST, changes));
        }

        #[test]
        fn arbitrary_cached_results_do_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            cached(&bytes);
        }

        #[test]
        fn mutated_cached_results_do_not_panic(changes in prop::collection::vec(any::<Change>(), 0..4)) {
            cached(&mutate(CACHED, changes));
        }
    }

    #[test]
    fn cached_names_cannot_refer_to_other_directories() {
        cached(CACHED.as_bytes());
        assert!(cache::parse_attachment(CACHED.as_bytes(), "lab").is_some());
        for (name, other) in [("\"c1\"", "\"../../c1\""), ("\"eth0\"", "\"/../eth0\"")] {
            let planted = CACHED.replace(name, other);
            assert!(cache::parse_attachment(planted.as_bytes(), "lab").is_none());
        }
    }

    /// Deeply nested, wide, and with many keys.
    #[test]
    fn very_large_configurations_are_processed() {
        let head = b"ADD\0c1\0/run/x\0eth0\0\0/bin\0\0".to_vec();
        let deep = "[".repeat(200_000);
        let wide = format!(
            "{{\"name\":\"lab\",\"x\":[{}0]}}",
            "{\"a\":1},".repeat(100_000)
        );
        let keys: String = (0..100_000).map(|key| format!("\"k{key}\":0,")).collect();
        let keys = format!("{{{keys}\"cniVersion\":\"1.0.0\",\"name\":\"lab\",\"type\":\"x\"}}");
        for stdin in [deep, wide, keys] {
            call(&[&head[..], stdin.as_bytes()].concat());
            conflist(stdin.as_bytes());
        }
    }
}
