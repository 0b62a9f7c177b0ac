//! `heddle join`: its options, and reading the token.

use std::io::{self, BufRead, IsTerminal, Read};
use std::process::ExitCode;

use clap::Args;
use cli_common::output::{Result, print_error};
use host_setup::{Settings, SetupOptions};
use overlay_daemon::commands::Token;

use super::documents;

/// Maximum bytes to read from stdin: enough for any token and the text around it.
const MAX_INPUT: u64 = 4096;

#[derive(Debug, Args)]
#[command(after_help = "\
Fetches the cluster's settings from the node that issued the token, then continues like `heddle \
init`. To repair a broken node, join again with a new token. On a healthy node, nothing changes.

A reinstalled host replaces the node of the same name if it has the same address, or if you pass \
--node-name. Otherwise, a duplicate hostname gets a suffix, as in NAME-2.

NAT is detected automatically. To override the result, set --public-address to an address, to auto \
(the address that this host's packets come from), or to none (this host accepts no incoming \
connections).")]
pub struct Join {
    /// A token from `heddle token create` on a node of the cluster; use - to read it from standard
    /// input, which keeps it out of the process list
    #[arg(env = "HEDDLE_TOKEN", hide_env_values = true, required = true)]
    token: Vec<String>,
    #[command(flatten)]
    start: SetupOptions,
}

impl Join {
    pub async fn run(self, settings: &Settings) -> Result {
        // Rejoin the arguments, because the shell splits a token that was pasted with a space or a
        // line break.
        let token = read_token(&self.token.join(" "))?;
        host_setup::join(&token, settings, &self.start, documents::installed).await?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Parses the argument, or stdin if it's `-`. A pasted token may span several lines, so we read
/// until the lines form a token, the input ends, or the user enters an empty line.
fn read_token(argument: &str) -> Result<Token> {
    if argument != "-" {
        return Ok(argument.parse()?);
    }
    let is_terminal = io::stdin().is_terminal();
    let mut input = io::stdin().lock().take(MAX_INPUT);
    let mut pasted = Vec::new();
    loop {
        let line_start = pasted.len();
        let line_length = input.read_until(b'\n', &mut pasted)?;
        let token = String::from_utf8_lossy(&pasted).parse::<Token>();
        let has_text = !pasted.trim_ascii().is_empty();
        let has_given_up = is_terminal && has_text && pasted[line_start..].trim_ascii().is_empty();
        let is_at_end = line_length == 0;
        if token.is_ok() || is_at_end || has_given_up {
            return Ok(token?);
        }
        if is_terminal && has_text {
            print_error("the token is incomplete: paste the rest, or press Enter to stop");
        }
    }
}
