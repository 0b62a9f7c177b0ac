//! Reads a kubeconfig as kubectl does, and reaches its server. The daemon and the kubectl plugin use it, on any operating system.
//!
//! # Layout
//! - `login`: the client of the plugin
//! - `sender`: completes each request
//! - [`dialer`], [`proxy`], [`link`], `trust`: TCP, proxies and TLS
//! - `credentials`, `credential_plugin`, `auth_provider`, `certificate`: what a client presents
//! - `config`: the server and the user
//! - [`kubeconfig`], [`documents`]: the files

mod auth_provider;
mod certificate;
mod config;
mod credential_plugin;
mod credentials;
pub mod dialer;
pub mod documents;
pub mod kubeconfig;
pub mod link;
mod login;
pub mod proxy;
mod sender;
mod trust;

pub use config::{Config, Trust};
pub use credentials::Credentials;
pub use login::{Client, Login};
pub use sender::{Sender, sender};
