//! Endpoint selection and authentication.
//!
//! A request that fails at one endpoint is retried at the next. All writes compare revisions, so a
//! retry has no effect if the first attempt did succeed.

use hyper::body::{Bytes, Incoming};
use node_api::Problem;
use node_api::config::{Config, Secret};
use rand::TryRng;
use rand::rngs::SysRng;
use serde::Serialize;
use serde_json::json;

use super::error::Error;
use super::http::{self, Http};
use super::messages::AuthenticateResponse;
use super::refusal::EtcdRefusal;
use crate::membership::RequestCounts;

#[derive(Debug, PartialEq, Eq)]
enum Login {
    Pending,
    Token(String),
    /// There are no credentials, or etcd has authentication disabled.
    Anonymous,
}

#[derive(Debug)]
pub(super) struct Session {
    /// The HTTP client, or why the certificates cannot be read.
    http: Result<Http, Problem>,
    endpoints: Vec<String>,
    /// Index of the endpoint in use.
    current: usize,
    credentials: Option<(String, Secret)>,
    login: Login,
    counts: RequestCounts,
}

impl Session {
    /// Reads the certificates. Does not connect yet.
    pub fn new(config: &Config, counts: RequestCounts) -> Self {
        let endpoints = config.etcd_endpoints.iter();
        let endpoints: Vec<String> = endpoints
            .map(|endpoint| endpoint.trim_end_matches('/').to_owned())
            .collect();
        // Start at a random endpoint to spread the load. If the RNG fails, the first one will do.
        let random = SysRng.try_next_u32().unwrap_or_default() as usize;
        Self {
            http: Http::new(config),
            current: random % endpoints.len().max(1),
            endpoints,
            credentials: config.etcd_user.clone().zip(config.etcd_password.clone()),
            login: Login::Pending,
            counts,
        }
    }

    /// Reads the certificates again, which may have been renewed, and closes idle connections.
    pub fn reload(&mut self, config: &Config) {
        self.http = Http::new(config);
    }

    pub fn endpoint(&self) -> &str {
        self.endpoints.get(self.current).map_or("", String::as_str)
    }

    /// Switches to the next endpoint and discards the token. etcd's simple tokens contain a Raft
    /// index, and a member that has not reached that index, for example after a restore, blocks the
    /// request instead of rejecting it.
    pub fn next_endpoint(&mut self) {
        self.current = (self.current + 1) % self.endpoints.len().max(1);
        self.login = Login::Pending;
    }

    /// Sends a request to one endpoint after another until `read` accepts the response.
    pub async fn send<T, F: Future<Output = Result<T, Error>>>(
        &mut self,
        method: &str,
        request: &impl Serialize,
        read: impl Fn(String, Incoming) -> F,
    ) -> Result<T, Error> {
        let body = encode(request)?;
        let mut errors = Vec::new();
        for _ in 0..self.endpoints.len() {
            match self.send_logged_in(method, &body, &read).await {
                Err(error) if error.is_local() => errors.push((self.current, error)),
                result => return result,
            }
            self.next_endpoint();
        }
        // Report the most specific error, and pick the same one on every attempt. `false` sorts
        // first.
        let error = errors.into_iter().min_by_key(|(index, error)| {
            let is_learner = error.refusal() == Some(EtcdRefusal::Learner);
            let is_unreachable = matches!(error, Error::Unreachable { .. });
            (is_learner, is_unreachable, *index)
        });
        match error {
            Some((_, error)) => Err(error),
            None => Err(Problem::new("\"etcd_endpoints\"", "the list is empty").into()),
        }
    }

    /// Sends a request to the current endpoint, logging in first if needed. If the request fails in
    /// a way that a stale login could explain, logs in again and retries once.
    async fn send_logged_in<T, F: Future<Output = Result<T, Error>>>(
        &mut self,
        method: &str,
        body: &Bytes,
        read: &impl Fn(String, Incoming) -> F,
    ) -> Result<T, Error> {
        if self.login != Login::Pending {
            let result = self.exchange(method, body.clone(), read).await;
            let refusal = result.as_ref().err().and_then(Error::refusal);
            if self.credentials.is_none() || !refusal.is_some_and(EtcdRefusal::needs_login) {
                return result;
            }
            self.login = Login::Pending;
        }
        self.login = self.log_in().await?;
        self.exchange(method, body.clone(), read).await
    }

    async fn log_in(&self) -> Result<Login, Error> {
        let Some((name, password)) = &self.credentials else {
            return Ok(Login::Anonymous);
        };
        let password = password.reveal();
        let request = encode(&json!({"name": name, "password": password}))?;
        match self
            .exchange("auth/authenticate", request, &http::message)
            .await
        {
            Ok(AuthenticateResponse { token }) => Ok(Login::Token(token)),
            Err(error) if error.refusal() == Some(EtcdRefusal::AuthenticationDisabled) => {
                Ok(Login::Anonymous)
            }
            Err(error) => Err(error),
        }
    }

    /// Makes one request at the current endpoint with the current token, and counts its result.
    async fn exchange<T, F: Future<Output = Result<T, Error>>>(
        &self,
        method: &str,
        body: Bytes,
        read: &impl Fn(String, Incoming) -> F,
    ) -> Result<T, Error> {
        let token = match &self.login {
            Login::Token(token) => Some(token.as_str()),
            Login::Pending | Login::Anonymous => None,
        };
        let result = async {
            let http = self.http.as_ref().map_err(Problem::clone)?;
            let response = http.post(self.endpoint(), method, token, body).await?;
            read(self.endpoint().to_owned(), response).await
        }
        .await;
        self.counts.count(result.is_ok());
        result
    }
}

fn encode(request: &impl Serialize) -> Result<Bytes, Error> {
    let json = serde_json::to_vec(request).map_err(Error::encoding)?;
    Ok(json.into())
}
