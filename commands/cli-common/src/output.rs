//! Command output and exit codes. All text that comes from outside this program is escaped here.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base::Fatal;
use base::{Severity, escape};
use clap::{Args, ValueEnum};
use itertools::Itertools;
use serde::Serialize;
use terminal_size::{Width, terminal_size_of};

use crate::journal::{self, Priority};
use crate::{colour, commands};

/// A width that disables wrapping, used for `-o wide`, pipes and files.
pub const UNLIMITED_COLUMNS: usize = usize::MAX;
/// Lines are never wrapped to fewer columns than this.
const MIN_COLUMNS: usize = 40;
/// If a table row has less space left than this, its last column starts on the next line.
const MIN_LAST_COLUMN: usize = 15;
/// Indentation for a table row's continuation lines.
const ROW_INDENT: &str = "    ";
/// clap's exit code for an invalid command line.
const EXIT_USAGE: u8 = 2;
/// Exit codes from `sysexits.h`.
const EX_DATAERR: u8 = 65;
const EX_UNAVAILABLE: u8 = 69;
const EX_CONFIG: u8 = 78;

/// Set once a write to stdout fails because the reader closed the pipe.
static IS_PIPE_BROKEN: AtomicBool = AtomicBool::new(false);

/// A command's exit code, or the failure that kept it from finishing.
pub type Result<T = ExitCode> = std::result::Result<T, Failure>;

/// A message for stderr, and an exit code.
#[derive(Debug)]
pub struct Failure {
    message: String,
    code: u8,
}

impl Failure {
    /// A failure with the exit code 1.
    pub fn new(error: impl Display) -> Self {
        Self {
            message: error.to_string(),
            code: 1,
        }
    }

    /// The daemon, or something on the node that it needs, is not available.
    pub fn unavailable(error: impl Display) -> Self {
        Self {
            code: EX_UNAVAILABLE,
            ..Self::new(error)
        }
    }

    /// Changes the exit code to the one [`Self::unavailable`] uses. This is for commands that
    /// reserve exit code 1 for a negative verdict.
    pub fn into_unavailable(self) -> Self {
        Self::unavailable(self.message)
    }

    /// The user passed an invalid file or name.
    pub fn invalid_input(error: impl Display) -> Self {
        Self {
            code: EX_DATAERR,
            ..Self::new(error)
        }
    }

    /// A command-line argument is invalid.
    pub fn usage(error: impl Display) -> Self {
        Self {
            code: EXIT_USAGE,
            ..Self::new(error)
        }
    }

    pub fn configuration(error: impl Display) -> Self {
        Self {
            code: EX_CONFIG,
            ..Self::new(error)
        }
    }

    /// The daemon or the controller cannot start or continue.
    pub fn fatal(error: Fatal) -> Self {
        match error {
            Fatal::Configuration(problem) => Self::configuration(problem),
            Fatal::Host(problem) => Self::unavailable(problem),
        }
    }

    /// Appends `text` to the message, and keeps the exit code.
    #[must_use]
    pub fn followed_by(mut self, text: &str) -> Self {
        self.message += text;
        self
    }

    /// Prints the message to stderr, and returns the exit code.
    pub fn report(self) -> ExitCode {
        if journal::is_stderr() {
            let _ = write!(io::stderr(), "{}", Priority::Error.prefix());
        }
        print_error(&self.message);
        ExitCode::from(self.code)
    }
}

impl Display for Failure {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str(&self.message)
    }
}

impl<E: std::error::Error> From<E> for Failure {
    fn from(error: E) -> Self {
        Self::new(error)
    }
}

/// Prints a message to stderr.
pub fn print_error(message: &str) {
    // If stderr fails, there is no other place to report it.
    let _ = writeln!(io::stderr(), "heddle: {}", escape(message));
}

/// Prints lines of text. Use [`wrapped`] for external text, which could contain newlines.
pub fn print(text: &str) -> Result<()> {
    let lines: Vec<_> = text.split('\n').map(escape).collect();
    print_verbatim(&lines.join("\n"))
}

/// Like [`print()`], but colours labels and states if stdout is a terminal.
pub fn print_in_colour(text: &str) -> Result<()> {
    if !colour::is_wanted() {
        return print(text);
    }
    let mut lines = text
        .split('\n')
        .map(|line| colour::highlight(&escape(line)));
    print_verbatim(&lines.join("\n"))
}

/// Prints text that this program generated, without escaping it. If the reader has closed the pipe,
/// as `head` does, the rest is discarded.
pub fn print_verbatim(text: &str) -> Result<()> {
    let mut stdout = io::stdout().lock();
    let written = writeln!(stdout, "{text}").and_then(|()| stdout.flush());
    match written {
        Ok(()) => Ok(()),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => {
            IS_PIPE_BROKEN.store(true, Ordering::Relaxed);
            Ok(())
        }
        Err(error) => Err(Failure::new(format!("cannot write to stdout: {error}"))),
    }
}

/// Whether stdout is a pipe that no process reads any more.
pub fn is_reader_gone() -> bool {
    #[cfg(unix)]
    {
        use std::os::fd::AsFd;

        use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

        let stdout = io::stdout();
        let mut polled = [PollFd::new(stdout.as_fd(), PollFlags::empty())];
        // poll(2) detects a closed pipe without writing to it. If the call fails, the next write
        // will notice.
        let events = match poll(&mut polled, PollTimeout::ZERO) {
            Ok(_) => polled[0].revents(),
            Err(_) => None,
        };
        if events.is_some_and(|events| events.contains(PollFlags::POLLERR)) {
            return true;
        }
    }
    IS_PIPE_BROKEN.load(Ordering::Relaxed)
}

/// Runs a command on this thread, and reports its failure.
pub fn block_on(command: impl Future<Output = Result>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // Most blocking jobs run at startup. By default, their threads would then idle for ten
        // seconds.
        .thread_keep_alive(Duration::from_secs(1))
        .build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(command);
            // On Windows, a thread reads the credential plugin's output. If the plugin was killed,
            // one of its children can keep the pipe open, so don't wait for that thread.
            if cfg!(windows) {
                runtime.shutdown_background();
            }
            result
        }
        Err(error) => Err(error.into()),
    };
    result.unwrap_or_else(Failure::report)
}

/// How a command prints its result.
#[derive(Clone, Copy, Debug, Args)]
pub struct Format {
    /// Print JSON (same as `-o json`)
    #[arg(long, conflicts_with = "output")]
    json: bool,
    /// Output format; wide is text without line wrapping
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Output>,
    /// The terminal width, as passed by the kubectl plugin
    #[arg(long, hide = true)]
    columns: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Output {
    Json,
    Yaml,
    Wide,
}

impl Format {
    /// Whether the output is human-readable text.
    pub fn is_text(self) -> bool {
        !self.json && matches!(self.output, None | Some(Output::Wide))
    }

    /// Prints `value` as JSON or YAML if requested. Otherwise prints the result of `text`, which is
    /// passed the number of columns to wrap to.
    pub fn print<T: Serialize + ?Sized>(
        self,
        value: &T,
        text: impl FnOnce(&T, usize) -> String,
    ) -> Result<()> {
        let output = if self.json {
            Some(Output::Json)
        } else {
            self.output
        };
        match output {
            Some(Output::Json) => print(&serde_json::to_string_pretty(value)?),
            Some(Output::Yaml) => print(serde_saphyr::to_string(&value)?.trim_end()),
            Some(Output::Wide) => print_in_colour(text(value, UNLIMITED_COLUMNS).trim_end()),
            None => print_in_colour(text(value, self.width()).trim_end()),
        }
    }

    /// The number of columns to wrap human-readable text to.
    fn width(self) -> usize {
        match self.columns.or_else(terminal_columns) {
            Some(columns) => columns.max(MIN_COLUMNS),
            None => UNLIMITED_COLUMNS,
        }
    }
}

/// The width of the terminal. A pipe or a file has none, so lines are not wrapped there.
pub fn terminal_columns() -> Option<usize> {
    terminal_size_of(io::stdout()).map(|(Width(columns), _)| columns.into())
}

/// The exit code for a command that checks for problems.
pub fn exit_code(is_good: bool) -> ExitCode {
    if is_good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// The label for a severity, at most four letters long. Scripts search the output for these words.
pub fn label(severity: Severity) -> &'static str {
    match severity {
        Severity::Ok => "ok",
        Severity::Warning => "note",
        Severity::Error => "BAD",
    }
}

/// The wording that all commands use for a node's readiness.
pub fn readiness(is_ready: bool) -> &'static str {
    if is_ready { "ready" } else { "not ready" }
}

/// Escapes `text` and wraps it to `columns`. The first line starts with `head`, and the others are
/// indented to match. Commands and long words are never broken, so that they can be pasted: the
/// terminal may still wrap them, but its line breaks are not copied.
pub fn wrapped(columns: usize, head: &str, text: &str) -> String {
    let head = escape(head);
    let indent = " ".repeat(head.chars().count());
    let options = textwrap::Options::new(columns)
        .initial_indent(&head)
        .subsequent_indent(&indent)
        .break_words(false)
        .word_separator(textwrap::WordSeparator::Custom(commands::unbreakable_parts))
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(&escape(text), options)
}

/// Like [`wrapped`], but appends a newline.
pub fn wrapped_line(columns: usize, head: &str, text: &str) -> String {
    wrapped(columns, head, text) + "\n"
}

/// Formats a round-trip time the way the status page does.
pub fn round_trip(microseconds: u64) -> String {
    let milliseconds = Duration::from_micros(microseconds).as_secs_f64() * 1000.0;
    match microseconds {
        ..1000 => format!("{microseconds} µs"),
        1000..10_000 => format!("{milliseconds:.2} ms"),
        _ => format!("{milliseconds:.1} ms"),
    }
}

/// A number with its noun, such as `1 peer` or `2 peers`.
pub fn counted(number: usize, noun: &str) -> String {
    let plural = if number == 1 { "" } else { "s" };
    format!("{number} {noun}{plural}")
}

/// Formats rows with aligned columns, wrapping the last column. A column that doesn't fit on the
/// line starts a new one.
pub fn table<const N: usize>(columns: usize, rows: &[[String; N]]) -> String {
    let widths = column_widths(rows);
    let last_width = min_width_of_last_column(rows);
    let mut text = String::new();
    for cells in rows {
        let Some((last_cell, other_cells)) = cells.split_last() else {
            continue;
        };
        let mut line = String::new();
        for (cell, width) in other_cells.iter().zip(widths) {
            let is_line_full = !line.is_empty() && line.chars().count() + width > columns;
            if is_line_full {
                text += line.trim_end();
                text.push('\n');
                line = ROW_INDENT.to_owned();
            }
            line += &format!("{cell:<width$}  ");
        }
        if last_cell.is_empty() {
            text += line.trim_end();
        } else if line.chars().count() + last_width <= columns {
            text += &wrapped(columns, &line, last_cell);
        } else {
            text += line.trim_end();
            text.push('\n');
            text += &wrapped(columns, ROW_INDENT, last_cell);
        }
        text.push('\n');
    }
    text
}

/// For each column, the number of characters in its longest cell.
pub fn column_widths<const N: usize>(rows: &[[String; N]]) -> [usize; N] {
    std::array::from_fn(|column| {
        let lengths = rows.iter().map(|row| row[column].chars().count());
        lengths.max().unwrap_or(0)
    })
}

/// The space that the last column needs when it is wrapped: its longest word, but at least
/// [`MIN_LAST_COLUMN`].
fn min_width_of_last_column<const N: usize>(rows: &[[String; N]]) -> usize {
    let last_cells = rows.iter().filter_map(|row| row.last());
    let words = last_cells.flat_map(|cell| cell.split(' '));
    words
        .map(|word| word.chars().count())
        .fold(MIN_LAST_COLUMN, usize::max)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "pod\u{1b}[2J\nok   kernel";

    #[test]
    fn names_cannot_add_lines_or_control_sequences() {
        assert_eq!(
            wrapped(80, "ok   ", NAME),
            "ok   pod\\u001b[2J\\u000aok   kernel"
        );
    }

    #[test]
    fn row_with_an_empty_last_cell_is_shown() {
        let rows = [["POD", "PORTS"], ["web", ""]].map(|row| row.map(str::to_owned));
        assert_eq!(table(80, &rows), "POD  PORTS\nweb\n");
    }

    #[test]
    fn table_fits_each_terminal_without_breaking_a_cell() {
        let row = [
            "ip-10-0-142-77.compute.internal",
            "2001:db8:1:2::77",
            "established",
            "10.32.4.0/24, fd12:3456:789a:557::/64",
        ];
        for columns in MIN_COLUMNS..120 {
            let text = table(columns, &[row.map(str::to_owned)]);
            assert!(
                text.lines().all(|line| line.len() <= columns),
                "{columns}:\n{text}"
            );
            assert_eq!(text.split_whitespace().join(" "), row.join(" "));
        }
    }

    #[test]
    fn round_trips_have_the_units_of_the_status_page() {
        assert_eq!(
            [412, 5247, 31_240].map(round_trip),
            ["412 µs", "5.25 ms", "31.2 ms"]
        );
    }
}
