//! The CNI directories in the configurations of containerd, CRI-O and Nomad.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use toml::{Table, Value};

use crate::error::{Error, Result};

/// The directories that a runtime's configuration contains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CniDirectories {
    /// The first of the plugin directories.
    pub bin: Option<PathBuf>,
    pub conf: Option<PathBuf>,
}

impl CniDirectories {
    /// Later values override earlier ones.
    fn set(&mut self, bin: Option<&Value>, conf: Option<&Value>) {
        self.bin = bin.and_then(first).or(self.bin.take());
        self.conf = conf.and_then(first).or(self.conf.take());
    }
}

/// The path in a string, or in the first element of an array. An empty string counts as no path.
fn first(value: &Value) -> Option<PathBuf> {
    let text = match value {
        Value::Array(values) => values.first()?.as_str(),
        value => value.as_str(),
    };
    text.filter(|text| !text.is_empty()).map(PathBuf::from)
}

/// containerd's `bin_dirs` (before 2.1: `bin_dir`) and `conf_dir`, in its configuration and the files that this imports. They are
/// in the table `cni` of the plugin for Kubernetes, whose name depends on the version of the format (containerd,
/// `docs/cri/config.md`).
pub fn containerd(main: &Path) -> Result<CniDirectories> {
    const PLUGINS: [&str; 3] = [
        "cri",
        "io.containerd.grpc.v1.cri",
        "io.containerd.cri.v1.runtime",
    ];
    let mut found = CniDirectories::default();
    let mut files = vec![main.to_owned()];
    let mut seen = BTreeSet::new();
    while let Some(file) = files.pop() {
        if !seen.insert(file.clone()) {
            continue;
        }
        let table = read(&file)?;
        for plugin in PLUGINS {
            let cni = value(&table, &["plugins", plugin, "cni"]).and_then(Value::as_table);
            if let Some(cni) = cni {
                found.set(cni.get("bin_dir"), cni.get("conf_dir"));
                found.set(cni.get("bin_dirs"), None);
            }
        }
        let imports = table.get("imports").and_then(Value::as_array);
        let patterns = imports.into_iter().flatten().filter_map(Value::as_str);
        // Relative patterns are relative to the directory of the importing file.
        let dir = file.parent().unwrap_or(&file);
        let imported: Vec<_> = patterns
            .flat_map(|pattern| matching(&dir.join(pattern)))
            .collect();
        files.extend(imported.into_iter().rev());
    }
    Ok(found)
}

/// CRI-O's `plugin_dirs` and `network_dir`. Files in `crio.conf.d` override `crio.conf`, in the order of their names
/// (crio.conf.d(5)).
pub fn crio(dir: &Path) -> Result<CniDirectories> {
    let mut found = CniDirectories::default();
    let drop_ins = matching(&dir.join("crio.conf.d/*"));
    for file in [dir.join("crio.conf")].into_iter().chain(drop_ins) {
        let table = read(&file)?;
        let key = |name| value(&table, &["crio", "network", name]);
        found.set(key("plugin_dirs"), key("network_dir"));
    }
    Ok(found)
}

/// Nomad's `cni_path`, a list with colons, and `cni_config_dir`, in HCL or JSON. Later files override earlier ones.
pub fn nomad(dir: &Path) -> Result<CniDirectories> {
    let mut files = ["*.hcl", "*.json"]
        .map(|pattern| matching(&dir.join(pattern)))
        .concat();
    files.sort();
    let mut found = CniDirectories::default();
    for file in files {
        let text = read_text(&file)?;
        let bin = nomad_value(&text, "cni_path").and_then(|list| list.split(':').next());
        let conf = nomad_value(&text, "cni_config_dir");
        found.set(
            bin.map(Value::from).as_ref(),
            conf.map(Value::from).as_ref(),
        );
    }
    Ok(found)
}

/// The string after `KEY =` or `"KEY":`, outside comments. Only the block `client` has the keys of interest.
fn nomad_value<'a>(mut text: &'a str, key: &str) -> Option<&'a str> {
    const COMMENTS: [(&str, &str); 3] = [("#", "\n"), ("//", "\n"), ("/*", "*/")];
    let mut previous = "";
    loop {
        text = text.trim_start_matches(|c: char| c.is_whitespace() || "=:,{}[]".contains(c));
        if let Some((_, end)) = COMMENTS.iter().find(|(start, _)| text.starts_with(start)) {
            text = text.split_once(end)?.1;
            continue;
        }
        let (token, rest) = match text.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"')?,
            None => text.split_once(|c: char| !c.is_alphanumeric() && c != '_')?,
        };
        if previous == key {
            return Some(token);
        }
        (previous, text) = (token, rest);
    }
}

/// Empty if the file does not exist.
fn read_text(file: &Path) -> Result<String> {
    match cni::files::read_text(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        text => text.map_err(Error::file("read", file)),
    }
}

fn read(file: &Path) -> Result<Table> {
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

fn value<'a>(table: &'a Table, path: &[&str]) -> Option<&'a Value> {
    let (first, rest) = path.split_first()?;
    let start = table.get(*first);
    rest.iter().fold(start, |value, key| value?.get(key))
}

/// The files that match a glob pattern, sorted.
fn matching(pattern: &Path) -> Vec<PathBuf> {
    let paths = pattern
        .to_str()
        .and_then(|pattern| glob::glob(pattern).ok());
    let paths = paths.into_iter().flatten().flatten();
    paths.filter(|path| path.is_file()).collect()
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
        assert_eq!(found.bin, Some("/second".into()));
        assert_eq!(found.conf, Some("/c".into()));
        fs::write(at("conf.d/4.toml"), "a = 1\nb = = 2").unwrap();
        let error = containerd(&at("main.toml")).unwrap_err().to_string();
        assert!(error.contains("4.toml: line 2: invalid TOML: "), "{error}");
    }
}
