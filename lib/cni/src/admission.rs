//! Makes a new attachment wait until the daemon has applied the rules for its networks.
//!
//! ADD sends an [`Admission`] to the daemon's socket and continues once the daemon responds.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::daemon::NoResponse;
use crate::networks::Networks;
use crate::{Code, Error, Result, daemon, files};

/// The daemon's endpoint to which an [`Admission`] is posted.
pub const PATH: &str = "/networks";
/// The file that holds the [`RuledAddresses`], next to the daemon's socket.
pub const FILE: &str = "networks.json";
/// The error message for a node that supports only the default network.
pub const UNAVAILABLE: &str = "other networks than \"heddle\" need \"names = true\" and \"source_check = true\" in the daemon's configuration: set them, and restart the daemon";
/// How long to wait for a daemon that is restarting.
const PATIENCE: Duration = Duration::from_secs(5);

// HTTP status codes that the daemon returns.
const NO_CONTENT: u16 = 204;
const CONFLICT: u16 = 409;
const SERVICE_UNAVAILABLE: u16 = 503;

/// Local addresses that the kernel's rules may place in non-default networks, each with the nodes
/// that have not acknowledged those networks. The next container to get one of these addresses must
/// request admission, so that it doesn't inherit the previous owner's networks.
pub type RuledAddresses = BTreeMap<IpAddr, BTreeSet<String>>;

/// An admission request for an attachment whose networks are stored next to its leases.
#[derive(Debug, Serialize, Deserialize)]
pub struct Admission {
    pub addresses: Vec<IpAddr>,
    /// The attachment's networks. The daemon checks that they match the ones it read from next to
    /// the leases.
    pub networks: Networks,
}

/// Reads [`FILE`] from the directory of the daemon's `socket`. A missing file counts as empty.
///
/// # Errors
/// Code 5 if it exists and cannot be read.
pub fn ruled_addresses(socket: &Path) -> Result<RuledAddresses> {
    let path = socket.with_file_name(FILE);
    let addresses = files::read_json(&path, files::Limit::Large).map_err(|error| {
        let file = path.display();
        Error::new(
            Code::Io,
            format!("cannot read {file}: {error}: restart the heddle daemon"),
        )
    })?;
    Ok(addresses.unwrap_or_default())
}

/// Waits until the daemon's rules reflect the leases. A daemon that has stopped updates its rules when
/// it starts.
pub fn await_rules(socket: &Path) {
    let nothing = Admission {
        addresses: Vec::new(),
        networks: Networks::default(),
    };
    let _ = daemon::post(socket, PATH, &json!(nothing), PATIENCE);
}

impl Admission {
    /// Asks the daemon to admit the attachment, and returns once the rules for its networks are
    /// applied.
    ///
    /// # Errors
    /// Code 7 if the daemon refuses the attachment; code 11 if it is not running or cannot write
    /// the rules.
    pub fn request(&self, socket: &Path) -> Result<()> {
        // For `CONFLICT` and `SERVICE_UNAVAILABLE`, the response body is the daemon's explanation.
        let cause = match daemon::post(socket, PATH, &json!(self), PATIENCE) {
            Ok((NO_CONTENT, _)) => return Ok(()),
            Ok((CONFLICT, refusal)) => return Err(Error::invalid_config(refusal)),
            Ok((SERVICE_UNAVAILABLE, cause)) => cause,
            Ok(_) => "the heddle daemon has another version".to_owned(),
            Err(NoResponse::Absent(error)) => {
                format!("no daemon answers at {}: {error}", socket.display())
            }
            Err(error) => error.to_string(),
        };
        Err(Error::new(
            Code::TryAgainLater,
            format!(
                "the rules for the container's networks are not applied: {cause}: see `heddle status`"
            ),
        ))
    }
}
