//! Reads a kubeconfig as kubectl does, and reaches its server. The daemon and the kubectl plugin use it, on any operating system.
//!
//! # Layout
//! - `login`: the client of the plugin
//! - [`dialer`], [`proxy`], [`link`]: TCP, proxies and TLS
//! - `credentials`, `credential_plugin`, `certificate`: what a client presents
//! - [`kubeconfig`], [`documents`]: the files

mod certificate;
mod credential_plugin;
mod credentials;
pub mod dialer;
pub mod documents;
pub mod kubeconfig;
pub mod link;
mod login;
pub mod proxy;

pub use credentials::{Credentials, Sender};
pub use login::Login;
