//! `heddle token`.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use cli_common::output::{Failure, Format, Result, print, table};
use hyper::Method;
use node_api::config::Config;
use node_api::socket::tokens::ListedToken;
use overlay_daemon::commands::Token;

use super::ask_daemon;

const DAY: u32 = 86_400;
const UNITS: [(char, u32); 4] = [('d', DAY), ('h', 3600), ('m', 60), ('s', 1)];

#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Print a new token, which works while the daemon of this node runs
    Create(Limits),
    /// Show the valid tokens of this node, without their secrets
    List {
        #[command(flatten)]
        format: Format,
    },
    /// End a token of this node; the nodes that have used it stay
    Revoke {
        /// Its id in `heddle token list`, or the token itself
        token: String,
    },
}

#[derive(Debug, Args)]
pub struct Limits {
    /// The time until it expires, such as 90s, 30m, 12h or 7d
    #[arg(long, value_name = "TIME", default_value = "1d", value_parser = seconds)]
    ttl: u32,
    /// The number of nodes that can use it [default: any]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..))]
    uses: Option<u16>,
}

#[derive(Debug, thiserror::Error)]
#[error("write a positive number and one of the units s, m, h and d, as in 12h")]
struct InvalidTime;

impl TokenCommand {
    pub async fn run(self, config: &Config) -> Result {
        match self {
            Self::Create(limits) => print(&limits.create(config).await?)?,
            Self::List { format } => {
                let tokens: Vec<ListedToken> = ask_daemon(config, Method::GET, "/tokens").await?;
                format.print(tokens.as_slice(), list_text)?;
            }
            Self::Revoke { token } => {
                let id = id(token)?;
                ask_daemon::<()>(config, Method::POST, &format!("/revoke-token/{id}")).await?;
                print(&format!("revoked the token {id}"))?;
            }
        }
        Ok(ExitCode::SUCCESS)
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            ttl: DAY,
            uses: None,
        }
    }
}

impl Limits {
    /// The text of a new token.
    pub async fn create(&self, config: &Config) -> Result<String> {
        let path = format!("/create-token/{}/{}", self.ttl, self.uses.unwrap_or(0));
        ask_daemon(config, Method::POST, &path).await
    }
}

fn seconds(text: &str) -> std::result::Result<u32, InvalidTime> {
    let in_unit = |(unit, seconds): (char, u32)| {
        text.strip_suffix(unit)?
            .parse::<u32>()
            .ok()?
            .checked_mul(seconds)
    };
    UNITS
        .into_iter()
        .find_map(in_unit)
        .filter(|seconds| *seconds > 0)
        .ok_or(InvalidTime)
}

fn id(text: String) -> Result<String> {
    if text.len() == 8 && text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Ok(text.to_ascii_lowercase());
    }
    let token = text.parse::<Token>();
    token.map(|token| token.id()).map_err(|_| {
        Failure::new("this is neither a token nor an id that `heddle token list` shows")
    })
}

fn list_text(tokens: &[ListedToken], columns: usize) -> String {
    let mut rows = vec![["ID", "EXPIRES IN", "USES LEFT"].map(String::from)];
    rows.extend(tokens.iter().map(|token| {
        let left = token.expires_in_s;
        let mut units = UNITS
            .into_iter()
            .map(|(unit, seconds)| (left / u64::from(seconds), unit));
        let (number, unit) = units
            .find(|(number, _)| *number >= 2)
            .unwrap_or((left, 's'));
        let uses = token
            .uses_left
            .map_or("any".into(), |uses| uses.to_string());
        [token.id.clone(), format!("{number}{unit}"), uses]
    }));
    table(columns, &rows)
}
