//! Configurations that a release accepted.
use std::fs;

use anyhow::{Context, ensure};
use lab::{Node, Result, releases};
use toml::{Table, Value};

use super::release::Release;
use lab::releases::Programs;

/// A configuration that all versions accept.
pub const MINIMAL: &str = "membership = \"static\"";
const FILE: &str = "/run/heddle.toml";
const SECRET: &str = "the secret of this laboratory";

/// The output of `heddle config check` for a file.
pub fn effective(node: &Node, programs: &Programs, text: &str) -> Result<Table> {
    node.run(|| fs::write(FILE, text))?;
    let mut command = node.command(&programs.heddle);
    command.args(["--config", FILE, "config", "check"]);
    Ok(command.ok().with_context(|| text.to_owned())?.parse()?)
}

/// The example file, and the output of `heddle config check`. Each key keeps its value, under its
/// name of that time.
pub fn recorded_files_are_valid() -> Result {
    let (node, programs) = (Node::new("n1")?, Programs::current()?);
    Release::each_with("defaults.toml", |release| {
        for file in ["example.toml", "defaults.toml"] {
            let mut keys: Table = release.text(file)?.parse()?;
            keys.insert("keys".into(), vec![SECRET].into());
            let today = effective(&node, &programs, &keys.to_string())?;
            for (key, value) in keys.iter().filter(|(key, _)| *key != "keys") {
                let now = today.get(key);
                let is_former = key == "encryption" && value.as_str() == Some("off");
                let value = if is_former { &"auto".into() } else { value };
                ensure!(now == Some(value), "{file}: {key} = {value} is {now:?}");
            }
        }
        Ok(())
    })
}

/// Changes one key in each recorded file with `heddle config set`. The comments must survive, and
/// the previous release must be able to read the result.
pub fn recorded_files_can_be_edited() -> Result {
    let (node, programs) = (Node::new("n1")?, Programs::current()?);
    let previous = Programs::of_release(releases::PREVIOUS)?;
    Release::each_with("defaults.toml", |release| {
        for file in ["example.toml", "defaults.toml"] {
            let recorded = release.text(file)?;
            let is_kept = |line: &&str| !line.starts_with("keys = ");
            let lines: Vec<&str> = recorded.lines().filter(is_kept).collect();
            let text = format!("keys = [{SECRET:?}]\n{}", lines.join("\n"));
            let mut expected = effective(&node, &previous, &text)?;
            expected.insert("routing".into(), "vxlan".into());
            expected.insert("direct_routing".into(), "never".into());

            let mut command = node.command(&programs.heddle);
            command.args(["--config", FILE, "config", "set", "routing", "vxlan"]);
            command.ok()?;
            let edited = node.run(|| fs::read_to_string(FILE))?;
            let mut comments = text.lines().filter(|line| line.starts_with('#'));
            ensure!(comments.all(|line| edited.contains(line)), "{edited}");
            ensure!(
                effective(&node, &previous, &edited)? == expected,
                "{edited}"
            );
        }
        Ok(())
    })
}

/// Gives each port, path and name of a release the default of each such key that was added later,
/// and selects each feature of it.
pub fn defaults_of_new_keys_collide_with_nothing() -> Result {
    let (node, programs) = (Node::new("n1")?, Programs::current()?);
    let today = effective(&node, &programs, MINIMAL)?;
    Release::each_with("defaults.toml", |release| {
        let old: Table = release.text("defaults.toml")?.parse()?;
        let mut lines = vec![
            "ingress_policy = \"same-bridge\"".to_owned(),
            "ingress_policy = \"isolated\"".to_owned(),
            "fast_path = true".to_owned(),
            "masquerade = false".to_owned(),
        ];
        for (new_key, default) in today.iter().filter(|(key, _)| !old.contains_key(*key)) {
            let keys = old.keys().filter(|key| kind(key).is_some());
            for key in keys.filter(|key| kind(key) == kind(new_key)) {
                lines.push(format!("{key} = {default}"));
                // WireGuard also uses the next port.
                if let Value::Integer(port) = default {
                    lines.push(format!("{key} = {}", port + 1));
                    lines.push(format!("http = \"127.0.0.1:{port}\""));
                }
            }
        }
        for line in lines {
            for membership in ["static", "kubernetes"] {
                let text = format!("membership = \"{membership}\"\nnetwork_policy = false\n{line}");
                effective(&node, &programs, &text)?;
            }
        }
        Ok(())
    })
}

/// Keys of the same kind can collide.
fn kind(key: &str) -> Option<&'static str> {
    match key.rsplit('_').next()? {
        "port" => Some("port"),
        "dir" | "file" => Some("path"),
        "name" | "bridge" | "network" => Some("name"),
        _ => None,
    }
}
