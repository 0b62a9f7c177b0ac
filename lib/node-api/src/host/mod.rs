//! What the daemon and the commands both read from this host.

pub mod access;
pub mod forwarding;
pub mod identity;
pub mod leases;
pub mod pod_name;
pub mod resolver_files;
pub mod source_check;
