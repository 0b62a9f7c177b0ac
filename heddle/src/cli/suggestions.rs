//! Handles command lines that follow other tools' conventions: some are accepted, and the rest get
//! a helpful suggestion.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue};
use clap::{CommandFactory, Error, Parser};

use super::Cli;

/// Command names from other tools, for which clap's closest match would be the wrong command.
const SYNONYMS: [(&str, &str); 6] = [
    ("remove", "forget"),
    ("rm", "forget"),
    ("delete", "forget"),
    ("update", "upgrade"),
    ("logs", "events"),
    ("ping", "trace"),
];

/// The commands that print a list, and have no subcommand for that.
const LISTINGS: [&str; 11] = [
    "bgp",
    "containers",
    "electors",
    "events",
    "names",
    "networks",
    "nodes",
    "peers",
    "pods",
    "policy",
    "ps",
];
/// Many other tools require one of these words to print a list.
pub const LIST_VERBS: [&str; 2] = ["ls", "list"];

pub fn parse(mut arguments: Vec<OsString>) -> Result<Cli, Error> {
    let error = match Cli::try_parse_from(&arguments) {
        Ok(cli) => return Ok(cli),
        Err(error) => error,
    };
    let is_any = |words: &[&str], argument: &OsString| words.iter().any(|word| argument == word);
    if let Some(verb) = arguments.iter().position(|word| is_any(&LIST_VERBS, word))
        && arguments[..verb].iter().any(|word| is_any(&LISTINGS, word))
    {
        arguments.remove(verb);
        return Cli::try_parse_from(arguments);
    }
    // Synonyms don't apply to subcommands, as in `heddle token remove`.
    let understood = Cli::command()
        .ignore_errors(true)
        .try_get_matches_from(arguments);
    if understood.is_ok_and(|matches| matches.subcommand().is_some()) {
        return Err(error);
    }
    Err(improve(error))
}

/// Fixes the suggestions in clap's unknown-command error: maps a synonym to our command, and drops
/// hidden commands.
fn improve(mut error: Error) -> Error {
    let Some(ContextValue::String(typed)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };
    let synonym = SYNONYMS.iter().find(|(name, _)| name == typed);
    let clap_suggestions = error.remove(ContextKind::SuggestedSubcommand);
    let mut commands = match (synonym, clap_suggestions) {
        (Some((_, command)), _) => vec![(*command).to_owned()],
        (None, Some(ContextValue::Strings(similar))) => similar,
        (None, _) => Vec::new(),
    };
    let cli = Cli::command();
    commands.retain(|name| {
        !cli.find_subcommand(name)
            .is_some_and(clap::Command::is_hide_set)
    });
    if !commands.is_empty() {
        error.insert(
            ContextKind::SuggestedSubcommand,
            ContextValue::Strings(commands),
        );
    }
    error
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_line(line: &str) -> Result<Cli, Error> {
        parse(
            format!("heddle {line}")
                .split(' ')
                .map(OsString::from)
                .collect(),
        )
    }

    fn message(line: &str) -> String {
        parse_line(line).unwrap_err().to_string()
    }

    #[test]
    fn listing_commands_accept_an_optional_list_verb() {
        for command in LISTINGS {
            let plain = format!("{:?}", parse_line(&format!("{command} --json")).unwrap());
            for verb in LIST_VERBS {
                assert_eq!(
                    format!(
                        "{:?}",
                        parse_line(&format!("{command} {verb} --json")).unwrap()
                    ),
                    plain
                );
            }
        }
        assert!(parse_line("token ls").is_ok() && parse_line("config show").is_ok());
        assert!(parse_line("nodes --json ls").is_ok());
        assert!(parse_line("leave ls").is_err());
    }

    #[test]
    fn suggestions_lead_to_the_intended_command() {
        assert!(message("update").contains("'upgrade'"));
        assert!(
            message("remove n1").contains("'forget'") && !message("remove n1").contains("leave")
        );
        assert!(!message("token remove 1").contains("forget"));
        assert!(message("stauts").contains("'status'"));
        assert!(!message("keep-socket").contains("keep-sockets"));
    }
}
