//! Logging for the daemon, the controller and the Docker driver.

mod filter;

use std::env;
use std::io::{self, Write};

use base::escape;
use cli_common::journal::{self, Priority};
use node_api::config::LogFormat;
use tracing::{Level, Metadata, warn};
use tracing_subscriber::fmt::MakeWriter;

use self::filter::Filter;

/// Sends the log to stderr, filtered by `HEDDLE_LOG`. A mistake in that variable is only logged, so
/// that it can't keep a node from starting.
pub fn start(format: LogFormat) {
    let value = env::var_os("HEDDLE_LOG").unwrap_or_default();
    let filter = Filter::parse(&value.to_string_lossy(), module_path!());
    let log = tracing_subscriber::fmt()
        .with_env_filter(filter.directives.as_str())
        .with_ansi(false)
        .with_writer(Stderr {
            is_journal: journal::is_stderr(),
        });
    match format {
        LogFormat::Text => log.init(),
        LogFormat::Json => log.json().init(),
    }
    for directive in filter.unknown {
        warn!("HEDDLE_LOG has the unknown level {directive:?}: use error, warn, info or debug");
    }
}

struct Stderr {
    is_journal: bool,
}

impl MakeWriter<'_> for Stderr {
    type Writer = Line<io::Stderr>;

    fn make_writer(&self) -> Self::Writer {
        Line {
            output: io::stderr(),
            priority: None,
        }
    }

    fn make_writer_for(&self, metadata: &Metadata<'_>) -> Self::Writer {
        let priority = match *metadata.level() {
            Level::ERROR => Priority::Error,
            Level::WARN => Priority::Warning,
            Level::INFO => Priority::Info,
            _ => Priority::Debug,
        };
        Line {
            output: io::stderr(),
            priority: self.is_journal.then_some(priority),
        }
    }
}

/// Writes an event as one escaped line. `tracing_subscriber` passes each event in a single call.
struct Line<W> {
    output: W,
    priority: Option<Priority>,
}

impl<W: Write> Write for Line<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let mut line = self.priority.map(Priority::prefix).unwrap_or_default();
        line += &escape(String::from_utf8_lossy(event).trim_end_matches('\n'));
        line.push('\n');
        self.output.write_all(line.as_bytes())?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_add_lines_or_priorities() {
        let mut line = Line {
            output: Vec::new(),
            priority: Some(Priority::Warning),
        };
        line.write_all(b"WARN pod\x1b[2J\n<0>kernel\n").unwrap();
        assert_eq!(line.output, b"<4>WARN pod\\u001b[2J\\u000a<0>kernel\n");
    }
}
