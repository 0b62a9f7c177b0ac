//! Completion scripts and manual pages, generated from the command line.

use std::io;
use std::path::{Path, PathBuf};

use clap::builder::PossibleValuesParser;
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;
use itertools::Itertools;
use node_api::config::SettingKey;

use super::Cli;

/// The subcommands of `heddle config` whose positional argument is a setting.
const KEY_COMMANDS: [&str; 3] = ["get", "set", "unset"];
const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "share/bash-completion/completions/heddle"),
    (Shell::Fish, "share/fish/vendor_completions.d/heddle.fish"),
    (Shell::Zsh, "share/zsh/site-functions/_heddle"),
];

/// The completion scripts and manual pages, each with its path below the installation prefix.
pub fn installed() -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let mut files = Vec::new();
    for (shell, path) in COMPLETIONS {
        files.push((path.into(), completion_script(shell)));
    }
    for (name, page) in manual_pages()? {
        files.push((Path::new("share/man/man1").join(name), page));
    }
    Ok(files)
}

pub fn completion_script(shell: Shell) -> Vec<u8> {
    // Without its `string` feature, clap only accepts static strings.
    let keys: Vec<&'static str> = SettingKey::all()
        .iter()
        .map(|key| &*key.to_string().leak())
        .collect();
    let mut command = Cli::command().mut_subcommand("config", |config| offer_keys(config, &keys));
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "heddle", &mut script);
    // clap_complete writes no values of positional arguments for fish.
    if shell == Shell::Fish {
        let line = format!(
            "complete -c heddle -n '__fish_seen_subcommand_from config; and __fish_seen_subcommand_from {}' -f -a '{}'\n",
            KEY_COMMANDS.join(" "),
            keys.iter().join(" ")
        );
        script.extend(line.bytes());
    }
    script
}

/// Adds the keys for completion only. The real parser accepts any key, so that an unknown one gets
/// the configuration's own error message.
fn offer_keys(mut config: Command, keys: &[&'static str]) -> Command {
    for name in KEY_COMMANDS {
        config = config.mut_subcommand(name, |command| {
            command.mut_args(|argument| {
                if argument.is_positional() {
                    argument.value_parser(PossibleValuesParser::new(keys.to_vec()))
                } else {
                    argument
                }
            })
        });
    }
    config
}

/// The manual pages of `heddle` and all its commands, with their file names.
pub fn manual_pages() -> io::Result<Vec<(String, Vec<u8>)>> {
    let mut command = Cli::command().disable_help_subcommand(true);
    command.build();
    let mut pages = Vec::new();
    add_pages(command, &mut pages)?;
    Ok(pages)
}

fn add_pages(command: Command, pages: &mut Vec<(String, Vec<u8>)>) -> io::Result<()> {
    for subcommand in command.get_subcommands().cloned() {
        add_pages(subcommand, pages)?;
    }
    let manual = Man::new(command);
    let mut page = Vec::new();
    manual.render(&mut page)?;
    pages.push((manual.get_filename(), page));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completion_offers_the_settings() {
        for shell in [Shell::Bash, Shell::Fish, Shell::Zsh] {
            let script = String::from_utf8(completion_script(shell)).unwrap();
            for key in [" masquerade_exclude ", " public_address ", " bgp.asn "] {
                assert!(script.contains(key), "{shell}: {key}");
            }
            assert!(!script.contains("direct_routing"), "{shell}");
        }
    }
}
