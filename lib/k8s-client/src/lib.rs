//! Access to the Kubernetes API server: one client, and a watch for each subscription, so that no
//! subscriber delays another.
//!
//! A feature defines a model with the fields that it uses ([`Resource`]), subscribes with
//! [`Client::subscribe`], and applies the [`Event`]s. Paging, back-off, dead connections, a
//! restored etcd and the copy on disk are handled here.
//!
//! # Terms
//! - *model*: a feature's own type for an object, with only the fields that the feature uses
//! - *scope*: which objects of a kind to watch: all, or only those that match a field selector
//! - *version*: a Kubernetes resource version
//! - *reflector*: the task that lists and watches one kind for a subscription
//! - *journal*: an on-disk cache of one kind, which only some subscriptions have
//! - *absent* kind: an optional kind that the server doesn't have, such as a custom resource that
//!   is not installed
//! - *endpoints*: the addresses of the API servers in the Service `default/kubernetes`
//! - *active server*: the one of several servers that is in use. Deactivating it closes all
//!   connections to it.
//!
//! # Layout
//! - `client`, `kind`, `subscription`, `error`, `backoff`: what features use
//! - `reflector`, `messages`: the list and watch of one kind
//! - `journal`: the on-disk cache
//! - `transport`, `connections`: requests with time limits, HTTP/2 or HTTP/1.1
//! - `kubeconfig`: the server's address and the credentials
//! - `servers`, `active_server`, `endpoints`: failover between several servers, and the endpoints
//!   of `default/kubernetes`
//! - `testing`: a scripted server

mod active_server;
mod backoff;
mod client;
mod connections;
mod endpoints;
mod error;
mod journal;
mod kind;
mod kubeconfig;
mod messages;
mod reflector;
mod servers;
mod subscription;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod transport;

pub use backoff::Backoff;
pub use client::{Client, ObjectEvent};
pub use endpoints::Endpoints;
pub use error::{ApiError, ErrorKind, Failure};
pub use journal::stored_objects;
pub use kind::{Identity, Key, Kind, Resource, Scope};
pub use kubeconfig::check_kubeconfig;
#[cfg(feature = "testing")]
pub use messages::objects_in;
pub use subscription::{Event, Subscription};
