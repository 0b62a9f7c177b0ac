//! The CNI directories in the configurations of containerd, CRI-O and Nomad.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::error::{Error, Result};
use crate::files::read_text;

/// The directories that a runtime's configuration contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CniDirectories {
    /// The plugin directories, in the order in which the runtime searches them.
    pub search_path: Vec<PathBuf>,
    pub conf: Option<PathBuf>,
}

impl CniDirectories {
    /// Overrides each directory whose value names a path, and keeps the others.
    fn override_with(&mut self, bin: Option<&Value>, conf: Option<&Value>) {
        let search_path = paths(bin);
        if !search_path.is_empty() {
            self.search_path = search_path;
        }
        if let Some(conf) = paths(conf).into_iter().next() {
            self.conf = Some(conf);
        }
    }
}

/// The paths in a string or an array. An empty string counts as no path.
fn paths(value: Option<&Value>) -> Vec<PathBuf> {
    let values = match value {
        Some(Value::Array(values)) => values.as_slice(),
        Some(value) => std::slice::from_ref(value),
        None => &[],
    };
    values
        .iter()
        .filter_map(Value::as_str)
        .filter(|text| !text.is_empty())
        .map(PathBuf::from)
        .collect()
}

/// Reads containerd's `bin_dirs` (`bin_dir` before 2.1) and `conf_dir` from its configuration and
/// the files it imports. They are in the CRI plugin's `cni` table, and that plugin's name depends
/// on the format version (containerd, `docs/cri/config.md`).
pub fn containerd(main: &Path) -> Result<CniDirectories> {
    const PLUGINS: [&str; 3] = [
        "cri",
        "io.containerd.grpc.v1.cri",
        "io.containerd.cri.v1.runtime",
    ];
    let mut found = CniDirectories::default();
    // A stack: the imports of a file are read right after it, and override it.
    let mut files = vec![main.to_owned()];
    let mut seen = BTreeSet::new();
    while let Some(file) = files.pop() {
        let is_new = seen.insert(file.clone());
        if !is_new {
            continue;
        }
        let table = read_toml(&file)?;
        for plugin in PLUGINS {
            let cni = nested_value(&table, &["plugins", plugin, "cni"]).and_then(Value::as_table);
            if let Some(cni) = cni {
                found.override_with(cni.get("bin_dir"), cni.get("conf_dir"));
                found.override_with(cni.get("bin_dirs"), None);
            }
        }
        let imports = table.get("imports").and_then(Value::as_array);
        let patterns = imports.into_iter().flatten().filter_map(Value::as_str);
        // Relative patterns are relative to the directory of the importing file.
        let dir = file.parent().unwrap_or(&file);
        let imported: Vec<_> = patterns
            .flat_map(|pattern| matching_files(&dir.join(pattern)))
            .collect();
        files.extend(imported.into_iter().rev());
    }
    Ok(found)
}

/// CRI-O's `plugin_dirs` and `network_dir`. Files in `crio.conf.d` override `crio.conf`, in the
/// order of their names (crio.conf.d(5)).
pub fn crio(dir: &Path) -> Result<CniDirectories> {
    let mut found = CniDirectories::default();
    let drop_ins = matching_files(&dir.join("crio.conf.d/*"));
    for file in [dir.join("crio.conf")].into_iter().chain(drop_ins) {
        let table = read_toml(&file)?;
        let key = |name| nested_value(&table, &["crio", "network", name]);
        found.override_with(key("plugin_dirs"), key("network_dir"));
    }
    Ok(found)
}

/// Reads Nomad's colon-separated `cni_path` and its `cni_config_dir`, from HCL or JSON. Later files
/// override earlier ones.
pub fn nomad(dir: &Path) -> Result<CniDirectories> {
    let mut files = matching_files(&dir.join("*.hcl"));
    files.extend(matching_files(&dir.join("*.json")));
    files.sort();
    let mut found = CniDirectories::default();
    for file in files {
        let text = read_text(&file)?;
        let bin = nomad_value(&text, "cni_path").map(|list| Vec::from_iter(list.split(':')));
        let conf = nomad_value(&text, "cni_config_dir");
        found.override_with(
            bin.map(Value::from).as_ref(),
            conf.map(Value::from).as_ref(),
        );
    }
    Ok(found)
}

/// Finds the string after `KEY =` or `"KEY":`, outside comments. Block structure is ignored, since
/// only the `client` block has the keys we need.
fn nomad_value<'a>(mut text: &'a str, key: &str) -> Option<&'a str> {
    /// The start and the end of each kind of comment.
    const COMMENTS: [(&str, &str); 3] = [("#", "\n"), ("//", "\n"), ("/*", "*/")];
    let is_separator = |character: char| character.is_whitespace() || "=:,{}[]".contains(character);
    let ends_word = |character: char| !character.is_alphanumeric() && character != '_';
    // Each round consumes a comment or a token, which is a quoted string or a word. The value is
    // the token after `key`.
    let mut previous_token = "";
    loop {
        text = text.trim_start_matches(is_separator);
        if let Some((_, end)) = COMMENTS.iter().find(|(start, _)| text.starts_with(start)) {
            let (_comment, rest) = text.split_once(end)?;
            text = rest;
            continue;
        }
        let (token, rest) = match text.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => text.split_once(ends_word)?,
        };
        if previous_token == key {
            return Some(token);
        }
        previous_token = token;
        text = rest;
    }
}

/// Parses a TOML file. The table is empty if the file does not exist.
fn read_toml(file: &Path) -> Result<Table> {
    let text = read_text(file)?;
    text.parse().map_err(|error: toml::de::Error| {
        let line = error
            .span()
            .map_or(1, |span| 1 + text[..span.start].matches('\n').count());
        Error::InvalidToml {
            path: file.to_owned(),
            line,
            message: error.message().to_owned(),
        }
    })
}

/// The value at a path of keys, such as `["crio", "network"]`.
fn nested_value<'a>(table: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first_key, other_keys) = path.split_first()?;
    let mut value = table.get(*first_key)?;
    for key in other_keys {
        value = value.get(key)?;
    }
    Some(value)
}

/// The files that match a glob pattern, sorted.
///
/// An invalid pattern matches nothing. Unreadable directories are skipped, as in Go's
/// `filepath.Glob`, so a user who can't read a runtime's directory gets the default directories,
/// which the installer prints.
fn matching_files(pattern: &Path) -> Vec<PathBuf> {
    let Some(Ok(matches)) = pattern.to_str().map(glob::glob) else {
        return Vec::new();
    };
    matches.flatten().filter(|path| path.is_file()).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn values_of_nomad_are_found_outside_comments() {
        for (text, expected) in [
            ("client {\n  cni_path = \"/a\" # \"/b\"\n}", Some("/a")),
            ("client { enabled=true, cni_path=\"/a\" }", Some("/a")),
            (r#"{"client": {"cni_path": "/a"}}"#, Some("/a")),
            ("url = \"http://x/*\"\ncni_path = \"/a\"", Some("/a")),
            ("# cni_path = \"/a\"\n// cni_path = \"/a\"", None),
            ("/*\ncni_path = \"/a\"\n*/ my_cni_path = \"/b\"", None),
            ("", None),
        ] {
            assert_eq!(nomad_value(text, "cni_path"), expected, "{text}");
        }
    }

    #[test]
    fn imported_files_override_the_importing_file() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at("conf.d")).unwrap();
        let main = "version = 3\nimports = ['conf.d/*.toml', 'none.toml', 'main.toml']\n\
                    [plugins.'io.containerd.cri.v1.runtime'.cni]\nbin_dirs = ['/a', '/b']\nconf_dir = '/c'\n";
        fs::write(at("main.toml"), main).unwrap();
        let cni = "[plugins.'io.containerd.cri.v1.runtime'.cni]\n";
        fs::write(at("conf.d/1.toml"), format!("{cni}bin_dirs = ['/first']")).unwrap();
        fs::write(at("conf.d/2.toml"), format!("{cni}bin_dirs = ['/second']")).unwrap();
        fs::write(at("conf.d/3.txt"), "no TOML").unwrap();
        let found = containerd(&at("main.toml")).unwrap();
        assert_eq!(found.search_path, [Path::new("/second")]);
        assert_eq!(found.conf, Some("/c".into()));
        fs::write(at("conf.d/4.toml"), "a = 1\nb = = 2").unwrap();
        let error = containerd(&at("main.toml")).unwrap_err().to_string();
        assert!(error.contains("4.toml: line 2: invalid TOML: "), "{error}");
    }
}
