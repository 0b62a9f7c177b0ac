//! Parses `HEDDLE_LOG`. On its own, `EnvFilter` treats any unknown word as a module name and turns
//! all other output off, so a typo would silence the log.

use tracing_subscriber::filter::{Directive, LevelFilter};

const DEFAULT_LEVEL: &str = "info";

#[derive(Debug)]
pub struct Filter {
    /// Valid directives for `EnvFilter`, separated by commas.
    pub directives: String,
    /// The directives to warn about.
    pub unknown: Vec<String>,
}

impl Filter {
    /// If there are unknown directives, the filter enables warnings from the `reporter` module so
    /// that it can report them.
    pub fn parse(value: &str, reporter: &str) -> Self {
        let mut directives = Vec::new();
        let mut unknown = Vec::new();
        let parts = value.split(',').map(str::trim);
        for part in parts.filter(|part| !part.is_empty()) {
            let directive = with_standard_level(part);
            let is_valid = directive.parse::<Directive>().is_ok();
            // A lone word is probably a mistyped level. It may also be a crate, so it is kept.
            let is_lone_word = !is_level(&directive) && !directive.contains([':', '=', '[']);
            if !is_valid || is_lone_word {
                unknown.push(part.to_owned());
            }
            if is_valid {
                directives.push(directive);
            }
        }
        let has_level = directives.iter().any(|directive| is_level(directive));
        if directives.is_empty() || (!unknown.is_empty() && !has_level) {
            directives.push(DEFAULT_LEVEL.to_owned());
        }
        if !unknown.is_empty() {
            directives.push(format!("{reporter}=warn"));
        }
        Self {
            directives: directives.join(","),
            unknown,
        }
    }
}

fn is_level(directive: &str) -> bool {
    directive.parse::<LevelFilter>().is_ok()
}

/// Translates syslog's name for the level at the end of a directive.
fn with_standard_level(directive: &str) -> String {
    let start = directive.rfind('=').map_or(0, |index| index + 1);
    let (target, level) = directive.split_at(start);
    let level = match level.to_ascii_lowercase().as_str() {
        "err" => "error",
        "warning" => "warn",
        _ => level,
    };
    format!("{target}{level}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_modules_are_accepted() {
        for (value, expected) in [
            ("", "info"),
            (" , ", "info"),
            ("WARNING", "warn"),
            ("off", "off"),
            ("err, gossip=warning", "error,gossip=warn"),
            ("overlay_daemon::nft", "overlay_daemon::nft"),
        ] {
            let filter = Filter::parse(value, "log");
            assert_eq!(filter.directives, expected);
            assert!(filter.unknown.is_empty(), "{filter:?}");
        }
    }

    #[test]
    fn unknown_levels_are_reported_and_do_not_silence_the_log() {
        for (value, expected, unknown) in [
            ("verbose", "verbose,info,log=warn", "verbose"),
            ("gossip=loud", "info,log=warn", "gossip=loud"),
            ("error,gossip=loud", "error,log=warn", "gossip=loud"),
        ] {
            let filter = Filter::parse(value, "log");
            assert_eq!(filter.directives, expected);
            assert_eq!(filter.unknown, [unknown]);
        }
    }
}
