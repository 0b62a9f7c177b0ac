//! The identity of an attachment.

use serde::{Deserialize, Serialize};

/// Identifies an attachment within its network (specification, section 2, "Parameters"). In JSON,
/// it has the format of an entry of `cni.dev/valid-attachments`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Attachment {
    /// `CNI_CONTAINERID`.
    #[serde(rename = "containerID")]
    pub container_id: String,
    /// `CNI_IFNAME`.
    pub ifname: String,
}
