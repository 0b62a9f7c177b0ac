//! The requests and responses on the daemon's Unix socket, besides the [status](crate::status).

pub mod electors;
pub mod events;
pub mod names;
pub mod networks;
pub mod reload;
pub mod services;
pub mod tokens;

/// The first value of the parameter `name` in a URL's query string.
fn parameter(query: &str, name: &str) -> Option<String> {
    let (_, value) = form_urlencoded::parse(query.as_bytes()).find(|(key, _)| key == name)?;
    Some(value.into_owned())
}
