//! Inspects kube-proxy's DaemonSet to find its settings, which are either in its arguments or in
//! the file passed to `--config`.

use std::path::Path;

use super::pod_template::{ConfigMapSource, Container, DaemonSet, KeyToPath, PodSpec};

const PROGRAM: &str = "kube-proxy";

/// Where the settings are.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SettingsSource {
    /// The words of the command line.
    Flags(Vec<String>),
    /// A key of a ConfigMap in the namespace of the DaemonSet.
    ConfigMap { name: String, key: String },
    /// A file that no ConfigMap provides, by its path in the container.
    File(String),
}

/// Determines where the DaemonSet's kube-proxy gets its settings. The container is identified by
/// name, or else by command. Failing that, the first container is used.
pub(super) fn source(daemon_set: &DaemonSet) -> SettingsSource {
    let pod = &daemon_set.spec.template.spec;
    let containers = &pod.containers;
    let found = containers
        .iter()
        .find(|container| container.name == PROGRAM)
        .or_else(|| {
            containers
                .iter()
                .find(|container| runs_kube_proxy(container))
        })
        .or(containers.first());
    let Some(container) = found else {
        return SettingsSource::Flags(Vec::new());
    };
    let words = words(container);
    // If `--config` is repeated, the last one wins. With a config file, kube-proxy ignores the
    // other flags.
    let Some((_, file)) = flags(&words).filter(|(name, _)| *name == "config").last() else {
        return SettingsSource::Flags(words);
    };
    let directory = container.working_dir.as_deref().unwrap_or("/");
    let path = Path::new(directory).join(file);
    config_map_at(&path, container, pod).unwrap_or_else(|| SettingsSource::File(file.to_owned()))
}

/// The names and values of `--name=value`, `--name value` and `--name`.
pub(super) fn flags(words: &[impl AsRef<str>]) -> impl Iterator<Item = (&str, &str)> {
    words.iter().enumerate().filter_map(|(index, word)| {
        let flag = word.as_ref().strip_prefix("--")?;
        if let Some(name_and_value) = flag.split_once('=') {
            return Some(name_and_value);
        }
        let next = words.get(index + 1).map(AsRef::as_ref);
        let value = next.filter(|next| !next.starts_with('-'));
        // A flag without a value is a boolean that is set.
        Some((flag, value.unwrap_or("true")))
    })
}

fn runs_kube_proxy(container: &Container) -> bool {
    let words = words(container);
    words.iter().any(|word| Path::new(word).ends_with(PROGRAM))
}

/// Splits the command line into words, expanding `$(VARIABLE)`. kube-proxy may be started by a
/// shell, so one argument can contain quotes and several words.
fn words(container: &Container) -> Vec<String> {
    let arguments = [container.command.as_slice(), &container.args].concat();
    let mut line = arguments.join(" ").replace(['"', '\''], "");
    for variable in &container.env {
        if let (Some(name), Some(value)) = (&variable.name, &variable.value) {
            line = line.replace(&format!("$({name})"), value);
        }
    }
    line.split_whitespace().map(str::to_owned).collect()
}

/// The ConfigMap key that the container sees at `path`.
fn config_map_at(path: &Path, container: &Container, pod: &PodSpec) -> Option<SettingsSource> {
    // `strip_prefix` fails for mounts that don't contain the path. Of the remaining mounts, the
    // innermost one wins.
    let containing = container.volume_mounts.iter().filter_map(|mount| {
        let rest = path.strip_prefix(mount.mount_path.as_ref()?).ok()?;
        Some((mount, rest))
    });
    let (mount, rest) = containing.min_by_key(|(_, rest)| rest.components().count())?;
    let in_volume = Path::new(&mount.sub_path).join(rest);
    let volume = pod
        .volumes
        .iter()
        .find(|volume| volume.name == mount.name)?;
    let projected = volume.projected.sources.iter();
    let maps = projected
        .map(|source| &source.config_map)
        .chain([&volume.config_map]);
    // A ConfigMap without `items` would fit any file name, so those with `items` are tried first.
    let (with_items, whole): (Vec<_>, Vec<_>) = maps.partition(|map| map.items.is_some());
    with_items.into_iter().chain(whole).find_map(|map| {
        Some(SettingsSource::ConfigMap {
            name: map.name.clone()?,
            key: key_at(&in_volume, map)?.to_owned(),
        })
    })
}

/// The key that a ConfigMap volume exposes at a relative path.
fn key_at<'a>(path: &'a Path, map: &'a ConfigMapSource) -> Option<&'a str> {
    let Some(mapped) = &map.items else {
        return path.file_name()?.to_str();
    };
    let is_at_path = |item: &&KeyToPath| item.path.as_deref().map(Path::new) == Some(path);
    mapped.iter().find(is_at_path)?.key.as_deref()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn source_of(container: &Value, volume: &Value) -> SettingsSource {
        let sidecar = json!({"name": "metrics", "args": ["--config=/etc/metrics.yaml"]});
        let other = json!({"name": "other", "configMap": {"name": "kube-proxy"}});
        let pod = json!({"containers": [sidecar, container], "volumes": [other, volume]});
        let daemon_set = json!({"spec": {"template": {"spec": pod}}});
        source(&serde_json::from_value(daemon_set).unwrap())
    }

    #[test]
    fn file_is_found_by_arguments_and_mounts() {
        let mounts = json!([{"name": "other", "mountPath": "/etc"}, {"name": "v", "mountPath": "/etc/proxy/"}]);
        let plain = json!({"name": "v", "configMap": {"name": "settings"}});
        let renamed = json!({"name": "settings", "items": [{"key": "config", "path": "a/b.yaml"}]});
        let projected = json!({"sources": [{"configMap": {"name": "ca"}}, {"configMap": renamed}]});
        for (container, volume) in [
            (
                json!({"command": ["/bin/sh", "-c", "exec /bin/kube-proxy --v=2 --config '/etc/proxy/config'"], "volumeMounts": mounts}),
                &plain,
            ),
            (
                json!({"name": "kube-proxy", "args": ["--config=$(FILE)"], "env": [{"name": "FILE", "value": "/c"}],
                       "volumeMounts": [{"name": "v", "mountPath": "/c", "subPath": "config"}]}),
                &plain,
            ),
            (
                json!({"command": ["kube-proxy", "--config=a/b.yaml"], "workingDir": "/etc/proxy", "volumeMounts": mounts}),
                &json!({"name": "v", "projected": projected}),
            ),
        ] {
            let expected = SettingsSource::ConfigMap {
                name: "settings".into(),
                key: "config".into(),
            };
            assert_eq!(source_of(&container, volume), expected, "{container}");
        }
    }

    #[test]
    fn config_map_that_is_not_used_does_not_count() {
        let volume = json!({"name": "v", "hostPath": {"path": "/etc/kubernetes"}});
        let mut container = json!({"command": ["kube-proxy"], "volumeMounts": [{"name": "v", "mountPath": "/host"}]});
        assert_eq!(
            source_of(&container, &volume),
            SettingsSource::Flags(vec!["kube-proxy".into()])
        );
        container["args"] = json!(["--config=/host/proxy.yaml"]);
        assert_eq!(
            source_of(&container, &volume),
            SettingsSource::File("/host/proxy.yaml".into())
        );
    }
}
