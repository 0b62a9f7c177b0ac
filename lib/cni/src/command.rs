//! The CNI commands.

use crate::Version;

/// `CNI_COMMAND` (specification, section 2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    /// Attach the container to the network, or change an attachment.
    Add,
    /// Remove the attachment, even if it was only partly created.
    Del,
    /// Verify that the attachment is still as ADD left it.
    Check,
    /// Remove the resources of all attachments that the runtime doesn't list as valid.
    Gc,
    /// Report whether the plugin can process ADD.
    Status,
    /// Report the supported protocol versions.
    Version,
}

impl Command {
    /// The value of `CNI_COMMAND`.
    pub fn as_str(self) -> &'static str {
        match self {
            Command::Add => "ADD",
            Command::Del => "DEL",
            Command::Check => "CHECK",
            Command::Gc => "GC",
            Command::Status => "STATUS",
            Command::Version => "VERSION",
        }
    }

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        [
            Command::Add,
            Command::Del,
            Command::Check,
            Command::Gc,
            Command::Status,
            Command::Version,
        ]
        .into_iter()
        .find(|command| command.as_str() == name)
    }

    /// Whether the command applies to a single attachment.
    pub(crate) fn is_for_attachment(self) -> bool {
        matches!(self, Command::Add | Command::Del | Command::Check)
    }

    /// The oldest `cniVersion` that allows the command (reference: `pkg/skel`).
    pub(crate) fn min_version(self) -> Version {
        match self {
            Command::Add | Command::Del | Command::Version => Version::V0_1_0,
            Command::Check => Version::V0_4_0,
            Command::Gc | Command::Status => Version::V1_1_0,
        }
    }
}
