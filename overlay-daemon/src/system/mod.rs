//! What all parts of the daemon need from this host: files and the access to them, clocks, timers, sockets, the names of processes that
//! hold a port, and the service manager.

pub mod access;
pub mod clocks;
pub mod files;
pub mod port_holder;
pub mod service_manager;
pub mod sockets;
pub mod ticks;
