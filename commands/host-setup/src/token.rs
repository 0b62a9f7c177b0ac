//! Creates the tokens with which hosts join.

use cli_common::output::Result;
use hyper::Method;
use local_node::api;
use node_api::config::Config;

/// The use count that requests a token with unlimited uses.
const UNLIMITED_USES: u16 = 0;

/// Asks the daemon for a token that is valid for `seconds`, and admits at most `uses` hosts.
pub async fn create(config: &Config, seconds: u32, uses: Option<u16>) -> Result<String> {
    let uses = uses.unwrap_or(UNLIMITED_USES);
    let path = format!("/create-token/{seconds}/{uses}");
    api::call(config, Method::POST, &path).await
}
