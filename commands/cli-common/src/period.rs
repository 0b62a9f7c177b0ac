//! The options that select flows by time.

use clap::Args;
use flows::Filter;
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// A time range. An omitted option leaves that end of the range open.
#[derive(Clone, Copy, Debug, Args)]
pub struct Period {
    /// Use only flows with a connection since this time: an age such as 10m or 2d, or a timestamp
    /// such as 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Use only flows with a connection up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
}

impl Period {
    /// Returns a filter that selects by this period only.
    pub fn filter(self) -> Filter {
        Filter {
            since: self.since,
            until: self.until,
            ..Filter::default()
        }
    }
}

/// Parses a timestamp, or an age relative to the current time.
fn parse_time(text: &str) -> Result<Timestamp, &'static str> {
    // We can't tell which form the user meant, so this advice replaces both parsers' errors.
    const REMEDY: &str = "use an age like 90s, 10m or 2d, or a time like 2030-01-31T12:00:00Z";
    if let Ok(time) = text.parse::<Timestamp>() {
        return Ok(time);
    }
    let age = parse_duration(text).map_err(|_| REMEDY)?;
    Timestamp::now().checked_sub(age).map_err(|_| REMEDY)
}

/// Parses a duration such as `90s` or `2d`, and ignores its sign. Only `0` needs no unit.
pub(crate) fn parse_duration(text: &str) -> Result<SignedDuration, &'static str> {
    // This advice replaces jiff's errors, which describe jiff's own formats.
    const REMEDY: &str = "use a duration like 90s, 10m or 2d";
    if text == "0" {
        return Ok(SignedDuration::ZERO);
    }
    let span: Span = text.parse().map_err(|_| REMEDY)?;
    span.abs()
        .to_duration(SpanRelativeTo::days_are_24_hours())
        .map_err(|_| REMEDY)
}
