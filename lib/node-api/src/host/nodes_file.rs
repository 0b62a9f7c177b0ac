//! Reads the text of `nodes_file`, within limits that bound the memory needed to parse it.

use std::io;
use std::path::Path;

use cni::files::{self, Limit};

use crate::toml_limits::TomlLimits;

/// For scale: a dual-stack node's entry with both keys has 1 table, 10 values and 47 tokens.
const LIMITS: TomlLimits = TomlLimits {
    tables: 40_000,
    values: 300_000,
    tokens: 1_200_000,
};

/// # Errors
/// If the file cannot be read, is not text, or exceeds a limit.
pub fn read(path: &Path) -> io::Result<String> {
    let text = files::read_text_up_to(path, Limit::Nodes)?;
    LIMITS.check(&text)?;
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read_text(text: &str) -> io::Result<String> {
        let file = tempfile::NamedTempFile::new()?;
        std::fs::write(&file, text)?;
        read(file.path())
    }

    #[test]
    fn file_with_20000_dual_stack_nodes_is_read() {
        let node = "[[node]] # rack 1.2\nname = \"n1.example.org\"\n\
                    endpoints = [\"192.0.2.11\", \"2001:db8::11\"]\n\
                    pod_cidrs = [\"10.32.1.0/24\", \"fd00:32:0:1::/64\"]\n\
                    wireguard_key = \"a\"\npublic_key = \"b\"\n\n";
        let text = node.repeat(20_000);
        assert!(read_text(&text).unwrap() == text);
    }

    #[test]
    fn file_above_a_limit_is_rejected() {
        for (part, count, expected) in [
            (
                "a.",
                LIMITS.tables,
                "40001 TOML tables, the maximum is 40000",
            ),
            ("a={", LIMITS.tables, "tables"),
            (" [[node]]\n", LIMITS.tables, "tables"),
            ("1,", LIMITS.values, "values"),
            ("a=[", LIMITS.values / 2, "values"),
            // The end of the file is also a token.
            ("\n", LIMITS.tokens - 1, "tokens"),
        ] {
            assert!(read_text(&part.repeat(count)).is_ok(), "{part}");
            let error = read_text(&part.repeat(count + 1)).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
