//! The task that owns the tokens of this node, and listens for new nodes while there is one.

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
use tracing::{debug, info, warn};

use super::expiry::{Clocks, Expiry};
use super::messages::{self, Admission, AdmittedAs, Answer, MAX_REQUEST, Refusal, Request};
use super::store::{Applicant, Store};
use super::token::{self, SecretHash, Token};
use super::{applicant, dial_back, tls};
use crate::core::{State, state_files};
use crate::membership::gossip::newcomers;
use crate::membership::source::{GossipInForce, Membership, OwnNode, PeerLiveness};
use crate::system::port_holder::bind_error;
use crate::system::random::random;
use crate::system::sockets::listen_tcp;

const MAX_TOKENS: usize = 256;
const MAX_CONNECTIONS: usize = 64;
/// For the handshake, the request, the examination and the answer together.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(15);
/// While there is a token, the interval at which the expiry is checked, and the port is tried again.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Each has the sender for its result.
pub(super) enum Command {
    Create(Limits, oneshot::Sender<Result<Token, Problem>>),
    List(oneshot::Sender<Vec<ListedToken>>),
    Revoke(String, oneshot::Sender<Result<(), Problem>>),
    /// Whether a token is valid.
    Check(SecretHash, oneshot::Sender<bool>),
    Admit(Request, IpAddr, Examination, oneshot::Sender<Answer>),
}

/// The result of [`applicant::examine`].
type Examination = Result<AdmittedAs, Refusal>;

/// When a token ends.
pub(super) struct Limits {
    pub seconds: u32,
    /// `None` for any number.
    pub uses: Option<u16>,
}

/// Passes a command to the issuer. `None` if there is none.
pub(super) async fn ask<T>(
    state: &State,
    command: impl FnOnce(oneshot::Sender<T>) -> Command,
) -> Option<T> {
    let (sender, result) = oneshot::channel();
    state.queue().send(command(sender)).await.ok()?;
    result.await.ok()
}

pub(super) struct Issuer {
    config: Config,
    state: State,
    membership: watch::Receiver<Membership>,
    store: Store,
    listener: Option<(TcpListener, TlsAcceptor)>,
    connections: Connections,
    /// Why the port could not be opened, as it was logged.
    problem: Option<Problem>,
}

impl Issuer {
    pub fn new(config: Config, state: State) -> Self {
        let mut issuer = Self {
            config,
            membership: state.watch(),
            state,
            store: Store::default(),
            listener: None,
            connections: Connections::new(MAX_CONNECTIONS),
            problem: None,
        };
        let path = issuer.path();
        match files::read_json(&path, Limit::Large) {
            Ok(store) => issuer.store = store.unwrap_or_default(),
            Err(error) => {
                let cause = format!("{error}: its tokens are not valid any more");
                state_file::set_aside(&path, cause);
            }
        }
        issuer
    }

    pub async fn run(mut self, mut commands: mpsc::Receiver<Command>) -> Infallible {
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
            }
        }
    }

    /// A client that has gone needs no result.
    async fn carry_out(&mut self, command: Command) {
        self.prune().await;
        match command {
            Command::Create(limits, result) => _ = result.send(self.create(limits).await),
            Command::List(result) => _ = result.send(self.store.list(Clocks::now())),
            Command::Revoke(id, result) => _ = result.send(self.revoke(&id).await),
            Command::Check(hash, result) => _ = result.send(self.store.contains(&hash)),
            Command::Admit(request, from, examination, result) => {
                _ = result.send(self.admit(request, from, examination).await)
            }
        }
    }

    async fn prune(&mut self) {
        let mut store = self.store.clone();
        if store.count() > 0 {
            store.follow_keys(&self.in_force().keys);
        }
        store.prune(Clocks::now(), |name| {
            self.membership.borrow().states.get(name) == Some(&PeerLiveness::Up)
        });
        if store != self.store {
            self.store = store.clone();
            if let Err(problem) = self.replace(store).await {
                warn!("{problem}");
            }
        }
    }

    async fn update_listener(&mut self) {
        let Some(key) = self.store.private_key.filter(|_| self.store.count() > 0) else {
            self.listener = None;
            return;
        };
        let problem = self.listen(&key).await.err();
        if let Some(problem) = problem.as_ref().filter(|_| self.problem.is_none()) {
            warn!("no node can join: {problem}");
        }
        self.problem = problem;
    }

    async fn listen(&mut self, private_key: &[u8; 32]) -> Result<(), Problem> {
        if self.listener.is_none() {
            let (acceptor, _) = tls::acceptor(private_key).map_err(tls_problem)?;
            self.listener = Some((bind(self.config.gossip_port).await?, acceptor));
        }
        Ok(())
    }

    async fn create(&mut self, limits: Limits) -> Result<Token, Problem> {
        if self.store.count() >= MAX_TOKENS {
            return Err(
                Problem::new("this node", format!("it has {MAX_TOKENS} tokens"))
                    .with_remedy("remove one with `heddle token revoke`"),
            );
        }
        let addresses = self.state.shared::<OwnNode>().endpoints.borrow().clone();
        let GossipInForce {
            keys,
            public_address: public,
            ..
        } = self.in_force();
        if matches!(public, Some(PublicAddress::Hidden | PublicAddress::Auto)) {
            return Err(Problem::new(
                "this node",
                "it is behind NAT, where a new node cannot dial it",
            )
            .with_remedy("create the token on a node that `heddle electors` lists"));
        }
        let key = keys
            .first()
            .filter(|_| !addresses.is_empty())
            .ok_or_else(|| {
                Problem::new("this node", "it is not ready")
                    .with_remedy("run `heddle status --wait`")
            })?;
        let mut store = self.store.clone();
        let private_key = *store.private_key.get_or_insert(random()?);
        let (_, fingerprint) = tls::acceptor(&private_key).map_err(tls_problem)?;
        self.listen(&private_key).await?;
        let secret = random()?;
        let expiry = Expiry::new(limits.seconds, Clocks::now());
        store.follow_keys(&keys);
        store.add(token::secret_hash(&secret), expiry, limits.uses);
        self.replace(store).await?;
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
        self.replace(store).await
    }

    async fn admit(
        &mut self,
        request: Request,
        address: IpAddr,
        examination: Examination,
    ) -> Answer {
        let newcomer = applicant::newcomer(&request, address);
        let (hash, name) = (token::secret_hash(&request.secret), request.node_name);
        let mut store = self.store.clone();
        // The keys may have changed while the pruned tokens were written.
        store.follow_keys(&self.in_force().keys);
        if let Some(nonce) = request.dial_back.filter(|_| store.contains(&hash)) {
            dial_back::send(&self.config, address, &nonce)
                .await
                .map_err(|_| Refusal::IssuerFailed)?;
            return Ok(Admission::of_connection(request.connection, address));
        }
        let applicant = Applicant {
            name: name.clone(),
            address,
            local: request.connection.map(|connection| connection.local),
        };
        store.admit(&hash, applicant)?;
        let admitted_as = examination?;
        if name == self.config.node_name && admitted_as != AdmittedAs::Member {
            return Err(Refusal::NameInUse);
        }
        let mut admission = Admission::new(&self.config, &self.state, request.connection, address);
        if admission.is_ok() && store != self.store {
            admission = self.replace(store).await.and(admission);
        }
        if admission.is_ok() && admitted_as != AdmittedAs::Member {
            admission = newcomers::admit(&self.state, newcomer).await.and(admission);
        }
        let mut admission = admission.map_err(|problem| {
            warn!(node = name, %address, "cannot admit a node: {problem}");
            Refusal::IssuerFailed
        })?;
        admission.admitted_as = Some(admitted_as);
        info!(node = name, %address, token = token::id(&hash), "a node was admitted");
        Ok(admission)
    }

    fn in_force(&self) -> GossipInForce {
        self.state.watch::<GossipInForce>().borrow().clone()
    }

    /// A change takes effect when it is on disk.
    async fn replace(&mut self, store: Store) -> Result<(), Problem> {
        let bytes = serde_json::to_vec(&store).unwrap_or_default();
        state_files::write(self.path(), bytes)
            .await
            .map_err(|error| {
                Problem::new(
                    self.path().display(),
                    format!("cannot write the tokens: {error}"),
                )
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

async fn accept(
    listener: Option<&(TcpListener, TlsAcceptor)>,
) -> (TcpStream, SocketAddr, TlsAcceptor) {
    if let Some((listener, acceptor)) = listener {
        match listener.accept().await {
            Ok((stream, from)) => return (stream, from, acceptor.clone()),
            Err(error) => debug!(%error, "cannot accept a connection"),
        }
    }
    // After an error, the next attempt follows the check of the tokens.
    pending().await
}

async fn serve(stream: TcpStream, from: SocketAddr, acceptor: TlsAcceptor, state: State) {
    let exchange = async {
        let mut stream = acceptor.accept(stream).await?;
        let request: Request = messages::receive(&mut stream, MAX_REQUEST).await?;
        let source = from.ip().to_canonical();
        let hash = token::secret_hash(&request.secret);
        let is_valid = ask(&state, |result| Command::Check(hash, result)).await;
        // Here, because other hosts must not wait for it.
        let examination = if is_valid == Some(true) && request.dial_back.is_none() {
            applicant::examine(&state, &request, source).await
        } else {
            Err(Refusal::UnknownToken)
        };
        let answer = ask(&state, |result| {
            Command::Admit(request, source, examination, result)
        });
        let answer = answer.await.unwrap_or(Err(Refusal::IssuerFailed));
        messages::send(&mut stream, &answer).await
    };
    let result = timeout(CONNECTION_TIMEOUT, exchange).await;
    if let Err(error) = result.unwrap_or_else(|elapsed| Err(io::Error::from(elapsed))) {
        debug!(%from, %error, "the exchange with a new node failed");
    }
}

fn tls_problem(error: rustls::Error) -> Problem {
    Problem::new("TLS", error)
}
