//! The new node's side of a join: presents a token to its issuer.
//!
//! The token has the issuer's underlay addresses, one of each family at most, and possibly the
//! public address or name of its NAT router.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use gossip::PublicKey;
use itertools::Itertools;
use node_api::Problem;
use node_api::config::shorten;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, timeout};
use tokio_rustls::client::TlsStream;
use tracing::debug;

use super::messages::{
    self, Admission, ConnectionEnds, JoinAnswer, JoinRequest, MAX_ANSWER, Refusal,
};
use super::tls;
use super::token::Token;
use crate::system::clocks::wall_time;
use crate::system::raw_keys::is_other_key;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait on one issuer address before also trying the next (RFC 8305). Allows for one
/// retransmission.
const HEAD_START: Duration = Duration::from_millis(1500);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between retries while a host waits for the issuer to become an elector that it can
/// reach.
const ELECTOR_WAIT: Duration = Duration::from_secs(1);
const MAX_ELECTOR_WAITS: usize = 10;
const MAX_SUFFIX: usize = 4096;
const MAX_PUBLIC_ADDRESSES: usize = 4;
const NEW_TOKEN: &str = "create a new one with `heddle token create` on a node of the cluster";
const TRUST_INSTEAD: &str = "if you trust the network, pass --trusted-network CIDR instead, and add it to \"trusted_networks\" on the other nodes";

/// What a host says about itself.
#[derive(Clone, Debug, Default)]
pub struct Introduction {
    /// The name that the host wants.
    pub node_name: String,
    /// Whether the name is just the hostname, which gets a suffix if another node already uses it.
    pub is_host_name: bool,
    /// Whether the name has a suffix from an earlier join, which a new suffix replaces.
    pub has_suffix: bool,
    /// The node key, if the host still has a node's state. Only its own cluster will admit it.
    pub node_key: Option<PublicKey>,
    /// Whether the host has the gossip key. If so, and the issuer doesn't know its node key, it
    /// joins as a new node.
    pub has_gossip_key: bool,
    /// Whether the traffic to the issuer needs WireGuard. If so, an issuer that cannot start
    /// WireGuard refuses the join.
    pub needs_tunnel: bool,
}

/// Fetches the cluster's settings without the gossip keys. This doesn't count as a use of the
/// token. Returns `None` if the issuer refuses, or sends no settings. The caller can then go on to
/// [`request_admission`], which reports the cause of a refusal.
///
/// # Errors
/// If the issuer is unreachable, or has the wrong key.
pub async fn preview_admission(token: &Token) -> Result<Option<Admission>, Problem> {
    let session = IssuerSession::open(token, &token.candidates().await).await?;
    let connection = session.connection;
    let issuer = SocketAddr::new(connection.dialed, token.port);
    // Passing a nonce makes this a dial-back request, which asks the issuer to test our ports.
    // Issuers of every release answer it with the preview, and don't admit the host.
    let nobody = Introduction::default();
    let answer = session.ask(token, &nobody, Some([0; 16])).await;
    match answer.map_err(|error| failed(token, issuer, &error))? {
        Ok(preview) if !preview.settings.is_empty() => {
            accept_settings(preview.received_on(connection), issuer).map(Some)
        }
        _ => Ok(None),
    }
}

/// Fetches the cluster's settings. The secret is sent only to a server whose key matches the token.
///
/// # Errors
/// If the issuer is unreachable, has the wrong key, or refuses.
pub async fn request_admission(token: &Token, host: &Introduction) -> Result<Admission, Problem> {
    let mut admission = negotiate(token, host).await?;
    // A dual-stack issuer becomes an elector if the host cannot reach any other, so wait for that.
    for _ in 0..MAX_ELECTOR_WAITS {
        if token.addresses.len() < 2 || admission.has_usable_elector() {
            break;
        }
        sleep(ELECTOR_WAIT).await;
        admission = negotiate(token, host).await?;
    }
    Ok(admission)
}

/// Runs the exchange, retrying under another name or without the node key where that can help.
async fn negotiate(token: &Token, host: &Introduction) -> Result<Admission, Problem> {
    let mut addresses = token.candidates().await;
    let mut attempt = host.clone();
    let stem = match host.node_name.rsplit_once('-') {
        Some((stem, _)) if host.has_suffix => stem,
        _ => &host.node_name,
    };
    let mut suffix = 1;
    loop {
        let session = IssuerSession::open(token, &addresses).await?;
        let connection = session.connection;
        let issuer = SocketAddr::new(connection.dialed, token.port);
        addresses = vec![connection.dialed];
        let answer = session.ask(token, &attempt, None).await;
        match answer.map_err(|error| failed(token, issuer, &error))? {
            Ok(mut admission) => {
                admission.node_name = attempt.node_name;
                return accept_settings(admission.received_on(connection), issuer);
            }
            Err(Refusal::UnknownNode) if host.has_gossip_key && attempt.node_key.is_some() => {
                attempt.node_key = None
            }
            Err(Refusal::NameInUse) if host.is_host_name && suffix < MAX_SUFFIX => {
                suffix += 1;
                attempt.node_name = format!("{stem}-{suffix}");
            }
            Err(refusal) => return Err(refused(token, &attempt.node_name, issuer, refusal)),
        }
    }
}

impl Token {
    /// The issuer's addresses, the best first: IPv4 before IPv6, and in each family the local one
    /// before the public ones.
    pub(super) async fn candidates(&self) -> Vec<IpAddr> {
        let all = self
            .addresses
            .iter()
            .copied()
            .chain(self.public_addresses().await);
        all.sorted_by_key(IpAddr::is_ipv6).dedup().collect()
    }

    /// The addresses to which the issuer's public address or name resolves; none if the lookup
    /// fails.
    pub(super) async fn public_addresses(&self) -> Vec<IpAddr> {
        let Some(public) = &self.public else {
            return Vec::new();
        };
        let resolved = match lookup_host((public.to_string(), self.port)).await {
            Ok(resolved) => resolved,
            Err(error) => {
                debug!(%error, "cannot resolve the issuer's name {public}");
                return Vec::new();
            }
        };
        resolved
            .map(|address| address.ip())
            .sorted()
            .take(MAX_PUBLIC_ADDRESSES)
            .collect()
    }
}

/// A connection to a server whose key matches the token.
pub(super) struct IssuerSession {
    stream: TlsStream<TcpStream>,
    pub connection: ConnectionEnds,
}

impl IssuerSession {
    /// Connects to the first address where the issuer answers. Each attempt starts when the
    /// previous one fails, or after [`HEAD_START`]. In another site, an unrelated host may have the
    /// issuer's local address.
    pub async fn open(token: &Token, addresses: &[IpAddr]) -> Result<Self, Problem> {
        let mut waiting = addresses.iter();
        let mut running = FuturesUnordered::new();
        let mut failures = Vec::new();
        loop {
            if let Some(&ip) = waiting.next() {
                running.push(
                    async move { Self::connect(token, ip).await.map_err(|error| (ip, error)) },
                );
            }
            tokio::select! {
                result = running.next() => match result {
                    Some(Ok(session)) => return Ok(session),
                    Some(Err(failure)) => failures.push(failure),
                    None => break,
                },
                () = sleep(HEAD_START) => {}
            }
        }
        // Report the most informative failure: prefer one with a route, then a public address, then
        // IPv4. `false` sorts first.
        let clearest = failures.into_iter().min_by_key(|(ip, error)| {
            let has_no_route = error.kind() == ErrorKind::NetworkUnreachable;
            let is_local = token.addresses.contains(ip);
            [has_no_route, is_local, ip.is_ipv6()]
        });
        match clearest {
            Some((ip, error)) => Err(failed(token, (ip, token.port).into(), &error)),
            None => Err(problem("the token names no issuer", NEW_TOKEN)),
        }
    }

    async fn connect(token: &Token, dialed: IpAddr) -> io::Result<Self> {
        let connector = tls::connector(token.fingerprint).map_err(io::Error::other)?;
        let stream = connect_past_reload((dialed, token.port).into()).await?;
        let connection = ConnectionEnds {
            local: stream.local_addr()?.ip(),
            dialed,
        };
        let stream = timeout(EXCHANGE_TIMEOUT, connector.connect(dialed.into(), stream)).await??;
        Ok(Self { stream, connection })
    }

    /// Sends the token's secret, and returns the issuer's answer. For `dial_back`, see
    /// [`JoinRequest::dial_back`].
    pub async fn ask(
        mut self,
        token: &Token,
        host: &Introduction,
        dial_back: Option<[u8; 16]>,
    ) -> io::Result<JoinAnswer> {
        let request = JoinRequest {
            secret: token.secret,
            node_name: host.node_name.clone(),
            connection: self.connection,
            dial_back,
            node_key: host.node_key,
            is_host_name: host.is_host_name,
            needs_tunnel: host.needs_tunnel,
        };
        let exchange = async {
            messages::send(&mut self.stream, &request).await?;
            messages::receive(&mut self.stream, MAX_ANSWER).await
        };
        timeout(EXCHANGE_TIMEOUT, exchange).await?
    }
}

/// Merges the separately sent settings into `settings`. Fails if the issuer is too old, or sent a
/// setting that is not cluster-wide.
fn accept_settings(mut admission: Admission, issuer: SocketAddr) -> Result<Admission, Problem> {
    if admission.issuer_trust.is_none() {
        return Err(unsupported_issuer(issuer));
    }
    match admission.foreign_key() {
        None => {
            for (key, networks) in [
                ("direct_access", &admission.direct_access),
                ("trusted_networks", &admission.trusted_networks),
            ] {
                if let Some(networks) = networks {
                    let list = networks.iter().map(ToString::to_string).collect_vec();
                    admission.settings.insert(key.into(), list.into());
                }
            }
            // Only store `true`. The default is `false`, so the configuration file can omit it.
            if admission.prefer_ipv4 {
                admission.settings.insert("prefer_ipv4".into(), true.into());
            }
            Ok(admission)
        }
        Some(key) => Err(shorten(problem(
            format!(
                "the node at {issuer} sets the key {key:?}, which this version does not accept"
            ),
            "install the version of that node",
        ))),
    }
}

fn refused(token: &Token, node_name: &str, issuer: SocketAddr, refusal: Refusal) -> Problem {
    match refusal {
        Refusal::UnknownToken => expired(token).unwrap_or_else(|| {
            problem(
                "the token was revoked, is used up, or is older than the gossip key",
                NEW_TOKEN,
            )
        }),
        Refusal::UsedUp => problem("the token is used up", NEW_TOKEN),
        Refusal::NameInUse => problem(
            format!("a running node of the cluster is already named {node_name}"),
            "choose another one with --node-name",
        ),
        Refusal::UnknownNode => problem(
            "this host is a node of another cluster",
            "run `heddle leave` first",
        ),
        Refusal::NoWireguard => problem(
            format!(
                "the traffic to the node at {issuer} must be encrypted, but its kernel has no WireGuard"
            ),
            format!("run `modprobe wireguard` there; {TRUST_INSTEAD}"),
        ),
        Refusal::TunnelObstacle => problem(
            format!(
                "the traffic to the node at {issuer} must be encrypted, but one of its settings rules out WireGuard"
            ),
            format!("change the setting that `journalctl -u heddle` names there; {TRUST_INSTEAD}"),
        ),
        Refusal::IssuerFailed => problem(
            format!("the node at {issuer} cannot admit nodes"),
            "run `journalctl -u heddle` there",
        ),
    }
}

/// Explains why the exchange with the issuer failed. Checks expiry first, because an issuer with no
/// tokens left closes its port.
fn failed(token: &Token, issuer: SocketAddr, error: &io::Error) -> Problem {
    if let Some(expired) = expired(token) {
        expired
    } else if messages::is_unsupported(error) {
        unsupported_issuer(issuer)
    } else if is_other_key(error) {
        let cause =
            format!("the node at {issuer} has not issued this token, which is for another cluster");
        problem(cause, NEW_TOKEN)
    } else if let Some(problem) = super::families::missing_path(token, issuer.ip(), error) {
        problem
    } else if error.kind() == ErrorKind::ConnectionRefused {
        let cause = format!(
            "{issuer} refuses the connection, so the token was revoked, is used up or is older than the gossip key, or the daemon there is not running, or a firewall rejects the connection"
        );
        problem(cause, NEW_TOKEN)
    } else {
        problem(
            format!("no answer from {issuer}, the node that issued the token ({error})"),
            format!(
                "check that the node is running and that its TCP port {} is open. If it is behind NAT, set \"public_address\" on that node",
                issuer.port()
            ),
        )
    }
}

fn unsupported_issuer(issuer: SocketAddr) -> Problem {
    problem(
        format!("the node at {issuer} runs a release of Heddle that this one cannot join"),
        "upgrade that node, or create the token on a node that has this host's release",
    )
}

/// Returns a problem if the token has expired according to this host's clock.
fn expired(token: &Token) -> Option<Problem> {
    (wall_time().as_secs() >= token.expires).then(|| problem("the token has expired", NEW_TOKEN))
}

pub(super) fn problem(cause: impl ToString, remedy: impl Into<String>) -> Problem {
    Problem::new("cannot join", cause).with_remedy(remedy)
}

/// Connects to an issuer, retrying if the connection is refused. An issuer briefly stops listening
/// while it reloads, for example to start WireGuard for a host that has just joined.
async fn connect_past_reload(address: SocketAddr) -> io::Result<TcpStream> {
    const PAUSE: Duration = Duration::from_millis(250);
    const RETRIES: usize = 8;
    let connect = async || timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await?;
    for _ in 0..RETRIES {
        match connect().await {
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => sleep(PAUSE).await,
            result => return result,
        }
    }
    connect().await
}
