//! The side of the new node: presents a token to its issuer.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use model::Problem;
use model::config::shorten;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::messages::{self, Admission, Answer, MAX_ANSWER, Refusal, Request};
use super::tls;
use super::token::Token;
use crate::system::clocks::wall_time;
use crate::system::raw_keys::is_other_key;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const EXCHANGE_TIMEOUT: Duration = Duration::from_secs(20);
const NEW_TOKEN: &str = "run `heddle token create` on a node of the cluster for a new one";

/// Fetches the settings of the cluster for the node with this name. The secret is sent only to the owner of the key that the token names.
///
/// # Errors
/// If the issuer cannot be reached, is another one, or refuses.
pub async fn request_admission(token: &Token, node_name: &str) -> Result<Admission, Problem> {
    let mut first_problem = None;
    for ip in &token.addresses {
        let issuer = SocketAddr::new(*ip, token.port);
        match exchange(token, node_name, issuer).await {
            Ok(Ok(admission)) => return check(admission, issuer),
            Ok(Err(refusal)) => return Err(refused(token, node_name, issuer, refusal)),
            Err(error) => _ = first_problem.get_or_insert(failed(token, issuer, &error)),
        }
    }
    Err(first_problem.unwrap_or_else(|| problem("the token names no issuer", NEW_TOKEN)))
}

async fn exchange(token: &Token, node_name: &str, issuer: SocketAddr) -> io::Result<Answer> {
    let connector = tls::connector(token.fingerprint).map_err(io::Error::other)?;
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(issuer)).await??;
    let request = Request {
        secret: token.secret,
        node_name: node_name.into(),
    };
    let exchange = async {
        let mut stream = connector.connect(issuer.ip().into(), stream).await?;
        messages::send(&mut stream, &request).await?;
        messages::receive(&mut stream, MAX_ANSWER).await
    };
    timeout(EXCHANGE_TIMEOUT, exchange).await?
}

fn check(admission: Admission, issuer: SocketAddr) -> Result<Admission, Problem> {
    match admission.foreign_key() {
        None => Ok(admission),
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
        Refusal::UnknownToken => expired(token)
            .unwrap_or_else(|| problem("the token was revoked or is used up", NEW_TOKEN)),
        Refusal::UsedUp => problem("the token is used up", NEW_TOKEN),
        Refusal::NameInUse => problem(
            format!("a running node of the cluster has the name {node_name}"),
            "choose another one with --node-name",
        ),
        Refusal::IssuerFailed => problem(
            format!("the node at {issuer} cannot admit nodes"),
            "run `journalctl -u heddle` there",
        ),
    }
}

fn failed(token: &Token, issuer: SocketAddr, error: &io::Error) -> Problem {
    if let Some(expired) = expired(token) {
        expired
    } else if is_other_key(error) {
        let cause =
            format!("the node at {issuer} has not issued this token, which is for another cluster");
        problem(cause, NEW_TOKEN)
    } else if error.kind() == ErrorKind::ConnectionRefused {
        let cause = format!(
            "{issuer} refuses the connection, so the token was revoked or is used up, or the daemon there does not run"
        );
        problem(cause, NEW_TOKEN)
    } else {
        problem(
            format!("no answer from the issuer of the token at {issuer} ({error})"),
            format!(
                "check that this node runs, and that TCP port {} is open to it",
                issuer.port()
            ),
        )
    }
}

fn expired(token: &Token) -> Option<Problem> {
    (wall_time().as_secs() >= token.expires).then(|| problem("the token has expired", NEW_TOKEN))
}

fn problem(cause: impl ToString, remedy: impl Into<String>) -> Problem {
    Problem::new("cannot join", cause).with_remedy(remedy)
}
