//! Parses the tables in `/proc/net/stat`, which the `procfs` crate does not support. Each table has
//! a line of column names, followed by one line of hexadecimal values per CPU.

/// The values in the column `name`, one per CPU; none if the table lacks that column.
pub fn column(table: &str, name: &str) -> impl Iterator<Item = u64> {
    let mut lines = table.lines();
    let names = lines.next().unwrap_or_default();
    let index = names.split_whitespace().position(|found| found == name);
    lines.filter_map(move |line| u64::from_str_radix(line.split_whitespace().nth(index?)?, 16).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_found_by_name() {
        let table =
            "entries  early_drop drop\n00000000  00000003 0000000a\n00000000  00000003 00000010\n";
        assert_eq!(column(table, "drop").collect::<Vec<_>>(), [10, 16]);
        assert_eq!(column(table, "absent").count(), 0);
        assert_eq!(column("", "drop").count(), 0);
    }
}
