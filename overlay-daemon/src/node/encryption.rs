//! The WireGuard keys of this node: their file, and their replacement without packet loss.
//!
//! ```text
//! both devices have the old key ──command──▶ new key on the second device ──handshakes with all peers──▶ traffic uses the second device
//!              ▲                                                                                                 │ HANDOVER_TIME
//!              └── traffic uses the first device ◀──handshakes with all peers── new key on the first device ◀────┘
//! ```
//!
//! The file contains the keys of both devices, so that a restarted daemon continues. The age of the key can take the place of the command.

use std::convert::Infallible;
use std::fs;
use std::io::{self, ErrorKind};
use std::time::Duration;

use gossip::TunnelKeys;
use netlink::Handle;
use netlink::wireguard::PrivateKey;
use rand::TryRng;
use rand::rngs::SysRng;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use crate::config::{Config, Encryption, FastPath, MembershipKind};
use crate::model::Problem;
use crate::model::tunnel_keys::{decode_key, encode_key};
use crate::reconcile::tunnels::OwnKeys;
use crate::reconcile::{Report, netlink_problem};
use crate::system::files::write_durably;

const FILE: &str = "wireguard.key";
/// Peers that have not completed a handshake within this time are probably down.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time in which all peers learn that they should use the other device.
const HANDOVER_TIME: Duration = Duration::from_secs(10);
/// A peer that has not completed its rotation within this time is probably down.
const PEER_ROTATION_TIMEOUT: Duration = Duration::from_secs(120);
/// The interval at which the age of the key is read. The first check is after [`HANDOVER_TIME`], when the peers are known.
const AGE_CHECK_INTERVAL: Duration = Duration::from_secs(3600);
/// The delay after the file could not be written.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Checks that the kernel supports WireGuard. Without it, `encryption = "preferred"` is changed to `"off"`. Disables the fast path, which
/// does not encrypt.
///
/// # Errors
/// If encryption is required, but not supported.
pub fn check_kernel(config: &mut Config) -> Result<(), Problem> {
    if config.encryption == Encryption::Off {
        return Ok(());
    }
    config.fast_path = FastPath::Off;
    let supported = Handle::new().and_then(|mut handle| handle.supports_link_kind("wireguard"));
    if supported.map_err(|error| netlink_problem(&error))? {
        return Ok(());
    }
    let problem = Problem::new("\"encryption\"", "this kernel has no WireGuard").with_remedy(
        "run `modprobe wireguard`, or use a kernel with CONFIG_WIREGUARD (Linux 5.6 or later)",
    );
    if config.encryption == Encryption::Required {
        return Err(problem);
    }
    warn!("{problem}: packets are not encrypted");
    config.encryption = Encryption::Off;
    Ok(())
}

/// Reads the keys, or creates them at the first start. A damaged file is replaced: peers get the new public key from this node. `None` if
/// encryption is off.
///
/// # Errors
/// If the file cannot be read or written.
pub fn load_keys(config: &Config) -> Result<Option<OwnKeys>, Problem> {
    if config.encryption == Encryption::Off {
        return Ok(None);
    }
    let path = config.state_dir.join(FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData) => {
            return Err(file_problem(config, &error));
        }
        text => text.unwrap_or_default(),
    };
    let lines: Option<Vec<_>> = text.lines().map(decode_key).collect();
    let private = match lines.as_deref() {
        Some([key]) => [*key, *key],
        Some([first, second]) => [*first, *second],
        _ => {
            let key = new_key(config)?;
            [key, key]
        }
    };
    let keys = OwnKeys {
        private: private.map(PrivateKey),
        uses_second: false,
    };
    store(config, &keys)?;
    Ok(Some(keys))
}

/// The age of the key in whole days; `None` if there is none, or if the clock is before its creation.
pub fn key_age_days(config: &Config) -> Option<u64> {
    let file = fs::metadata(config.state_dir.join(FILE)).ok()?;
    Some(file.modified().ok()?.elapsed().ok()?.as_secs() / 86_400)
}

fn new_key(config: &Config) -> Result<[u8; 32], Problem> {
    let mut key = [0; 32];
    let filled = SysRng.try_fill_bytes(&mut key);
    filled.map_err(|error| file_problem(config, &io::Error::other(error)))?;
    Ok(key)
}

/// Writes one line for each device, or one for both.
fn store(config: &Config, keys: &OwnKeys) -> Result<(), Problem> {
    let [first, second] = keys.private.each_ref().map(|key| encode_key(&key.0) + "\n");
    let text = match first == second {
        true => first,
        false => first + &second,
    };
    let path = config.state_dir.join(FILE);
    if fs::read_to_string(&path).is_ok_and(|current| current == text) {
        return Ok(());
    }
    write_durably(&path, text.as_bytes()).map_err(|error| file_problem(config, &error))
}

fn file_problem(config: &Config, error: &io::Error) -> Problem {
    let path = config.state_dir.join(FILE);
    Problem::new(
        path.display(),
        format!("cannot read or write the key: {error}"),
    )
}

/// The keys in use, for the other tasks.
#[derive(Debug)]
pub struct KeyChannels {
    /// For the reconciler.
    pub own: watch::Sender<Option<OwnKeys>>,
    /// For the membership source, which publishes them.
    pub public: watch::Sender<Option<TunnelKeys>>,
}

impl KeyChannels {
    fn send(&self, keys: &OwnKeys) {
        self.own.send_replace(Some(keys.clone()));
        self.public.send_replace(Some(keys.public()));
    }
}

/// Replaces the keys for each command, and when they are `key_rotation_days` old.
pub async fn replace_keys(
    config: &Config,
    channels: KeyChannels,
    mut report: watch::Receiver<Report>,
    mut commands: mpsc::Receiver<()>,
) -> Infallible {
    let current = channels.own.borrow().clone();
    // With a static `nodes_file`, peers cannot learn a new key from this node.
    let can_publish = config.membership != MembershipKind::Static;
    let Some(mut keys) = current.filter(|_| can_publish) else {
        drop(commands);
        return std::future::pending().await;
    };
    loop {
        if keys.private[0] == keys.private[1] {
            tokio::select! {
                Some(()) = commands.recv() => {}
                () = wait_until_expired(config) => {}
            }
            // The second device may carry the traffic to a peer that is replacing its key. Nodes that start at the same time do not
            // disturb each other: neither proceeds before a handshake with the new key of the other one.
            let is_unused = report.wait_for(|report| !report.has_rotating_peer);
            let _ = timeout(PEER_ROTATION_TIMEOUT, is_unused).await;
            keys.private[1] = PrivateKey(retry(|| new_key(config)).await);
            retry(|| store(config, &keys)).await;
        }
        info!("replacing the WireGuard key");
        channels.send(&keys);
        wait_for_handshakes(&mut report, &keys, 1).await;
        info!("moving the traffic to the second WireGuard device");
        keys.uses_second = true;
        channels.send(&keys);
        sleep(HANDOVER_TIME).await;
        info!("replacing the key of the first WireGuard device");
        keys.private[0] = keys.private[1].clone();
        retry(|| store(config, &keys)).await;
        channels.send(&keys);
        wait_for_handshakes(&mut report, &keys, 0).await;
        info!("moving the traffic to the first WireGuard device");
        keys.uses_second = false;
        channels.send(&keys);
        sleep(HANDOVER_TIME).await;
        info!("the WireGuard key has been replaced");
    }
}

async fn wait_until_expired(config: &Config) {
    let limit = u64::from(config.key_rotation_days);
    sleep(HANDOVER_TIME).await;
    while limit == 0 || key_age_days(config) < Some(limit) {
        sleep(AGE_CHECK_INTERVAL).await;
    }
}

/// Repeats a step until it succeeds. The current keys keep working, for example while the disk is full.
async fn retry<T>(step: impl Fn() -> Result<T, Problem>) -> T {
    loop {
        match step() {
            Ok(result) => return result,
            Err(problem) => warn!("the replacement of the WireGuard key is delayed: {problem}"),
        }
        sleep(RETRY_DELAY).await;
    }
}

/// Waits until a device that has just got its key has completed a handshake with each peer.
async fn wait_for_handshakes(report: &mut watch::Receiver<Report>, keys: &OwnKeys, device: usize) {
    let public = keys.public();
    let is_complete =
        |report: &Report| report.tunnel_keys == Some(public) && !report.lacks_handshakes[device];
    // An error means that the daemon is about to exit.
    let _ = timeout(HANDSHAKE_TIMEOUT, report.wait_for(is_complete)).await;
}
