//! The messages in `docs/operate/troubleshooting.md` that our programs print exist in their source
//! code.

use std::fs;
use std::path::Path;

/// The headings of the sections with our messages.
const SECTIONS: [&str; 2] = ["### Daemon messages", "### Plugin messages"];
const CRATES: [&str; 20] = [
    "lib/cni",
    "commands/lb-controller",
    "commands/cli-common",
    "logic/gossip",
    "heddle",
    "commands/diagnosis",
    "commands/docker-driver",
    "lib/foreign-rules",
    "lib/node-host",
    "lib/base",
    "commands/host-setup",
    "commands/installer",
    "ipam",
    "lib/k8s-access",
    "lib/k8s-client",
    "kubectl-plugin",
    "lib/node-api",
    "lib/netlink",
    "plugins",
    "overlay-daemon",
];

#[test]
fn documented_messages_exist() {
    let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let docs = fs::read_to_string(top.join("docs/operate/troubleshooting.md")).unwrap();
    let mut source = String::new();
    for name in CRATES {
        read_source(&top.join(name).join("src"), &mut source);
    }
    let mut count = 0;
    let mut missing = Vec::new();
    for heading in SECTIONS {
        let section = docs.split(heading).nth(1).unwrap();
        let section = section.split("\n#").next().unwrap();
        // The messages are in backquotes in the first column.
        for row in section.lines().filter(|line| line.starts_with("| `")) {
            let cell = row.split(" | ").next().unwrap();
            for message in cell.split('`').skip(1).step_by(2) {
                let constant = constant_part(message);
                if !source.contains(&constant) {
                    missing.push(message);
                }
                count += 1;
            }
        }
    }
    assert!(missing.is_empty(), "no source file contains {missing:#?}");
    assert!(count > 0, "no message was found");
}

#[test]
fn commands_name_no_release() {
    let mut source = String::new();
    for name in [
        "heddle",
        "commands/diagnosis",
        "commands/host-setup",
        "kubectl-plugin",
    ] {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        read_source(&top.join(name).join("src"), &mut source);
    }
    let code = source.lines().filter(|line| !line.trim().starts_with("//"));
    for line in code {
        for word in ["version", "release", "Heddle"] {
            assert!(!line.contains(&format!("{word} 0.")), "{line}");
        }
    }
}

/// Appends all source files, with strings as they are printed: without line continuations and
/// escaped quotes.
fn read_source(directory: &Path, text: &mut String) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_source(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let source = fs::read_to_string(path).unwrap().replace("\\\"", "\"");
            let mut parts = source.split("\\\n");
            *text += parts.next().unwrap_or_default();
            parts.for_each(|part| *text += part.trim_start());
        }
    }
}

/// The longest part of a message without variables. These are words in capitals, with digits, or
/// with a slash.
fn constant_part(message: &str) -> String {
    let words: Vec<&str> = message.split(' ').collect();
    let parts = words
        .split(|word| is_variable(word))
        .map(|part| part.join(" "));
    parts.max_by_key(String::len).unwrap()
}

fn is_variable(word: &str) -> bool {
    let has = |matches: fn(char) -> bool| word.chars().any(matches);
    let is_upper_case = has(|c| c.is_ascii_uppercase()) && !has(|c| c.is_ascii_lowercase());
    is_upper_case || has(|c| c.is_ascii_digit() || "/…".contains(c))
}
