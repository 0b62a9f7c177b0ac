//! Access to the Kubernetes API server: one client, and one watch for each kind, shared by its subscribers.
//!
//! A feature defines a model with the fields that it uses ([`Resource`]), subscribes with [`Client::subscribe`], and applies the
//! [`Event`]s. Paging, back-off, dead connections and a restored etcd are handled here.
//!
//! # Layout
//! - `client`, `kind`, `subscription`, `error`, `backoff`: what features use
//! - `reflector`, `subscribers`, `messages`: the list and watch of one kind
//! - `transport`, `connections`, `dialer`: requests with time limits, HTTP/2 or HTTP/1.1, TCP and TLS
//! - `kubeconfig`, `proxy`, `token_file`: the address of the server and the credentials
//! - `operator`: the client of `kubectl heddle`
//! - `servers`, `turn`, `endpoints`: failover between several servers, and the endpoints of `default/kubernetes`
//! - `testing`: a scripted server

mod backoff;
mod client;
mod connections;
mod dialer;
mod endpoints;
mod error;
mod kind;
mod kubeconfig;
mod messages;
mod operator;
mod proxy;
mod reflector;
mod servers;
mod subscribers;
mod subscription;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod token_file;
mod transport;
mod turn;

pub use backoff::Backoff;
pub use client::Client;
pub use endpoints::Endpoints;
pub use error::{ApiError, ErrorKind, Failure};
pub use kind::{Identity, Key, Kind, Resource, Scope};
pub use kubeconfig::check_kubeconfig;
#[cfg(feature = "testing")]
pub use messages::objects_in;
pub use operator::Login;
pub use subscription::{Event, Subscription};
