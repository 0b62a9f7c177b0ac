//! The key pair that this node uses to sign new pods' addresses and to authenticate itself to other
//! nodes. Gossip membership has a separate key pair.

use std::io;

use cni::files::{self, JsonError, Limit};
use gossip::PrivateKey;
use node_api::Problem;
use node_api::config::Config;
use node_host::state_file;
use rand::TryRng;
use rand::rngs::SysRng;

use crate::core::state_files;

/// Reads the key, or creates it at the first start. A damaged file is set aside: peers get the new
/// public key from the membership source.
pub(super) fn load(config: &Config) -> Result<PrivateKey, Problem> {
    let path = node_api::state_files::NODE_KEY.path(&config.state_dir);
    let failed = |error: io::Error| {
        let cause = format!("cannot read or write the key: {error}");
        Problem::new(path.display(), cause)
    };
    match files::read_json(&path, Limit::Default) {
        Ok(Some(key)) => return Ok(key),
        Ok(None) => {}
        // The parser's message could quote the secret.
        Err(JsonError::Damaged(_)) => state_file::set_aside(&path, "it contains no key"),
        Err(JsonError::Unreadable(error)) => return Err(failed(error)),
    }
    let mut random = [0; 32];
    SysRng
        .try_fill_bytes(&mut random)
        .map_err(|error| failed(io::Error::other(error)))?;
    let key = PrivateKey::new(random);
    let bytes = serde_json::to_vec(&key).map_err(|error| failed(error.into()))?;
    state_files::write_blocking(&path, &bytes).map_err(failed)?;
    Ok(key)
}
