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
    let mut items = items.into_iter();
    let listed = items.by_ref().take(MAX_LISTED).map(|item| item.to_string());
    let listed = listed.collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}
