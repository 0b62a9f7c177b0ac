//! kubectl converts each directory to JSON, which must have the same policies as the files.
use std::fs;

use anyhow::ensure;
use cli_common::manifests::{read, read_each};
use lab::{Node, Result};

use super::ENCODINGS;

/// What follows the name of a ConfigMap.
const OTHERS: [&str; 11] = [
    "  labels:\n    app: a\n    app: b",
    "data:\n  text: \"good\n  morning\nall\"",
    "data:\n  text: 'good\n  morning'\n...",
    "data: {a: b,\nc: d\n}",
    "data:\n  text: |+\n    a\n    \ttab\n    ---\n\n# comment",
    "data:\n  9000: a\n  1.5: b\n  yes: c",
    "data:\n  a: !!binary aGk=\n  b: !custom x\n  c: 2030-01-31",
    "data:\n  a:\tb\t# tabs\n  c: \"d\"#e",
    "data:\n  a: 123456789012345678901234567890\n  b: =\n  c: \"\\x41\\e\"",
    "data: &d {a: b}\nother:\n  <<: [*d, *d]\n  a: c",
    "data:\n  a: >-\n\n  b: [\n  c,\n  ]",
];
const SPECS: [&str; 7] = [
    "{podSelector: {matchLabels: {a: 'no', b: v1.0, c: 1.2.3, d: !!str 1}}}",
    "{ingress: [{ports: [{port: 0443}, {port: 0x50}, {port: 8_080}, {port: +81}, {port: 0o17}]}]}",
    "\n  podSelector: &s {matchLabels: {app: a}}\n  ingress:\n  - from:\n    - podSelector: {<<: *s}",
    "\n  ingress: []\n  ingress: [{}]",
    "\n  podSelector:\n  ingress: ~\n  policyTypes:\n  - Egress",
    "\n  egress:\n  - to:\n    - ipBlock:\n        cidr: ::/0\n    ports:\n    - port: 53.0",
    "{podSelector: {matchLabels: {day: 2030-01-31, 1: one, name: nan}}}",
];
const SEPARATORS: [&str; 3] = ["---\n", "--- # next\n\n---\n", "---\n\u{feff}"];

pub fn policies_are_those_that_kubectl_reads() -> Result {
    let (node, directory) = (Node::new("n1")?, tempfile::tempdir()?);
    let path = directory.path();
    let policy = |name: &str, spec: &str| {
        format!(
            "apiVersion: networking.k8s.io/v1\nkind: NetworkPolicy\nmetadata: {{name: {name}}}\nspec: {spec}\n"
        )
    };
    fs::create_dir(path.join("below"))?;
    for name in ["below/b.yml", "c.yaml.orig", "d.yml"] {
        fs::write(path.join(name), policy(&name.replace('/', "-"), "{}"))?;
    }
    let mut differences = Vec::new();
    for number in 0..2 * OTHERS.len() {
        let (other, separator) = (
            OTHERS[number % OTHERS.len()],
            SEPARATORS[number % SEPARATORS.len()],
        );
        let text = format!(
            "apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: c\n{other}\n{separator}{}",
            policy("p", SPECS[number % SPECS.len()])
        );
        fs::write(
            path.join("a.yaml"),
            ENCODINGS[number % ENCODINGS.len()](&text),
        )?;
        let is_recursive = number % 2 == 0;
        let json = node
            .command("kubectl")
            .args([
                "annotate",
                "a=b",
                "--local",
                "-o",
                "json",
                &format!("-R={is_recursive}"),
                "-f",
            ])
            .arg(path)
            .ok()?;
        let expected = read(json.as_bytes(), "x")?.policies;
        ensure!(expected.len() == 2 + usize::from(is_recursive), "{json}");
        let found = read_each(&[path.to_owned()], is_recursive, |bytes| {
            Ok(read(bytes, "x")?.policies)
        })
        .map(|files| files.concat());
        if found.as_ref().ok() != Some(&expected) {
            differences.push(format!("{text:?}: {found:?}"));
        }
    }
    ensure!(differences.is_empty(), "{differences:#?}");
    Ok(())
}
