//! Numbers, times and lists in messages.

use std::fmt::Display;

use jiff::Timestamp;

/// Longer lists are truncated.
const MAX_LISTED: usize = 8;

/// A number with its noun: `1 flow`, `2 flows`.
pub(crate) fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// A time in whole seconds.
pub(crate) fn time(time: Timestamp) -> String {
    format!("{time:.0}")
}

/// Joins the first [`MAX_LISTED`] items, followed by "and N more" if there are others.
pub(crate) fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    base::short_list(items, MAX_LISTED)
}
