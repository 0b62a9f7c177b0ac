//! Reads a few of podman's settings from its files, as described in containers.conf(5) and
//! containers-storage.conf(5). netavark passes podman's environment on to us.

use std::env;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use toml::de::{DeTable, DeValue};

use crate::files;

const DIRECTORIES: [&str; 2] = ["/usr/share/containers", "/etc/containers"];

/// The setting `dns_servers`.
pub fn name_servers() -> Vec<IpAddr> {
    name_servers_in(&main_files())
}

fn name_servers_in(files: &[PathBuf]) -> Vec<IpAddr> {
    let mut servers = Vec::new();
    let mut appends = false;
    for_each_value(files, ["containers", "dns_servers"], |list| {
        let items = list.as_array().into_iter().flatten().map(|it| it.get_ref());
        // The item `{append = true}` makes this and later lists extend the earlier ones.
        let mut flags = items
            .clone()
            .filter_map(|it| it.get("append")?.get_ref().as_bool());
        appends = flags.next_back().unwrap_or(appends);
        if !appends {
            servers.clear();
        }
        servers.extend(items.filter_map(|it| it.as_str()?.parse::<IpAddr>().ok()));
    });
    servers
}

/// The directory with podman's database. `root` is the value of its option `--root`.
pub fn static_directory(root: Option<&str>) -> PathBuf {
    let storage_files = match env::var_os("CONTAINERS_STORAGE_CONF") {
        Some(file) => vec![file.into()],
        None => DIRECTORIES
            .map(|it| Path::new(it).join("storage.conf"))
            .into(),
    };
    let in_root = |root: &str| Path::new(root).join("libpod");
    root.map(in_root)
        .or_else(|| text(&main_files(), ["engine", "static_dir"]).map(PathBuf::from))
        .or_else(|| {
            text(&storage_files, ["storage", "graphroot"])
                .as_deref()
                .map(in_root)
        })
        .unwrap_or_else(|| in_root("/var/lib/containers/storage"))
}

/// The files named containers.conf and their additions. Later ones take precedence.
fn main_files() -> Vec<PathBuf> {
    let mut files = Vec::new();
    match env::var_os("CONTAINERS_CONF").filter(|it| !it.is_empty()) {
        Some(file) => files.push(file.into()),
        None => {
            let own = env::var_os("HOME").map(|it| Path::new(&it).join(".config/containers"));
            for directory in DIRECTORIES.map(PathBuf::from).into_iter().chain(own) {
                files.push(directory.join("containers.conf"));
                let entries = fs::read_dir(directory.join("containers.conf.d"));
                let mut additions =
                    Vec::from_iter(entries.into_iter().flatten().flatten().map(|it| it.path()));
                additions.retain(|it| it.extension().is_some_and(|it| it == "conf"));
                additions.sort_unstable();
                files.extend(additions);
            }
        }
    }
    files.extend(env::var_os("CONTAINERS_CONF_OVERRIDE").map(PathBuf::from));
    files
}

fn text(files: &[PathBuf], key: [&str; 2]) -> Option<String> {
    let mut last = None;
    for_each_value(files, key, |value| last = value.as_str().map(str::to_owned));
    last.filter(|it| !it.is_empty())
}

/// Visits the value of a key in each file that has it. podman has already refused invalid files.
fn for_each_value(files: &[PathBuf], [table, key]: [&str; 2], mut visit: impl FnMut(&DeValue)) {
    for text in files.iter().filter_map(|it| files::read_text(it).ok()) {
        if let Ok(document) = DeTable::parse(&text)
            && let Some(table) = document.get_ref().get(table)
            && let Some(value) = table.get_ref().get(key)
        {
            visit(value.get_ref());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_lists_replace_or_extend_earlier_ones() {
        let directory = tempfile::tempdir().unwrap();
        let mut files = vec![directory.path().join("missing")];
        for (list, expected) in [
            ("['192.0.2.1']", "192.0.2.1"),
            ("['192.0.2.2', 'none']", "192.0.2.2"),
            ("['192.0.2.3', {append = true}]", "192.0.2.2 192.0.2.3"),
            ("[{append = false}]", ""),
        ] {
            let file = directory.path().join(files.len().to_string());
            fs::write(&file, format!("[containers]\ndns_servers = {list}")).unwrap();
            files.push(file);
            let servers = Vec::from_iter(name_servers_in(&files).iter().map(IpAddr::to_string));
            assert_eq!(servers.join(" "), expected);
        }
    }
}
