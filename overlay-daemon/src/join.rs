//! Admission of new nodes by tokens. `docs/operate/hosts.md` describes the commands.
//!
//! ```text
//! new node                                        issuer, on TCP `gossip_port` if it has a token
//!    │──── TLS 1.3 ──────────────────────────────────▶│
//!    │◀─── public key, with the token's fingerprint ──│
//!    │──── secret of the token, node name ───────────▶│  compares the hash, counts the use
//!    │◀─── cluster-wide keys of the configuration ────│
//! ```
//!
//! # Layout
//! - `routes`: local API endpoints for `heddle token` and `heddle leave`
//! - `issuer`, `store`, `admission`: the listener, this node's tokens, and the reply to a new node
//! - `applicant`: whether a host is new, replaces a node, or is already a member
//! - `client`: the new node's side of the exchange
//! - `dial_back`, `families`: whether the new node is behind NAT, and which addresses it uses to
//!   reach the electors
//! - `tunnels`: whether the new node needs WireGuard
//! - `vpn`: whether the new node reaches the issuer through a VPN
//! - `expiry`: token lifetimes
//! - `messages`, `tls`, `token`: shared by both sides
//!
//! # Terms
//! See [`crate::membership`]. The *issuer* is the node that created the token.

mod admission;
mod applicant;
mod client;
mod dial_back;
mod expiry;
mod families;
#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
mod issuer;
mod messages;
mod reservations;
mod routes;
mod store;
mod tls;
mod token;
mod tunnels;
mod vpn;

use axum::Router;
use node_api::config::MembershipKind;

pub use self::client::{Introduction, preview_admission, request_admission};
pub use self::dial_back::find_public_address;
use self::issuer::Issuer;
pub use self::messages::{Admission, AdmittedAs, CLUSTER_KEYS};
pub use self::token::{InvalidToken, Token};
pub use self::tunnels::TunnelNeed;
pub use self::vpn::{VpnToIssuer, vpn_to_issuer};
use crate::core::produces;
use crate::core::{Context, Error, Feature, State};

produces!(Join: issuer::IssuerCommand);

const MAX_QUEUED_COMMANDS: usize = 8;

#[derive(Debug)]
pub struct Join;

impl Feature for Join {
    fn start(&self, context: &mut Context) -> Result<(), Error> {
        if context.config.membership == MembershipKind::Gossip {
            let commands = context.state.open_queue(MAX_QUEUED_COMMANDS);
            let issuer = Issuer::new(context.config.clone(), context.state.clone());
            context.spawn_endless(issuer.run(commands));
        }
        Ok(())
    }

    fn routes(&self) -> Router<State> {
        routes::routes()
    }
}
