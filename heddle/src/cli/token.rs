//! `heddle token`: asks the daemon of this node to create, list or revoke the tokens with which
//! hosts join.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use cli_common::output::{Failure, Format, Result, print, table};
use hyper::Method;
use local_node::api;
use node_api::config::Config;
use node_api::socket::tokens::ListedToken;
use overlay_daemon::commands::Token;

/// Time units and their lengths in seconds, largest first.
const UNITS: [(char, u32); 4] = [('d', 86_400), ('h', 3600), ('m', 60), ('s', 1)];
/// The number of hex digits in the id of a token.
const ID_LENGTH: usize = 8;

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a join token; hosts can use the token only while this node's daemon is running
    Create(TokenLimits),
    /// List this node's valid tokens, without their secrets
    #[command(alias = "ls")]
    List(Format),
    /// Revoke one of this node's tokens; nodes that joined with it stay in the cluster
    Revoke {
        /// The token's ID from `heddle token list`, or the token itself
        token: String,
    },
}

#[derive(Debug, Args)]
pub struct TokenLimits {
    /// How long the token is valid, such as 90s, 30m, 12h or 7d
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = parse_seconds)]
    ttl: u32,
    /// How many nodes can join with the token [default: unlimited]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    uses: Option<u16>,
}

#[derive(Debug, thiserror::Error)]
#[error("use a positive number followed by s, m, h or d, as in 12h")]
struct InvalidTime;

impl TokenCommand {
    pub async fn run(self, config: &Config) -> Result {
        match self {
            Self::Create(limits) => {
                print(&host_setup::token::create(config, limits.ttl, limits.uses).await?)?
            }
            Self::List(format) => {
                let tokens: Vec<ListedToken> = api::call(config, Method::GET, "/tokens").await?;
                format.print(tokens.as_slice(), list_text)?;
            }
            Self::Revoke { token } => {
                let id = token_id(&token)?;
                api::call::<()>(config, Method::POST, &format!("/revoke-token/{id}")).await?;
                print(&format!("revoked the token {id}"))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

/// Parses a time such as `12h` to a positive number of seconds.
fn parse_seconds(text: &str) -> std::result::Result<u32, InvalidTime> {
    for (unit, unit_seconds) in UNITS {
        let Some(digits) = text.strip_suffix(unit) else {
            continue;
        };
        let number: u32 = digits.parse().map_err(|_| InvalidTime)?;
        return match number.checked_mul(unit_seconds) {
            Some(0) | None => Err(InvalidTime),
            Some(seconds) => Ok(seconds),
        };
    }
    Err(InvalidTime)
}

/// Extracts the id from an argument that is either an id or a whole token.
fn token_id(text: &str) -> Result<String> {
    if text.len() == ID_LENGTH && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(text.to_ascii_lowercase());
    }
    match text.parse::<Token>() {
        Ok(token) => Ok(token.id()),
        // The parser's error would mislead if the user meant an id.
        Err(_) => Err(Failure::new(
            "this is neither a token nor an ID from `heddle token list`",
        )),
    }
}

fn list_text(tokens: &[ListedToken], columns: usize) -> String {
    let mut rows = vec![["ID", "EXPIRES IN", "USES LEFT"].map(String::from)];
    for token in tokens {
        let uses = token
            .uses_left
            .map_or("any".into(), |uses| uses.to_string());
        rows.push([token.id.clone(), rounded_time(token.expires_in_s), uses]);
    }
    table(columns, &rows)
}

/// Formats a duration, rounded down, in the largest unit that gives at least 2: `3d`, but `36h`.
fn rounded_time(seconds: u64) -> String {
    for (unit, unit_seconds) in UNITS {
        let number = seconds / u64::from(unit_seconds);
        if number >= 2 {
            return format!("{number}{unit}");
        }
    }
    format!("{seconds}s")
}
