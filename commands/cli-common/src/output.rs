//! What commands print, and how they end. All text from outside of this program is escaped here.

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

use crate::colour;

/// Lines are not wrapped to less than this.
const MIN_COLUMNS: usize = 40;
/// If there is less space in the line of a table, the last column is on the next line.
const MIN_LAST_COLUMN: usize = 14;
/// Of the lines that continue a row of a table.
const ROW_INDENT: &str = "    ";
/// The exit code of clap for a wrong command line.
const EXIT_USAGE: u8 = 2;
/// Exit codes of `sysexits.h`.
const EX_DATAERR: u8 = 65;
const EX_UNAVAILABLE: u8 = 69;
const EX_CONFIG: u8 = 78;

static IS_PIPE_BROKEN: AtomicBool = AtomicBool::new(false);

/// The exit code of a command that has done its work, or why it has not.
pub type Result<T = ExitCode> = std::result::Result<T, Failure>;

/// A message for stderr, and an exit code.
#[derive(Debug)]
pub struct Failure {
    message: String,
    code: u8,
}

impl Failure {
    /// With the exit code 1.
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

    /// The same for an error that must not have the exit code 1.
    pub fn into_unavailable(self) -> Self {
        Self::unavailable(self.message)
    }

    /// A file or a name that the user has passed is invalid.
    pub fn invalid_input(error: impl Display) -> Self {
        Self {
            code: EX_DATAERR,
            ..Self::new(error)
        }
    }

    /// An argument of the command is invalid.
    pub fn usage(error: impl Display) -> Self {
        Self {
            code: EXIT_USAGE,
            ..Self::new(error)
        }
    }

    /// The configuration is invalid.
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

    /// Prints the message.
    pub fn report(self) -> ExitCode {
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

/// Prints a message to stderr. If this fails, there is no other place to report it.
pub fn print_error(message: &str) {
    writeln!(io::stderr(), "heddle: {}", escape(message)).ok();
}

/// Prints lines of text. Use [`wrapped`] for texts that could contain a line feed from outside.
pub fn print(text: &str) -> Result<()> {
    let lines: Vec<_> = text.split('\n').map(escape).collect();
    print_verbatim(&lines.join("\n"))
}

/// As [`print()`], with labels and states in colour on a terminal.
pub fn print_in_colour(text: &str) -> Result<()> {
    if !colour::is_wanted() {
        return print(text);
    }
    let mut lines = text
        .split('\n')
        .map(|line| colour::highlight(&escape(line)));
    print_verbatim(&lines.join("\n"))
}

/// Prints a text that this program has generated. If the reader has closed the pipe, as `head` does, the rest is discarded.
pub fn print_verbatim(text: &str) -> Result<()> {
    let mut stdout = io::stdout().lock();
    match writeln!(stdout, "{text}").and_then(|()| stdout.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            Err(Failure::new(format!("cannot write to stdout: {error}")))
        }
        result => {
            IS_PIPE_BROKEN.fetch_or(result.is_err(), Ordering::Relaxed);
            Ok(())
        }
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
        if poll(&mut polled, PollTimeout::ZERO).is_ok()
            && polled[0]
                .revents()
                .is_some_and(|events| events.contains(PollFlags::POLLERR))
        {
            return true;
        }
    }
    IS_PIPE_BROKEN.load(Ordering::Relaxed)
}

/// Runs a command on this thread, and reports its failure.
pub fn block_on(command: impl Future<Output = Result>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        // Most blocking jobs belong to the start. Their threads would idle for ten seconds.
        .thread_keep_alive(Duration::from_secs(1))
        .build();
    let result = match runtime {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => Err(error.into()),
    };
    result.unwrap_or_else(Failure::report)
}

/// How a command prints its result.
#[derive(Clone, Copy, Debug, Args)]
pub struct Format {
    /// Print JSON, as `-o json`
    #[arg(long, conflicts_with = "output")]
    json: bool,
    /// Print a document, or lines that are longer than the terminal
    #[arg(short, long, value_name = "FORMAT")]
    output: Option<Output>,
    /// The width of the terminal of the kubectl plugin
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
    /// Whether the output is for people.
    pub fn is_text(self) -> bool {
        !self.json && matches!(self.output, None | Some(Output::Wide))
    }

    /// Prints a document, or else the text for people, which `text` wraps to the given number of columns.
    pub fn print<T: Serialize + ?Sized>(
        self,
        value: &T,
        text: impl FnOnce(&T, usize) -> String,
    ) -> Result<()> {
        match self.output {
            _ if self.json => print(&serde_json::to_string_pretty(value)?),
            Some(Output::Json) => print(&serde_json::to_string_pretty(value)?),
            Some(Output::Yaml) => print(serde_saphyr::to_string(&value)?.trim_end()),
            Some(Output::Wide) => print_in_colour(text(value, usize::MAX).trim_end()),
            None => print_in_colour(
                text(
                    value,
                    self.columns
                        .or_else(terminal_columns)
                        .map_or(usize::MAX, |columns| columns.max(MIN_COLUMNS)),
                )
                .trim_end(),
            ),
        }
    }
}

/// The width of the terminal. A pipe or a file has none, so lines are not wrapped there.
pub fn terminal_columns() -> Option<usize> {
    terminal_size_of(io::stdout()).map(|(Width(columns), _)| columns.into())
}

/// The exit code of a command that finds problems.
pub fn exit_code(is_good: bool) -> ExitCode {
    match is_good {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

/// In at most four columns. Scripts search the output for these words.
pub fn label(severity: Severity) -> &'static str {
    match severity {
        Severity::Ok => "ok",
        Severity::Warning => "note",
        Severity::Error => "BAD",
    }
}

/// Escapes a text and wraps it to a width. The lines after the first are indented by the length of `head`. A long word is not broken, so that
/// it can be copied.
pub fn wrapped(columns: usize, head: &str, text: &str) -> String {
    let head = escape(head);
    let indent = " ".repeat(head.chars().count());
    let options = textwrap::Options::new(columns)
        .initial_indent(&head)
        .subsequent_indent(&indent)
        .break_words(false)
        .word_splitter(textwrap::WordSplitter::NoHyphenation);
    textwrap::fill(&escape(text), options)
}

/// A round trip time, as the status page shows it.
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

/// Rows with aligned columns. The last column is wrapped. A column for which the line has no space begins a further line.
pub fn table<const N: usize>(columns: usize, rows: &[[String; N]]) -> String {
    let widths: [usize; N] = std::array::from_fn(|column| {
        let widths = rows.iter().map(|row| row[column].chars().count());
        widths.max().unwrap_or(0)
    });
    let last_cells = rows.iter().filter_map(|row| row.last());
    let words = last_cells.flat_map(|cell| cell.split(' '));
    let last_width = words
        .map(|word| word.chars().count())
        .fold(MIN_LAST_COLUMN + 1, usize::max);
    let mut text = String::new();
    for cells in rows {
        let mut line = String::new();
        let Some((last, others)) = cells.split_last() else {
            continue;
        };
        for (cell, width) in others.iter().zip(widths) {
            if !line.is_empty() && line.chars().count() + width > columns {
                text += line.trim_end();
                text.push('\n');
                ROW_INDENT.clone_into(&mut line);
            }
            line += &format!("{cell:<width$}  ");
        }
        text += &if last.is_empty() {
            line.trim_end().to_owned()
        } else if line.chars().count() + last_width <= columns {
            wrapped(columns, &line, last)
        } else {
            format!(
                "{}\n{}",
                line.trim_end(),
                wrapped(columns, ROW_INDENT, last)
            )
        };
        text.push('\n');
    }
    text
}

/// The stderr of the daemon. `tracing_subscriber` writes each event in one call.
#[derive(Clone, Copy, Debug)]
pub struct EscapedLog<W>(pub W);

impl<W: Write> Write for EscapedLog<W> {
    fn write(&mut self, event: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(event);
        writeln!(self.0, "{}", escape(text.trim_end_matches('\n')))?;
        Ok(event.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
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

    #[test]
    fn names_cannot_add_lines_to_the_log() {
        let mut log = Vec::new();
        EscapedLog(&mut log)
            .write_all(format!("WARN {NAME}\n").as_bytes())
            .unwrap();
        assert_eq!(log, b"WARN pod\\u001b[2J\\u000aok   kernel\n");
    }
}
