//! The runtime side: executes a network's plugin chain, with the semantics of libcni 1.3
//! (`libcni/api.go`).
//!
//! Errors have the code of the plugin that failed.
//!
//! For each plugin of a [`Conflist`], the [`Runtime`] derives the plugin's configuration from the
//! list, the attachment's [`RuntimeConf`] and the previous result, and executes the plugin. ADD
//! stores its result in the cache, where CHECK, DEL and GC find it.

pub(crate) mod cache;
mod conflist;

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde_json::{Map, Value};

pub use conflist::{Conflist, PluginConf};

use crate::exec::Invocation;
use crate::{AddResult, Attachment, Call, CniArgs, Code, Command, Error, Result, Version, names};

/// libcni's default for [`Runtime::cache_dir`].
pub const CACHE_DIR: &str = "/var/lib/cni";

/// Executes plugin chains and caches their results.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Runtime {
    /// The directories of `CNI_PATH`, searched in this order.
    pub path: Vec<PathBuf>,
    /// The parent directory of `results/`.
    pub cache_dir: PathBuf,
}

/// The parameters of one attachment (`RuntimeConf` in libcni).
#[derive(Clone, Debug, Default, PartialEq)]
pub struct RuntimeConf {
    pub attachment: Attachment,
    /// The path of the container's network namespace; `None` if it no longer exists.
    pub netns: Option<PathBuf>,
    /// The key-value pairs of `CNI_ARGS`.
    pub args: Vec<(String, String)>,
    /// Arguments by capability. A plugin only receives the arguments for the capabilities that its
    /// configuration declares.
    pub capability_args: Map<String, Value>,
}

impl Runtime {
    /// Runs ADD on each plugin in order, then caches and returns the last plugin's result.
    ///
    /// # Errors
    /// The first error. The caller must then revert completed steps with [`Runtime::del`].
    pub fn add(&self, list: &Conflist, rt: &RuntimeConf) -> Result<AddResult> {
        names::check_container_id(&rt.attachment.container_id)?;
        names::check_network_name(&list.name)?;
        names::check_interface_name(&rt.attachment.ifname)?;
        let mut result = None;
        for plugin in &list.plugins {
            let conf = plugin.for_attachment(list, result.as_ref(), rt)?;
            let added = self
                .invocation(plugin, Command::Add, rt, &conf)
                .add(list.version)
                .map_err(|e| failed(plugin, "add", &e))?;
            result = Some(added);
        }
        let result = result.unwrap_or_default();
        cache::write(&self.cache_dir, list, rt, &result)?;
        Ok(result)
    }

    /// Passes a changed capability argument to the plugins that declare the capability, for an
    /// existing attachment. Runs ADD, or DEL if `rt` no longer has the argument. Meant for runtimes
    /// that only learn an argument after ADD; the plugins must tolerate a repeated ADD.
    ///
    /// # Errors
    /// The first error.
    pub fn apply_capability(
        &self,
        list: &Conflist,
        rt: &RuntimeConf,
        capability: &str,
    ) -> Result<()> {
        let result = self.cached_result(list, rt)?;
        let command = if rt.capability_args.contains_key(capability) {
            Command::Add
        } else {
            Command::Del
        };
        let declares = |plugin: &&PluginConf| {
            plugin
                .capabilities
                .iter()
                .any(|declared| declared == capability)
        };
        for plugin in list.plugins.iter().filter(declares) {
            let conf = plugin.for_attachment(list, result.as_ref(), rt)?;
            self.invocation(plugin, command, rt, &conf).run()?;
        }
        Ok(())
    }

    /// Replaces the cached parameters and result of an attachment. No plugin is called.
    pub fn update_cache(
        &self,
        list: &Conflist,
        rt: &RuntimeConf,
        result: &AddResult,
    ) -> Result<()> {
        cache::write(&self.cache_dir, list, rt, result)
    }

    /// Runs CHECK on each plugin in order, with the cached result as `prevResult`.
    ///
    /// # Errors
    /// The first error; code 1 if the configuration's version is older than 0.4.0.
    pub fn check(&self, list: &Conflist, rt: &RuntimeConf) -> Result<()> {
        if list.version < Command::Check.min_version() {
            return Err(Error::new(
                Code::IncompatibleVersion,
                format!(
                    "configuration version {:?} does not support the CHECK command",
                    list.version.as_str()
                ),
            ));
        }
        if list.disable_check {
            return Ok(());
        }
        let result = self.cached_result(list, rt)?;
        for plugin in &list.plugins {
            let conf = plugin.for_attachment(list, result.as_ref(), rt)?;
            self.invocation(plugin, Command::Check, rt, &conf).run()?;
        }
        Ok(())
    }

    /// Runs DEL on each plugin in reverse order, then removes the cached result. From 0.4.0 on,
    /// the plugins receive that result as `prevResult`, unless it is missing or invalid.
    ///
    /// # Errors
    /// The first error.
    pub fn del(&self, list: &Conflist, rt: &RuntimeConf) -> Result<()> {
        let result = if list.version >= Version::V0_4_0 {
            // An invalid cached result must not block DEL; the plugins can do without it.
            self.cached_result(list, rt).unwrap_or_default()
        } else {
            None
        };
        for plugin in list.plugins.iter().rev() {
            let conf = plugin.for_attachment(list, result.as_ref(), rt)?;
            self.invocation(plugin, Command::Del, rt, &conf)
                .run()
                .map_err(|e| failed(plugin, "delete", &e))?;
        }
        cache::remove(&self.cache_dir, &list.name, &rt.attachment);
        Ok(())
    }

    /// Runs DEL for each of the network's cached attachments that is not in `valid`. From 1.1.0 on,
    /// it then runs GC on each plugin.
    ///
    /// As in libcni, `None` deletes all cached attachments. The plugins then get no list of valid
    /// attachments, so they remove nothing else.
    ///
    /// # Errors
    /// All errors combined into one, which has the first error's code.
    pub fn gc(&self, list: &Conflist, valid: Option<&[Attachment]>) -> Result<()> {
        if list.disable_gc {
            return Ok(());
        }
        let mut errors = self.delete_stale(list, valid);
        if list.version >= Command::Gc.min_version() {
            errors.extend(self.gc_plugins(list, valid));
        }
        let Some(first) = errors.first() else {
            return Ok(());
        };
        let messages: Vec<_> = errors.iter().map(|error| error.msg.as_str()).collect();
        Err(Error::new(first.code, messages.join("\n")))
    }

    /// Runs DEL for each cached attachment that is not in `valid`. Keeps going after a failure, and
    /// returns all errors.
    fn delete_stale(&self, list: &Conflist, valid: Option<&[Attachment]>) -> Vec<Error> {
        let mut errors = Vec::new();
        for rt in self.attachments(&list.name) {
            if valid.is_some_and(|valid| valid.contains(&rt.attachment)) {
                continue;
            }
            if let Err(error) = self.del(list, &rt) {
                let Attachment {
                    container_id,
                    ifname,
                } = &rt.attachment;
                let message =
                    format!("failed to delete stale attachment {container_id} {ifname}: {error}");
                errors.push(Error::new(error.code, message));
            }
        }
        errors
    }

    /// Runs GC on each plugin. Keeps going after a failure, and returns all errors.
    fn gc_plugins(&self, list: &Conflist, valid: Option<&[Attachment]>) -> Vec<Error> {
        let mut errors = Vec::new();
        let no_attachment = RuntimeConf::default();
        for plugin in &list.plugins {
            let conf = plugin.for_gc(list, valid);
            let outcome = self
                .invocation(plugin, Command::Gc, &no_attachment, &conf)
                .run();
            if let Err(error) = outcome {
                let message = format!("failed to GC plugin {}: {error}", plugin.plugin_type);
                errors.push(Error::new(error.code, message));
            }
        }
        errors
    }

    /// Runs STATUS on each plugin in order. Does nothing for versions before 1.1.0.
    ///
    /// # Errors
    /// The first error, unchanged.
    pub fn status(&self, list: &Conflist) -> Result<()> {
        if list.version < Command::Status.min_version() {
            return Ok(());
        }
        for plugin in &list.plugins {
            let conf = plugin.for_network(list);
            let rt = RuntimeConf::default();
            self.invocation(plugin, Command::Status, &rt, &conf).run()?;
        }
        Ok(())
    }

    /// All cached attachments to `network`, sorted by file name. Unreadable files are ignored.
    pub fn attachments(&self, network: &str) -> Vec<RuntimeConf> {
        let any_file_prefix = "";
        cache::attachments_in(&self.cache_dir, network, any_file_prefix)
    }

    /// The cached attachments of all networks except `network`, each with its result.
    pub fn results_of_other_networks(&self, network: &str) -> Vec<(RuntimeConf, AddResult)> {
        let adds = cache::all_adds(&self.cache_dir).into_iter();
        adds.filter(|add| add.list.name != network)
            .map(|add| (add.rt, add.result))
            .collect()
    }

    /// The cached parameters of one attachment; `None` if its file is missing or unreadable.
    pub fn attachment(&self, network: &str, attachment: &Attachment) -> Option<RuntimeConf> {
        cache::attachment(&self.cache_dir, network, attachment)
    }

    /// Removes the cached results of a network that has no pods any more.
    pub fn forget(&self, network: &str) {
        for conf in self.attachments(network) {
            cache::remove(&self.cache_dir, network, &conf.attachment);
        }
    }

    /// Returns the time and conflist of the most recent cached ADD for an interface named `ifname`.
    /// Searches all networks, but only attachments that `is_wanted` accepts.
    pub fn newest_add(
        &self,
        ifname: &str,
        is_wanted: impl Fn(&RuntimeConf) -> bool,
    ) -> Option<(SystemTime, Conflist)> {
        cache::recent_adds(&self.cache_dir, ifname)
            .find(|(_, add)| is_wanted(&add.rt))
            .map(|(time, add)| (time, add.list))
    }

    /// All cached attachments to `network`, each with its result.
    pub fn results(&self, network: &str) -> Vec<(RuntimeConf, AddResult)> {
        let mut results = Vec::new();
        for conf in self.attachments(network) {
            // As in libcni, an invalid file is skipped: it must not hide the other attachments.
            if let Ok(Some(result)) = cache::read(&self.cache_dir, network, &conf.attachment) {
                results.push((conf, result));
            }
        }
        results
    }

    /// The result that [`Runtime::add`] cached, if any.
    ///
    /// # Errors
    /// Code 6 if it is invalid.
    pub fn cached_result(&self, list: &Conflist, rt: &RuntimeConf) -> Result<Option<AddResult>> {
        cache::read(&self.cache_dir, &list.name, &rt.attachment)
    }

    fn invocation<'a>(
        &'a self,
        plugin: &'a PluginConf,
        command: Command,
        rt: &'a RuntimeConf,
        conf: &'a Value,
    ) -> Invocation<'a> {
        Invocation {
            plugin_type: &plugin.plugin_type,
            command,
            attachment: &rt.attachment,
            netns: rt.netns.as_deref(),
            args: args(rt),
            path: &self.path,
            conf,
        }
    }
}

/// Rebuilds the call to each plugin for every cached attachment, so that the plugins can work out
/// which kernel objects should exist. Each call has the original ADD's configuration and arguments,
/// and its final result as `prevResult`. Invalid files are ignored.
pub fn cached_calls(cache_dir: &Path) -> Vec<Call> {
    let adds = cache::all_adds(cache_dir);
    adds.iter()
        .flat_map(|add| check_calls(&add.list, &add.rt, &add.result))
        .collect()
}

/// The CHECK that each plugin of `list` would get for an attachment with this result.
pub fn check_calls(list: &Conflist, rt: &RuntimeConf, result: &AddResult) -> Vec<Call> {
    let call = |plugin: &PluginConf| -> Result<Call> {
        // The configuration needs no `prevResult`, because `Call::recorded` sets it.
        let conf = plugin.for_attachment(list, None, rt)?;
        let args = CniArgs::new(args(rt));
        let mut call = Call::recorded(rt.attachment.clone(), args, conf, result.clone())?;
        call.netns = rt.netns.clone();
        Ok(call)
    };
    // If a configuration is invalid, the plugin rejected it too and created nothing.
    list.plugins.iter().flat_map(call).collect()
}

/// The value of `CNI_ARGS`.
fn args(rt: &RuntimeConf) -> String {
    let pairs: Vec<_> = rt
        .args
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    pairs.join(";")
}

/// Prefixes an error with the plugin and the failed operation, as libcni does.
fn failed(plugin: &PluginConf, what: &str, error: &Error) -> Error {
    Error::new(
        error.code,
        format!(
            "plugin {} failed ({what}): {}",
            plugin.description(),
            error.msg
        ),
    )
    .details(error.details.as_str())
}

#[cfg(test)]
mod tests;
