//! `heddle rotate-key` and `heddle block-unencrypted`.

use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use hyper::{Method, StatusCode};
use local_node::client;
use node_api::config::{Config, Encryption, MembershipKind};
use overlay_daemon::commands;

pub async fn rotate_key(config: &Config) -> Result {
    let response = client::request_slowly(&config.run_dir, Method::POST, "/rotate-key?wait").await;
    let (status, body) = response.map_err(Failure::unavailable)?;
    let text = String::from_utf8_lossy(&body);
    let cause = match status {
        StatusCode::OK => {
            print(&format!(
                "replaced the WireGuard key; the public key is {text}"
            ))?;
            return Ok(ExitCode::SUCCESS);
        }
        StatusCode::ACCEPTED => {
            print("the key is being replaced: `heddle status` will show the new one")?;
            return Ok(ExitCode::SUCCESS);
        }
        StatusCode::CONFLICT => text.into_owned(),
        StatusCode::NOT_IMPLEMENTED if config.membership == MembershipKind::Static => {
            r#""membership" is "static", so peers cannot learn a new key from this node"#.into()
        }
        StatusCode::NOT_IMPLEMENTED => "this node does not run WireGuard".into(),
        _ => format!("the daemon responded {status}"),
    };
    Err(Failure::new(format!("the key was not replaced: {cause}")))
}

/// `heddle block-unencrypted`. Only the daemon and `heddle cleanup` remove what it sets up.
pub fn block_unencrypted(config: &Config) -> Result {
    commands::block_unencrypted(config).map_err(Failure::unavailable)?;
    print(match config.encryption {
        Encryption::Required => "unencrypted packets of pods are dropped",
        Encryption::Auto => "unencrypted packets to the peers that need encryption are dropped",
    })?;
    Ok(ExitCode::SUCCESS)
}
