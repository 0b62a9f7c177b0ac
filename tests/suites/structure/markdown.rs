//! Reads the parts of a Markdown file that refer to something else.
use std::path::PathBuf;

use crate::tree;

#[derive(Debug, Default)]
pub struct Document {
    /// The targets of links and images.
    pub links: Vec<String>,
    /// The anchors of the headings, as GitHub derives them.
    pub anchors: Vec<String>,
    /// Code spans, and the commands in blocks of shell code.
    pub code: Vec<String>,
}

/// All Markdown files of the repository.
pub fn documents() -> Vec<(PathBuf, Document)> {
    let files = tree::files("", "md");
    assert!(files.contains(&"README.md".into()));
    files
        .into_iter()
        .map(|path| (path.clone(), Document::parse(&tree::read(path))))
        .collect()
}

impl Document {
    pub fn parse(text: &str) -> Document {
        let mut document = Document::default();
        let mut prose = String::new();
        let mut language = None;
        for line in text.replace("\\\n", " ").lines() {
            let content = line.trim();
            let is_indented_block = line.starts_with("    ") && prose.ends_with("\n\n");
            match (language, content.strip_prefix("```")) {
                (None, Some(name)) => language = Some(name),
                (Some(_), Some(_)) => language = None,
                (Some("sh"), None) => document.code.push(content.into()),
                (Some("console"), None) => {
                    let command = content.strip_prefix("$ ");
                    document.code.extend(command.map(String::from));
                }
                (Some(_), None) => {}
                (None, None) if is_indented_block => document.code.push(content.into()),
                (None, None) => {
                    if line.starts_with('#') {
                        document.add_heading(line.trim_start_matches('#').trim());
                    }
                    prose.extend([content, "\n"]);
                }
            }
        }
        for paragraph in prose.split("\n\n") {
            document.add_paragraph(&paragraph.replace('\n', " "));
        }
        document
    }

    fn add_heading(&mut self, heading: &str) {
        let is_kept = |c: &char| c.is_alphanumeric() || " -_".contains(*c);
        let name: String = heading.to_lowercase().chars().filter(is_kept).collect();
        let name = name.replace(' ', "-");
        let mut anchor = name.clone();
        let mut repetitions = 0;
        while self.anchors.contains(&anchor) {
            repetitions += 1;
            anchor = format!("{name}-{repetitions}");
        }
        self.anchors.push(anchor);
    }

    fn add_paragraph(&mut self, paragraph: &str) {
        let spans = paragraph.split('`').skip(1).step_by(2);
        self.code.extend(spans.map(|span| span.replace("\\|", "|")));
        let text: String = paragraph.split('`').step_by(2).collect();
        let links = text.split("](").skip(1);
        let targets = links.filter_map(|rest| Some(rest.split_once(')')?.0.to_owned()));
        self.links.extend(targets);
    }
}

#[test]
fn links_anchors_and_code_are_found() {
    let document = Document::parse(
        "# A `b`, c\n\n[`x`](y.md#z) and `make\ntest`, not `](w)`\n\n    indented\n\n\
         ```sh\n# comment\n```\n```console\n$ command\noutput\n```\n```rust\nother\n```\n## A b c\n",
    );
    assert_eq!(document.anchors, ["a-b-c", "a-b-c-1"]);
    assert_eq!(document.links, ["y.md#z"]);
    assert_eq!(
        document.code.join(";"),
        "indented;# comment;command;b;x;make test;](w)"
    );
}
