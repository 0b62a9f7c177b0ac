//! Bodies of the fuzz targets for tokens and for the exchange.

use std::path::Path;

use futures_util::FutureExt;
use node_api::config::{Config, ConfigText};

use super::messages::{self, CLUSTER_KEYS, JoinAnswer, MAX_ANSWER, MAX_REQUEST, ReceivedRequest};
use super::token::{self, Token};

/// Parses `bytes` as a token's text and as its fields without the checksum. Asserts that any
/// accepted token survives a round trip.
pub fn token(bytes: &[u8]) {
    // Most inputs are not valid tokens, which is fine.
    let parsed = String::from_utf8_lossy(bytes).parse::<Token>().ok();
    for token in parsed.into_iter().chain(token::decode_fields(bytes)) {
        assert_eq!(token.encode().map(|text| text.parse()), Ok(Ok(token)));
    }
}

/// Parses `bytes` as a request and as a reply, with and without the length prefix. Asserts that an
/// accepted reply changes only cluster-wide settings.
pub fn exchange(bytes: &[u8]) {
    let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX);
    for message in [bytes, &[&length.to_be_bytes()[..], bytes].concat()] {
        // For a request, only check that parsing doesn't panic.
        let _ = messages::receive::<ReceivedRequest>(&mut &*message, MAX_REQUEST).now_or_never();
        let answer = messages::receive::<JoinAnswer>(&mut &*message, MAX_ANSWER).now_or_never();
        if let Some(Ok(Ok(admission))) = answer
            && admission.foreign_key().is_none()
            && let Ok(config) = configure(&admission.settings)
        {
            assert_eq!(local_keys(&config), local_keys(&Config::default()));
        }
    }
}

fn configure(settings: &toml::Table) -> Result<Config, node_api::Problem> {
    let mut text = ConfigText::example(Path::new("heddle.toml"))?;
    text.set(settings)?;
    text.parse(Vec::new)
}

/// The keys of a configuration that an issuer must not be able to set.
fn local_keys(config: &Config) -> toml::Table {
    // A configuration can always be serialized.
    let mut keys = toml::Table::try_from(config).unwrap_or_default();
    keys.retain(|key, _| key != "node_name" && !CLUSTER_KEYS.contains(&key));
    keys
}
