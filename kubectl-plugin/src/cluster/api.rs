//! Requests to the API server, each with a time limit.

use std::fmt;
use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::{Method, Request};
use k8s_openapi::api::core::v1::Pod;
use kube::api::{AttachParams, AttachedProcess};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::timeout;

use super::error::Error;

/// Longer than the 30 seconds after which the API server reports that it cannot reach a kubelet.
const TIMEOUT: Duration = Duration::from_secs(40);
const PAGE_SIZE: &str = "250";

/// The API server, with the user's credentials.
#[derive(Clone)]
pub struct Api(kube::Client);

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

impl fmt::Debug for Api {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Api").finish_non_exhaustive()
    }
}

impl Api {
    /// Sends no request.
    pub fn new(client: kube::Client) -> Self {
        Self(client)
    }

    /// The namespace of the context.
    pub fn namespace(&self) -> &str {
        self.0.default_namespace()
    }

    /// `None` if there is no such object.
    pub(crate) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<Option<T>, Error> {
        match self.send(Method::GET, path, Vec::new()).await {
            Err(Error::NotFound(_)) => Ok(None),
            result => Ok(Some(serde_json::from_str(&result?)?)),
        }
    }

    /// Reads pages up to the last one, or to the first with an object that is `wanted`.
    pub(super) async fn list_until<T: DeserializeOwned>(
        &self,
        path: &str,
        selectors: &[(&str, &str)],
        wanted: fn(&T) -> bool,
    ) -> Result<Vec<T>, Error> {
        let (mut items, mut next) = (Vec::new(), String::new());
        loop {
            let target = form_urlencoded::Serializer::new(String::new())
                .extend_pairs(selectors)
                .extend_pairs([("limit", PAGE_SIZE), ("continue", &next)])
                .finish();
            let target = format!("{path}?{target}");
            let text = self.send(Method::GET, &target, Vec::new()).await?;
            let page: Page<T> = serde_json::from_str(&text)?;
            let is_found = page.items.iter().flatten().any(wanted);
            items.extend(page.items.into_iter().flatten());
            next = page.metadata.next;
            if is_found || next.is_empty() {
                return Ok(items);
            }
        }
    }

    pub(crate) async fn list<T: DeserializeOwned>(
        &self,
        path: &str,
        selectors: &[(&str, &str)],
    ) -> Result<Vec<T>, Error> {
        self.list_until(path, selectors, |_| false).await
    }

    pub(super) async fn create(&self, path: &str, object: &Value) -> Result<(), Error> {
        let body = object.to_string().into_bytes();
        self.send(Method::POST, path, body).await.map(drop)
    }

    /// Deletes an object at once, if it exists.
    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        let target = format!("{path}?gracePeriodSeconds=0");
        match self.send(Method::DELETE, &target, Vec::new()).await {
            Ok(_) | Err(Error::NotFound(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    pub(super) async fn exec(
        &self,
        namespace: &str,
        pod: &str,
        command: Vec<String>,
        parameters: &AttachParams,
    ) -> Result<AttachedProcess, Error> {
        let pods = kube::Api::<Pod>::namespaced(self.0.clone(), namespace);
        let process = timeout(TIMEOUT, pods.exec(pod, command, parameters)).await;
        Ok(process.map_err(|_| Error::Timeout(TIMEOUT))??)
    }

    async fn send(&self, method: Method, target: &str, body: Vec<u8>) -> Result<String, Error> {
        let request = Request::builder()
            .method(method)
            .uri(target)
            .header(CONTENT_TYPE, "application/json")
            .body(body)
            .map_err(kube::Error::HttpError)?;
        let response = timeout(TIMEOUT, self.0.request_text(request)).await;
        Ok(response.map_err(|_| Error::Timeout(TIMEOUT))??)
    }
}

/// The path of the pods of a namespace.
pub(super) fn pods_path(namespace: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/pods")
}

/// Whether `text` can be the name of an object, and thus a part of a path or of a selector.
pub(super) fn is_name(text: &str) -> bool {
    let is_alphanumeric = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    text.starts_with(is_alphanumeric)
        && text.chars().all(|c| is_alphanumeric(c) || "-.".contains(c))
}
