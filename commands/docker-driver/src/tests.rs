//! The driver between a fake Docker, which makes its calls and serves its API, and a fake host.

mod addresses;
mod fake_docker;
mod fake_host;
mod lifecycle;
mod networks;
mod ports;
