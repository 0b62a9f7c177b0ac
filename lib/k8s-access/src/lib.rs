//! Reads a kubeconfig the way kubectl does and connects to its API server. Shared by the daemon and
//! the kubectl plugin, so it works on any operating system.
//!
//! # Layout
//! - `login`: the kubectl plugin's client
//! - `sender`: adds the server's URL and the credentials to each request
//! - [`dialer`], [`proxy`], [`link`], `trust`, [`x509`], `cryptography`: TCP, proxies and TLS
//! - `credentials`: keeps the client's `identity` and `certificate` up to date
//! - `credential_plugin`, `auth_provider`, `subprocess`: programs that issue credentials
//! - `config`: the server and user settings
//! - [`kubeconfig`], [`documents`]: reading and parsing the files

mod auth_provider;
mod certificate;
mod config;
mod credential_plugin;
mod credentials;
mod cryptography;
pub mod dialer;
pub mod documents;
mod identity;
pub mod kubeconfig;
pub mod link;
mod login;
pub mod proxy;
mod sender;
mod subprocess;
mod trust;
pub mod x509;

pub use certificate::ClientCertificate;
pub use config::Config;
pub use credentials::Credentials;
pub use cryptography::tls_provider;
pub use login::{Client, Login};
pub use sender::{Sender, sender};
pub use trust::Trust;
