//! Generated files, read by the real kubectl and by Heddle.

mod kubeconfigs;
mod manifests;

use lab::overlay::NEEDS;
use lab::{Case, Need, cases};

pub fn cases() -> Vec<Case> {
    cases![
        NEEDS.into_iter().chain(["kubectl", "openssl"].map(Need::Program));
        kubeconfigs::plugin_and_daemon_send_the_same_credentials_as_kubectl,
        kubeconfigs::plugin_sends_no_credentials_without_tls,
        kubeconfigs::mistakes_reveal_no_secret,
        manifests::policies_are_those_that_kubectl_reads,
    ]
}

/// As editors and shells save a text.
const ENCODINGS: [fn(&str) -> Vec<u8>; 4] = [
    |text| text.into(),
    |text| text.replace('\n', "\r\n").into(),
    |text| format!("\u{feff}{text}").into(),
    |text| {
        format!("\u{feff}{text}")
            .encode_utf16()
            .flat_map(u16::to_le_bytes)
            .collect()
    },
];
