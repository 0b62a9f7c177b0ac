//! Requests for single objects in a namespace.

use hyper::body::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{Client, FIELD_MANAGER};
use crate::error::Action;
use crate::transport::ANSWER_TIMEOUT;
use crate::{ApiError, Kind};

impl Client {
    /// Reads an object, without a watch.
    ///
    /// # Errors
    /// The server is unreachable, has no such object, or refuses the request.
    pub async fn get<T: DeserializeOwned>(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
    ) -> Result<T, ApiError> {
        let action = Action {
            verb: "get",
            resource: kind.plural(),
        };
        let target = format!("{}/{name}", path(kind, namespace));
        let body = self.transport.get(action, &target, ANSWER_TIMEOUT).await?;
        serde_json::from_slice(&body).map_err(|error| action.unreachable(error))
    }

    /// # Errors
    /// The server is unreachable or refuses the object. It is a conflict if the name is in use.
    pub async fn create(
        &self,
        kind: Kind,
        namespace: &str,
        object: &Value,
    ) -> Result<(), ApiError> {
        let action = Action {
            verb: "create",
            resource: kind.plural(),
        };
        let target = format!("{}?fieldManager={FIELD_MANAGER}", path(kind, namespace));
        self.transport
            .post(action, &target, object.to_string().into())
            .await?;
        Ok(())
    }

    /// Sends a strategic merge patch.
    ///
    /// # Errors
    /// The server is unreachable or refuses the patch. The error is a conflict if the patch's
    /// `resourceVersion` differs from the object's.
    pub async fn patch(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<(), ApiError> {
        let path = format!("{}/{name}", path(kind, namespace));
        self.patch_path(kind.plural(), &path, "", patch).await?;
        Ok(())
    }

    /// Sends a strategic merge patch to the `status` subresource.
    ///
    /// # Errors
    /// As for [`Client::patch`].
    pub async fn patch_namespaced_status(
        &self,
        kind: Kind,
        namespace: &str,
        name: &str,
        patch: &Value,
    ) -> Result<(), ApiError> {
        let resource = format!("{}/status", kind.plural());
        let path = format!("{}/{name}/status", path(kind, namespace));
        self.patch_path(&resource, &path, "", patch).await?;
        Ok(())
    }

    /// Returns the patched object. `options` is appended to the query.
    pub(super) async fn patch_path(
        &self,
        resource: &str,
        path: &str,
        options: &str,
        patch: &Value,
    ) -> Result<Bytes, ApiError> {
        let action = Action {
            verb: "patch",
            resource,
        };
        let target = format!("{path}?fieldManager={FIELD_MANAGER}{options}");
        self.transport
            .patch(action, &target, patch.to_string().into())
            .await
    }
}

/// The path of a kind's objects in one namespace, such as `/api/v1/namespaces/shop/pods`.
fn path(kind: Kind, namespace: &str) -> String {
    let (group, plural) = kind.path.rsplit_once('/').unwrap_or_default();
    let namespace: String = form_urlencoded::byte_serialize(namespace.as_bytes()).collect();
    format!("{group}/namespaces/{namespace}/{plural}")
}
