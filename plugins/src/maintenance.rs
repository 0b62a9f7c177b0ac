//! Maintenance that spans all plugins: [`repair`] restores their rules after a firewall reload, and
//! [`vanished`] removes the rules of pods that went away without a DEL.

pub mod repair;
pub mod vanished;
