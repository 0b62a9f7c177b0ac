//! Namespaces, pods and policies of a fake API server, which lists and watches them.
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

/// How often a list that is held back checks whether it is released.
const HOLD_INTERVAL: Duration = Duration::from_millis(10);

/// A watch, or a page of a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectRequest {
    pub plural: String,
    pub is_watch: bool,
    /// The node of `fieldSelector=spec.nodeName=NODE`; `None` for all objects.
    pub node: Option<String>,
    /// The namespace in the path; `None` for all objects.
    pub namespace: Option<String>,
}

impl ObjectRequest {
    fn selects(&self, plural: &str, object: &Value) -> bool {
        let is_on = |node: &String| object["spec"]["nodeName"] == **node;
        let is_in = |namespace: &String| object["metadata"]["namespace"] == **namespace;
        self.plural == plural
            && self.node.as_ref().is_none_or(is_on)
            && self.namespace.as_ref().is_none_or(is_in)
    }
}

#[derive(Debug, Default)]
struct Inner {
    version: u64,
    /// The version of the last change by plural.
    versions: BTreeMap<String, u64>,
    /// By plural and `namespace/name`.
    objects: BTreeMap<(String, String), Value>,
    /// Deleted objects with their plurals, for a watch that resumes.
    deleted: Vec<(String, Value)>,
    watches: Vec<(ObjectRequest, UnboundedSender<Bytes>)>,
    requests: Vec<ObjectRequest>,
    /// Plurals whose lists without a field selector are not answered yet.
    held: BTreeSet<String>,
    /// Plurals whose requests get 403.
    forbidden: BTreeSet<String>,
}

/// The objects. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct FakeObjects(Arc<Mutex<Inner>>);

impl FakeObjects {
    /// Adds or replaces an object. `plural` is its kind in URLs, such as `pods`.
    pub fn set(&self, plural: &str, mut object: Value) {
        self.locked(|inner| {
            inner.set_next_version(plural, &mut object);
            let key = (plural.to_owned(), key(&object));
            let previous = inner.objects.remove(&key);
            inner.notify(plural, previous.as_ref(), Some(&object));
            inner.objects.insert(key, object);
        });
    }

    /// Deletes the object `namespace/name`.
    pub fn delete(&self, plural: &str, name: &str) {
        self.locked(|inner| {
            let object = inner.objects.remove(&(plural.to_owned(), name.to_owned()));
            if let Some(mut object) = object {
                inner.set_next_version(plural, &mut object);
                inner.notify(plural, Some(&object), None);
                inner.deleted.push((plural.to_owned(), object));
            }
        });
    }

    pub fn all(&self, plural: &str) -> Vec<Value> {
        self.locked(|inner| inner.all(plural).cloned().collect())
    }

    /// The resource version of the last change of a kind, also if it was a deletion.
    pub fn version(&self, plural: &str) -> u64 {
        self.locked(|inner| inner.versions.get(plural).copied().unwrap_or_default())
    }

    /// As [`FakeObjects::version`], for the objects with this `spec.nodeName`.
    pub fn version_on(&self, plural: &str, node: &str) -> u64 {
        self.locked(|inner| {
            let deleted = inner.deleted.iter().filter(|(kind, _)| kind == plural);
            inner
                .all(plural)
                .chain(deleted.map(|(_, object)| object))
                .filter(|object| object["spec"]["nodeName"] == node)
                .filter_map(version_of)
                .max()
                .unwrap_or_default()
        })
    }

    /// All requests so far, in the order of their arrival.
    pub fn requests(&self) -> Vec<ObjectRequest> {
        self.locked(|inner| inner.requests.clone())
    }

    /// The watches that their clients have not closed.
    pub fn open_watches(&self) -> Vec<ObjectRequest> {
        self.locked(|inner| {
            let open = inner.watches.iter().filter(|(_, watch)| !watch.is_closed());
            open.map(|(request, _)| request.clone()).collect()
        })
    }

    /// Holds back the answers to lists of a kind that have no field selector, until
    /// [`FakeObjects::release`].
    pub fn hold_lists(&self, plural: &str) {
        self.locked(|inner| inner.held.insert(plural.to_owned()));
    }

    /// Ends the watches of a kind, and answers its requests with 403 until
    /// [`FakeObjects::release`].
    pub fn forbid(&self, plural: &str) {
        self.locked(|inner| {
            inner.forbidden.insert(plural.to_owned());
            inner
                .watches
                .retain(|(request, _)| request.plural != plural);
        });
    }

    /// Serves a kind normally again.
    pub fn release(&self, plural: &str) {
        self.locked(|inner| {
            inner.held.remove(plural);
            inner.forbidden.remove(plural);
        });
    }

    pub(super) fn routes(&self) -> Router {
        Router::new()
            .route("/api/v1/{plural}", get(list_or_watch))
            .route("/apis/networking.k8s.io/v1/{plural}", get(list_or_watch))
            .route("/apis/apps/v1/{plural}", get(list_or_watch))
            .route("/apis/discovery.k8s.io/v1/{plural}", get(list_or_watch))
            .route(
                "/apis/policy.networking.k8s.io/v1alpha2/{plural}",
                get(list_or_watch_custom),
            )
            .route("/apis/apiextensions.k8s.io/v1/{plural}", get(list_or_watch))
            .route("/api/v1/namespaces/{namespace}/events", post(create_event))
            .route(
                "/api/v1/namespaces/kube-system/services",
                get(system_services),
            )
            .with_state(self.clone())
    }

    fn locked<T>(&self, f: impl FnOnce(&mut Inner) -> T) -> T {
        f(&mut self.0.lock())
    }
}

fn key(object: &Value) -> String {
    let metadata = &object["metadata"];
    let text = |field: &str| metadata[field].as_str().unwrap_or_default();
    format!("{}/{}", text("namespace"), text("name"))
}

fn version_of(object: &Value) -> Option<u64> {
    object["metadata"]["resourceVersion"].as_str()?.parse().ok()
}

fn line(event: &str, object: &Value) -> Bytes {
    Bytes::from(format!("{}\n", json!({"type": event, "object": object})))
}

impl Inner {
    fn set_next_version(&mut self, plural: &str, object: &mut Value) {
        self.version += 1;
        self.versions.insert(plural.to_owned(), self.version);
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
    }

    fn all(&self, plural: &str) -> impl Iterator<Item = &Value> {
        let objects = self.objects.iter();
        objects
            .filter(move |((kind, _), _)| kind == plural)
            .map(|(_, object)| object)
    }

    /// An object that enters or leaves the selection of a watch is added or deleted for it.
    fn notify(&mut self, plural: &str, old: Option<&Value>, new: Option<&Value>) {
        self.watches.retain(|(request, watch)| {
            let selected = |object: &&Value| request.selects(plural, object);
            let line = match (old.filter(selected), new.filter(selected)) {
                (None, None) => return true,
                (None, Some(new)) => line("ADDED", new),
                (Some(_), Some(new)) => line("MODIFIED", new),
                (Some(old), None) => line("DELETED", new.unwrap_or(old)),
            };
            watch.send(line).is_ok()
        });
    }

    /// Sends the objects that were changed or deleted between the list, or the previous watch, and
    /// this one.
    fn send_changes_after(
        &self,
        version: u64,
        request: &ObjectRequest,
        watch: &UnboundedSender<Bytes>,
    ) {
        let deleted = self
            .deleted
            .iter()
            .filter(|(plural, object)| request.selects(plural, object));
        let mut changed: Vec<_> = self
            .selected(request)
            .map(|object| ("MODIFIED", object))
            .chain(deleted.map(|(_, object)| ("DELETED", object)))
            .filter(|(_, object)| version_of(object) > Some(version))
            .collect();
        changed.sort_by_key(|(_, object)| version_of(object));
        for (event, object) in changed {
            let _ = watch.send(line(event, object));
        }
    }

    fn selected(&self, request: &ObjectRequest) -> impl Iterator<Item = &Value> {
        self.all(&request.plural)
            .filter(|object| request.selects(&request.plural, object))
    }

    /// The response to a list with the parameters `limit` and `continue`. The `continue` token is
    /// the index of the first object of the page.
    fn list(&self, request: &ObjectRequest, query: &HashMap<String, String>) -> Value {
        let number = |key: &str| query.get(key).and_then(|text| text.parse::<usize>().ok());
        let first = number("continue").unwrap_or_default();
        let limit = number("limit").unwrap_or(usize::MAX);
        let mut objects = self.selected(request).skip(first);
        let items: Vec<_> = objects.by_ref().take(limit).collect();
        let mut metadata = json!({"resourceVersion": self.version.to_string()});
        if objects.next().is_some() {
            metadata["continue"] = (first + limit).to_string().into();
        }
        json!({"kind": "List", "apiVersion": "v1", "metadata": metadata, "items": items})
    }
}

async fn system_services(
    State(objects): State<FakeObjects>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    respond(
        objects,
        Some("kube-system".into()),
        "services".into(),
        query,
    )
    .await
}

async fn create_event(State(objects): State<FakeObjects>, Json(event): Json<Value>) -> StatusCode {
    objects.set("events", event);
    StatusCode::CREATED
}

/// The API server knows a kind as soon as its CustomResourceDefinition exists.
async fn list_or_watch_custom(
    objects: State<FakeObjects>,
    plural: Path<String>,
    query: Query<HashMap<String, String>>,
) -> Response {
    let definitions = objects.all("customresourcedefinitions");
    let mut definitions = definitions.iter();
    if !definitions.any(|definition| definition["spec"]["names"]["plural"] == **plural) {
        return (StatusCode::NOT_FOUND, "404 page not found").into_response();
    }
    list_or_watch(objects, plural, query).await
}

async fn list_or_watch(
    State(objects): State<FakeObjects>,
    Path(plural): Path<String>,
    Query(query): Query<HashMap<String, String>>,
) -> Response {
    respond(objects, None, plural, query).await
}

async fn respond(
    objects: FakeObjects,
    namespace: Option<String>,
    plural: String,
    query: HashMap<String, String>,
) -> Response {
    let node = query
        .get("fieldSelector")
        .and_then(|selector| selector.strip_prefix("spec.nodeName="));
    let request = ObjectRequest {
        plural: plural.clone(),
        is_watch: query.contains_key("watch"),
        node: node.map(str::to_owned),
        namespace,
    };
    objects.locked(|inner| inner.requests.push(request.clone()));
    if objects.locked(|inner| inner.forbidden.contains(&plural)) {
        let message = format!("{plural} is forbidden");
        let status = json!({"kind": "Status", "status": "Failure", "message": message, "reason": "Forbidden", "code": 403});
        return (StatusCode::FORBIDDEN, Json(status)).into_response();
    }
    if !request.is_watch {
        while node.is_none() && objects.locked(|inner| inner.held.contains(&plural)) {
            tokio::time::sleep(HOLD_INTERVAL).await;
        }
        return Json(objects.locked(|inner| inner.list(&request, &query))).into_response();
    }
    let (sender, receiver) = unbounded_channel();
    let after = query
        .get("resourceVersion")
        .and_then(|text| text.parse().ok());
    objects.locked(|inner| {
        inner.send_changes_after(after.unwrap_or_default(), &request, &sender);
        inner.watches.push((request, sender));
    });
    let events = futures_util::stream::unfold(receiver, |mut receiver| async {
        let bytes = receiver.recv().await?;
        Some((Ok::<_, Infallible>(bytes), receiver))
    });
    Body::from_stream(events).into_response()
}
