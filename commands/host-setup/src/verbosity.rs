//! How much a command says about its changes.

use clap::Args;
use cli_common::output::{Result, print};

/// The option of the commands that summarise their changes.
#[derive(Clone, Copy, Debug, Args)]
pub struct Verbosity {
    /// List each changed file and firewall rule
    #[arg(short, long)]
    pub(crate) verbose: bool,
}

impl Verbosity {
    /// Prints a line that only `--verbose` shows.
    pub(crate) fn print(self, line: &str) -> Result<()> {
        if self.verbose { print(line) } else { Ok(()) }
    }
}
