//! The options that select flows by time.

use clap::Args;
use flows::Filter;
use jiff::{SignedDuration, Span, SpanRelativeTo, Timestamp};

/// A period, which is open at an end without an option.
#[derive(Clone, Copy, Debug, Args)]
pub struct Period {
    /// Only flows with a connection since this time: an age like 10m or 2d, or 2030-01-31T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only flows with a connection until this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<Timestamp>,
}

impl Period {
    /// The filter with only this condition.
    pub fn filter(self) -> Filter {
        Filter {
            since: self.since,
            until: self.until,
            ..Filter::default()
        }
    }
}

fn parse_time(text: &str) -> std::result::Result<Timestamp, &'static str> {
    let ago = || {
        Timestamp::now()
            .checked_sub(parse_duration(text).ok()?)
            .ok()
    };
    let remedy = "use an age like 90s, 10m or 2d, or a time like 2030-01-31T12:00:00Z";
    text.parse().ok().or_else(ago).ok_or(remedy)
}

pub(crate) fn parse_duration(text: &str) -> Result<SignedDuration, &'static str> {
    let span = if text == "0" {
        Ok(Span::new())
    } else {
        text.parse()
    };
    span.and_then(|span: Span| span.abs().to_duration(SpanRelativeTo::days_are_24_hours()))
        .map_err(|_| "use a duration like 90s, 10m or 2d")
}
