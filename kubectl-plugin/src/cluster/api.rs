//! Requests to the API server, each with a time limit.

use std::time::Duration;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::header::CONTENT_TYPE;
use hyper::http::request::Builder;
use hyper::{Method, Request, Response};
use k8s_access::Client;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceExt;

use super::error::Error;

/// Longer than the 30 seconds after which the API server reports that it cannot reach a kubelet.
const TIMEOUT: Duration = Duration::from_secs(40);
const PAGE_SIZE: &str = "250";

/// The API server, with the user's credentials.
#[derive(Clone, Debug)]
pub struct Api(Client);

#[derive(Deserialize)]
struct Page<T> {
    items: Option<Vec<T>>,
    metadata: PageMetadata,
}

#[derive(Deserialize)]
struct PageMetadata {
    #[serde(default, rename = "continue")]
    next: String,
}

impl Api {
    pub fn new(client: Client) -> Self {
        Self(client)
    }

    /// The kubeconfig context's namespace.
    pub fn namespace(&self) -> &str {
        &self.0.namespace
    }

    /// Reads an object; `None` if it does not exist.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Error> {
        match self.send(Method::GET, path, Vec::new()).await {
            Err(Error::NotFound(_)) => Ok(None),
            result => Ok(Some(serde_json::from_slice(&result?)?)),
        }
    }

    /// Reads a list page by page, stopping early after the first page that contains a `wanted`
    /// object. Returns all objects from the pages read. `selectors` are query parameters.
    pub(super) async fn list_until<T: DeserializeOwned>(
        &self,
        path: &str,
        selectors: &[(&str, &str)],
        wanted: fn(&T) -> bool,
    ) -> Result<Vec<T>, Error> {
        let mut items = Vec::new();
        // The token for the next page; empty for the first one, and after the last.
        let mut next = String::new();
        loop {
            let target = form_urlencoded::Serializer::new(String::new())
                .extend_pairs(selectors)
                .extend_pairs([("limit", PAGE_SIZE), ("continue", &next)])
                .finish();
            let target = format!("{path}?{target}");
            let text = self.send(Method::GET, &target, Vec::new()).await?;
            let page: Page<T> = serde_json::from_slice(&text)?;
            let is_found = page.items.iter().flatten().any(wanted);
            items.extend(page.items.into_iter().flatten());
            next = page.metadata.next;
            if is_found || next.is_empty() {
                return Ok(items);
            }
        }
    }

    /// Reads all objects of a list.
    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        selectors: &[(&str, &str)],
    ) -> Result<Vec<T>, Error> {
        self.list_until(path, selectors, |_| false).await
    }

    pub(super) async fn create(&self, path: &str, object: &Value) -> Result<(), Error> {
        let body = object.to_string().into_bytes();
        self.send(Method::POST, path, body).await?;
        Ok(())
    }

    /// Deletes an object without a grace period, if it exists.
    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        let target = format!("{path}?gracePeriodSeconds=0");
        match self.send(Method::DELETE, &target, Vec::new()).await {
            Ok(_) | Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends a protocol upgrade request and returns the response.
    pub(super) async fn upgrade(&self, request: Builder) -> Result<Response<Incoming>, Error> {
        within_limit(self.exchange(request, Vec::new())).await
    }

    /// Sends a request, and returns the body of its response.
    async fn send(&self, method: Method, target: &str, body: Vec<u8>) -> Result<Bytes, Error> {
        let request = Request::builder()
            .method(method)
            .uri(target)
            .header(CONTENT_TYPE, "application/json");
        within_limit(async {
            let response = self.exchange(request, body).await?;
            read_body(response).await
        })
        .await
    }

    /// Sends a request without a time limit. An error status is returned as an error.
    async fn exchange(&self, request: Builder, body: Vec<u8>) -> Result<Response<Incoming>, Error> {
        let request = request
            .body(Full::from(body))
            .map_err(Error::of_transport)?;
        let sender = self.0.sender.clone();
        let response = sender.oneshot(request).await.map_err(Error::of_transport)?;
        let status = response.status();
        if status.is_client_error() || status.is_server_error() {
            return Err(Error::of_response(status, &read_body(response).await?));
        }
        Ok(response)
    }
}

/// Fails a request that takes longer than [`TIMEOUT`].
async fn within_limit<T>(request: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    let result = timeout(TIMEOUT, request).await;
    result.map_err(|_| Error::Timeout(TIMEOUT))?
}

async fn read_body(response: Response<Incoming>) -> Result<Bytes, Error> {
    let body = response.into_body().collect().await;
    Ok(body.map_err(Error::of_transport)?.to_bytes())
}

pub(super) fn pods_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods")
}

/// Whether `text` is a valid object name, and therefore safe to use in a path or selector.
pub(super) fn is_name(text: &str) -> bool {
    let is_alphanumeric =
        |character: char| character.is_ascii_lowercase() || character.is_ascii_digit();
    text.starts_with(is_alphanumeric)
        && text
            .chars()
            .all(|character| is_alphanumeric(character) || "-.".contains(character))
}
