//! This host: the interface to its CNI plugins (conflist, status file, leases, statistics of plugin calls), and its ports.

pub mod cleanup;
pub mod conflist;
pub mod encryption;
pub mod key;
pub mod leases;
pub mod paths;
pub mod plugin_calls;
pub mod ports;
pub mod readiness;
pub mod source_check;
pub mod status_file;
