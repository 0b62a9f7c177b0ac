//! The task that owns this node's tokens, and listens for new nodes while any token exists.
//!
//! All token changes arrive as [`IssuerCommand`]s on one queue, either from the daemon's socket
//! (`routes`) or from a new node's connection task (`serve`).

use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use async_util::http_connections::Connections;
use base::Protocol;
use cni::files::{self, Limit};
use node_api::Problem;
use node_api::config::{Config, PublicAddress};
use node_api::socket::tokens::ListedToken;
use node_host::state_file;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tracing::{debug, error, info, warn};

use super::expiry::{Clocks, Expiry};
use super::messages::{
    self, Admission, AdmittedAs, JoinAnswer, JoinRequest, MAX_REQUEST, ReceivedRequest, Refusal,
};
use super::reservations::Reservations;
use super::store::{Applicant, TokenStore};
use super::token::{self, SecretHash, Token};
use super::{applicant, dial_back, tls};
use crate::core::State;
use crate::core::state_files::{self, WriteRetry};
use crate::membership::gossip::newcomers;
use crate::membership::source::{AppliedGossip, Membership, OwnNode, PeerLiveness};
use crate::system::port_holder::bind_error;
use crate::system::random::random;
use crate::system::sockets::listen_tcp;

const MAX_TOKENS: usize = 256;
const MAX_CONNECTIONS: usize = 64;
/// For the handshake, the request, the examination and the answer together.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// While any token exists, how often to check for expiry and retry opening the port.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A request to the issuer task, with a channel for the result.
pub(super) enum IssuerCommand {
    Create(TokenLimits, oneshot::Sender<Result<Token, Problem>>),
    List(oneshot::Sender<Vec<ListedToken>>),
    Revoke(String, oneshot::Sender<Result<(), Problem>>),
    /// Whether a token is valid.
    Check(SecretHash, oneshot::Sender<bool>),
    /// Answers the request of the host with this source address.
    Admit(
        JoinRequest,
        IpAddr,
        Examination,
        oneshot::Sender<JoinAnswer>,
    ),
}

type Examination = Result<AdmittedAs, Refusal>;

/// A new token's lifetime and number of uses.
pub(super) struct TokenLimits {
    pub seconds: u32,
    /// `None` for unlimited uses.
    pub uses: Option<u16>,
}

pub(super) struct Issuer {
    config: Config,
    state: State,
    membership: watch::Receiver<Membership>,
    store: TokenStore,
    reservations: Reservations,
    /// Pending while the file still contains tokens that were pruned from memory.
    retry: WriteRetry,
    listener: Option<(TcpListener, TlsAcceptor)>,
    connections: Connections,
    /// Why the port could not be opened, as it was logged.
    problem: Option<Problem>,
}

impl Issuer {
    /// Loads the previous daemon's tokens. A damaged file is set aside.
    pub fn new(config: Config, state: State) -> Self {
        let mut issuer = Self {
            config,
            membership: state.watch(),
            state,
            store: TokenStore::default(),
            reservations: Reservations::default(),
            retry: WriteRetry::default(),
            listener: None,
            connections: Connections::new(MAX_CONNECTIONS),
            problem: None,
        };
        let path = issuer.path();
        match files::read_json(&path, Limit::Large) {
            Ok(store) => issuer.store = store.unwrap_or_default(),
            Err(error) => {
                let cause = format!("{error}: its tokens are not valid anymore");
                state_file::set_aside(&path, cause);
            }
        }
        issuer
    }

    pub async fn run(mut self, mut commands: mpsc::Receiver<IssuerCommand>) -> Infallible {
        loop {
            self.prune().await;
            self.update_listener().await;
            let has_tokens = self.store.count() > 0;
            tokio::select! {
                Some(command) = commands.recv() => self.carry_out(command).await,
                (stream, from, acceptor) = accept(self.listener.as_ref()) => {
                    self.connections.spawn(serve(stream, from, acceptor, self.state.clone()));
                }
                () = async_util::ticks::next(CHECK_INTERVAL), if has_tokens => {}
                () = self.retry.due() => {}
            }
        }
    }

    /// Runs a command and sends its result. Send errors are ignored: they only mean that the client
    /// has gone away.
    async fn carry_out(&mut self, command: IssuerCommand) {
        self.prune().await;
        match command {
            IssuerCommand::Create(limits, result) => {
                let token = self.create(limits).await;
                let _ = result.send(token);
            }
            IssuerCommand::List(result) => {
                let _ = result.send(self.store.list(Clocks::now()));
            }
            IssuerCommand::Revoke(id, result) => {
                let revoked = self.revoke(&id).await;
                let _ = result.send(revoked);
            }
            IssuerCommand::Check(hash, result) => {
                let _ = result.send(self.store.contains(&hash));
            }
            IssuerCommand::Admit(request, from, examination, result) => {
                let answer = self.admit(request, from, examination).await;
                let _ = result.send(answer);
            }
        }
    }

    /// Removes the tokens that have expired, are used up, or are older than the gossip keys. Also
    /// completes the pending uses of the hosts that have become members.
    async fn prune(&mut self) {
        self.reservations
            .prune(|name| self.membership.borrow().states.contains_key(name));
        let mut store = self.store.clone();
        if store.count() > 0 {
            store.follow_keys(&self.applied_gossip().keys);
        }
        store.prune(Clocks::now(), |name| {
            self.membership.borrow().states.get(name) == Some(&PeerLiveness::Up)
        });
        if store != self.store || self.retry.is_pending() {
            // Drop the pruned tokens even if the file cannot be written.
            self.store = store.clone();
            let written = self.commit(store).await;
            self.retry.record(written);
        }
    }

    /// Keeps the port open while there is a token. Only the first of consecutive failures is
    /// logged.
    async fn update_listener(&mut self) {
        let Some(key) = self.store.private_key.filter(|_| self.store.count() > 0) else {
            self.listener = None;
            return;
        };
        let problem = self.listen(&key).await.err();
        if self.problem.is_none()
            && let Some(problem) = &problem
        {
            error!("no node can join: {problem}");
        }
        self.problem = problem;
    }

    /// Opens the port, unless it is open.
    async fn listen(&mut self, private_key: &[u8; 32]) -> Result<(), Problem> {
        if self.listener.is_none() {
            let (acceptor, _) = tls::acceptor(private_key).map_err(tls_problem)?;
            self.listener = Some((bind(self.config.gossip_port).await?, acceptor));
        }
        Ok(())
    }

    /// Creates a token. It is returned only when the port is open and the token is on disk.
    async fn create(&mut self, limits: TokenLimits) -> Result<Token, Problem> {
        if self.store.count() >= MAX_TOKENS {
            return Err(
                Problem::new("this node", format!("it has {MAX_TOKENS} tokens"))
                    .with_remedy("remove one with `heddle token revoke`"),
            );
        }
        let addresses = self.state.shared::<OwnNode>().endpoints.borrow().clone();
        let AppliedGossip {
            keys,
            public_address: public,
            ..
        } = self.applied_gossip();
        // `AppliedGossip` has `Auto` only while the public address has not been discovered yet.
        if matches!(public, Some(PublicAddress::Hidden | PublicAddress::Auto)) {
            return Err(Problem::new(
                "this node",
                "it is behind NAT, so a new node cannot connect to it",
            )
            .with_remedy("create the token on a node that `heddle electors` lists"));
        }
        let Some(key) = keys.first().filter(|_| !addresses.is_empty()) else {
            return Err(Problem::new("this node", "it is not ready")
                .with_remedy("run `heddle status --wait`"));
        };
        let mut store = self.store.clone();
        let private_key = *store.private_key.get_or_insert(random()?);
        let (_, fingerprint) = tls::acceptor(&private_key).map_err(tls_problem)?;
        self.listen(&private_key).await?;
        let secret = random()?;
        let expiry = Expiry::new(limits.seconds, Clocks::now());
        store.follow_keys(&keys);
        store.add(token::secret_hash(&secret), expiry, limits.uses);
        self.commit(store).await?;
        Ok(Token {
            addresses,
            port: self.config.gossip_port,
            fingerprint,
            secret,
            expires: expiry.expires,
            public,
            cluster_tag: token::cluster_tag(&secret, key.reveal()),
        })
    }

    async fn revoke(&mut self, id: &str) -> Result<(), Problem> {
        let mut store = self.store.clone();
        if !store.revoke(id) {
            return Err(Problem::new("this node", format!("it has no token {id:?}"))
                .with_remedy("run `heddle token list` on the node that created it"));
        }
        self.commit(store).await
    }

    /// Answers the host at `address`. For a dial-back request, sends the test datagrams; otherwise
    /// counts a use of the token and admits the host.
    async fn admit(
        &mut self,
        request: JoinRequest,
        address: IpAddr,
        examination: Examination,
    ) -> JoinAnswer {
        let newcomer = applicant::newcomer(&request, address);
        let hash = token::secret_hash(&request.secret);
        let name = request.node_name;
        let mut store = self.store.clone();
        // The keys may have changed while the pruned tokens were written.
        store.follow_keys(&self.applied_gossip().keys);
        if let Some(nonce) = request.dial_back.filter(|_| store.contains(&hash)) {
            if let Err(error) = dial_back::send(&self.config, address, &nonce).await {
                warn!(%address, %error, "cannot send the datagrams that test the ports of a new node");
                return Err(Refusal::IssuerFailed);
            }
            let connection = request.connection;
            return Ok(Admission::preview(
                &self.config,
                &self.state,
                connection,
                address,
            ));
        }
        let applicant = Applicant {
            name: name.clone(),
            address,
            local: Some(request.connection.local),
        };
        // Check the token before the examination result, so that a token refusal takes precedence.
        // The use is counted in a copy of the store and only takes effect with the commit below. A
        // member that is already gossiping has the keys and is only comparing its settings, so it
        // costs no use.
        let is_up = name == self.config.node_name
            || self.membership.borrow().states.get(&name) == Some(&PeerLiveness::Up);
        if !(is_up && examination == Ok(AdmittedAs::Member) && store.contains(&hash)) {
            store.admit(&hash, applicant.clone())?;
        }
        let admitted_as = examination?;
        if name == self.config.node_name && admitted_as != AdmittedAs::Member {
            return Err(Refusal::NameInUse);
        }
        if admitted_as == AdmittedAs::New
            && self.reservations.is_taken(&applicant, request.is_host_name)
        {
            return Err(Refusal::NameInUse);
        }
        let failed = |problem: Problem| {
            warn!(node = name, %address, "cannot admit node {name}: {problem}");
            Refusal::IssuerFailed
        };
        let mut admission = Admission::new(&self.config, &self.state, request.connection, address)
            .map_err(failed)?;
        if request.needs_tunnel && !self.state.encryption().has_tunnels() {
            admission.check_issuer(&self.config, address)?;
        }
        if store != self.store {
            self.commit(store).await.map_err(failed)?;
        }
        if admitted_as != AdmittedAs::Member {
            // Gossip lets the host replace the members that have not answered during the
            // examination.
            newcomers::admit(&self.state, newcomer)
                .await
                .map_err(failed)?;
            self.reservations.reserve(applicant);
        }
        admission.admitted_as = Some(admitted_as);
        info!(node = name, %address, token = token::id(&hash), "admitted node {name} to the cluster");
        Ok(admission)
    }

    fn applied_gossip(&self) -> AppliedGossip {
        self.state.watch::<AppliedGossip>().borrow().clone()
    }

    /// Writes `store` to the file, and makes it the current store if that succeeds.
    async fn commit(&mut self, store: TokenStore) -> Result<(), Problem> {
        let path = self.path();
        let written = state_files::write_json(&path, &store).await;
        written.map_err(|error| {
            Problem::new(path.display(), format!("cannot write the tokens: {error}"))
        })?;
        self.store = store;
        Ok(())
    }

    fn path(&self) -> PathBuf {
        node_api::state_files::TOKENS.path(&self.config.state_dir)
    }
}

async fn bind(port: u16) -> Result<TcpListener, Problem> {
    listen_tcp(port).await.map_err(|error| {
        Problem::new("\"gossip_port\"", bind_error(Protocol::Tcp, port, &error))
            .with_remedy("stop that process, or create the token on another node")
    })
}

/// Waits for the next connection and returns it with its TLS acceptor. Never completes without a
/// listener, or after an error.
async fn accept(
    listener: Option<&(TcpListener, TlsAcceptor)>,
) -> (TcpStream, SocketAddr, TlsAcceptor) {
    if let Some((listener, acceptor)) = listener {
        match listener.accept().await {
            Ok((stream, from)) => return (stream, from, acceptor.clone()),
            Err(error) => debug!(%error, "cannot accept a connection"),
        }
    }
    // After an error, the main loop retries at its next token check.
    pending().await
}

/// Handles the exchange with one new node.
async fn serve(stream: TcpStream, from: SocketAddr, acceptor: TlsAcceptor, state: State) {
    let exchange = async {
        let mut stream = acceptor.accept(stream).await?;
        let source = from.ip().to_canonical();
        let request = match messages::receive(&mut stream, MAX_REQUEST).await? {
            ReceivedRequest::Supported(request) => request,
            ReceivedRequest::Unsupported { secret } => {
                let refusal = refuse_unsupported(&state, &secret, source).await;
                return messages::send(&mut stream, &JoinAnswer::Err(refusal)).await;
            }
        };
        let hash = token::secret_hash(&request.secret);
        let is_valid = state.ask(|result| IssuerCommand::Check(hash, result)).await;
        // The examination can take seconds. It runs in this task, so that other hosts need not wait
        // for it.
        let examination = if is_valid == Some(true) && request.dial_back.is_none() {
            applicant::examine(&state, &request, source).await
        } else {
            // `Issuer::admit` does not use this result for a valid request that only asks for test
            // datagrams.
            Err(Refusal::UnknownToken)
        };
        let answer = state.ask(|result| IssuerCommand::Admit(request, source, examination, result));
        let answer = answer.await.unwrap_or(Err(Refusal::IssuerFailed));
        messages::send(&mut stream, &answer).await
    };
    let result = timeout(CONNECTION_TIMEOUT, exchange).await;
    if let Err(error) = result.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed))) {
        debug!(%from, %error, "the exchange with a new node failed");
    }
}

/// Refuses a host whose release is too old. Such a host doesn't understand any specific refusal for
/// this case, so we send `IssuerFailed`, which tells the operator to read this node's log. The
/// reason is only logged if the host's token is valid.
async fn refuse_unsupported(state: &State, secret: &token::TokenSecret, source: IpAddr) -> Refusal {
    let hash = token::secret_hash(secret);
    let is_valid = state.ask(|result| IssuerCommand::Check(hash, result)).await;
    if is_valid != Some(true) {
        return Refusal::UnknownToken;
    }
    warn!(%source, "cannot admit the host at {source}: its release of Heddle is too old; install this node's release there");
    Refusal::IssuerFailed
}

fn tls_problem(error: rustls::Error) -> Problem {
    Problem::new("TLS", error)
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_failed_write_is_repeated_after_the_last_token_has_ended() {
        let root = tempfile::tempdir().unwrap();
        let config = Config {
            state_dir: root.path().join("state"),
            ..Config::default()
        };
        let mut issuer = Issuer::new(config.clone(), State::new(&config, &[]));
        let expired = Expiry::new(0, Clocks::now());
        issuer.store.add(SecretHash::default(), expired, None);
        let path = issuer.path();
        std::fs::write(&config.state_dir, "").unwrap();
        let (_sender, commands) = mpsc::channel(1);
        tokio::spawn(issuer.run(commands));
        sleep(Duration::from_secs(1)).await;

        std::fs::remove_file(&config.state_dir).unwrap();
        sleep(state_files::RETRY_DELAY).await;
        let stored: TokenStore = files::read_json(&path, Limit::Large).unwrap().unwrap();
        assert_eq!(stored.count(), 0);
    }
}
