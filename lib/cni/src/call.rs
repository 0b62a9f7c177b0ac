//! A validated plugin call.

use std::path::PathBuf;

use serde_json::Value;

use crate::{AddResult, Attachment, CniArgs, Command, Error, NetConf, Result, Version};

/// One plugin call, with all parameters validated.
#[derive(Clone, Debug)]
pub struct Call {
    pub command: Command,
    /// `CNI_CONTAINERID` and `CNI_IFNAME`; both are empty for GC and STATUS.
    pub attachment: Attachment,
    /// `CNI_NETNS`; always set for ADD and CHECK.
    pub netns: Option<PathBuf>,
    pub args: CniArgs,
    /// `CNI_PATH`: the directories to search for plugins.
    pub path: Vec<PathBuf>,
    /// `CNI_NETNS_OVERRIDE`: allows `CNI_NETNS` to be the plugin's own network namespace.
    pub netns_override: bool,
    pub conf: NetConf,
}

impl Call {
    /// Rebuilds a call for an existing attachment from the stored configuration, arguments and
    /// result of its ADD. The call has the form of a CHECK, with that result as `prevResult`, but
    /// without a network namespace or plugin directories.
    ///
    /// # Errors
    /// If the configuration is invalid.
    pub fn recorded(
        attachment: Attachment,
        args: CniArgs,
        conf: Value,
        result: AddResult,
    ) -> Result<Self> {
        let mut conf = NetConf::new(conf, Version::ALL, Command::Check)?;
        conf.prev_result = Some(result);
        Ok(Self {
            command: Command::Check,
            attachment,
            netns: None,
            args,
            path: Vec::new(),
            netns_override: false,
            conf,
        })
    }

    /// `prevResult`, for plugins and commands that need it: chained plugins, and CHECK.
    ///
    /// # Errors
    /// Code 7 if the configuration does not contain it.
    pub fn require_prev_result(&self) -> Result<&AddResult> {
        let remedy = match self.command {
            Command::Check => "CHECK compares the attachment with the result of ADD",
            _ => {
                "this plugin must be called as a chained plugin, after the plugin that creates the interface"
            }
        };
        self.conf
            .prev_result
            .as_ref()
            .ok_or_else(|| Error::invalid_config(format!("missing key \"prevResult\": {remedy}")))
    }
}
