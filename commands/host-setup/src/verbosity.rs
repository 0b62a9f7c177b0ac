//! How much a command says about its changes.

use cli_common::output::{Result, print};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verbosity {
    /// One line for each step.
    Summary,
    /// One line for each changed file and firewall rule.
    Verbose,
}

impl Verbosity {
    /// Prints a line that only `--verbose` shows.
    pub(crate) fn print(self, line: &str) -> Result<()> {
        match self {
            Self::Summary => Ok(()),
            Self::Verbose => print(line),
        }
    }
}
