//! `heddle rotate-key` and `heddle block-unencrypted`.

use std::process::ExitCode;

use cli_common::output::{Failure, Result, print};
use diagnosis::client;
use hyper::{Method, StatusCode};
use node_api::config::{Config, Encryption};
use overlay_daemon::commands;

pub async fn rotate_key(config: &Config) -> Result {
    let response = client::request(&config.run_dir, Method::POST, "/rotate-key").await;
    match response.map_err(Failure::unavailable)? {
        (StatusCode::ACCEPTED, _) => {
            print(
                "the key is being replaced, which takes about half a minute: `heddle status` shows the new one",
            )?;
            Ok(ExitCode::SUCCESS)
        }
        (StatusCode::NOT_IMPLEMENTED, _) => Err(Failure::new(
            "cannot replace the key: \"encryption\" is \"off\", or \"membership\" is \"static\", so that peers cannot learn a new key",
        )),
        (status, _) => Err(Failure::new(format!(
            "cannot replace the key: the daemon responded {status}"
        ))),
    }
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
