//! Shortens long lists for use in messages.

use std::fmt::Display;

/// Joins the first `limit` items with commas, followed by "and N more" if there are others.
pub fn short_list(items: impl IntoIterator<Item = impl Display>, limit: usize) -> String {
    let mut items = items.into_iter();
    let listed = items.by_ref().take(limit).map(|item| item.to_string());
    let listed = listed.collect::<Vec<_>>().join(", ");
    match items.count() {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_items_beyond_the_limit_are_counted() {
        assert_eq!(short_list(["a", "b"], 2), "a, b");
        assert_eq!(short_list(["a", "b", "c"], 2), "a, b and 1 more");
    }
}
