//! Reports a new pod to the daemon, which replies once the pod's NetworkPolicies are applied
//! (configuration key `policySocket`).

use std::path::Path;

use cni::daemon::{self, POD_PATIENCE};
use cni::{Call, Code, Error, Result};
use ipnetwork::IpNetwork;
use netlink::sysctl;
use serde_json::json;

/// The `CNI_ARGS` that identify a pod in Kubernetes.
const IDENTITY: [&str; 3] = ["K8S_POD_UID", "K8S_POD_NAMESPACE", "K8S_POD_NAME"];

/// Whether pod ports must be isolated from each other, because netfilter would not see the frames
/// bridged between them. If netfilter does see bridged frames, isolation must stay off, or it would
/// drop packets to Services (`overlay-daemon/src/policy/ports.rs`).
pub fn needs_isolated_port() -> bool {
    // The sysctl is missing without `br_netfilter`. Isolation is also the safe choice after any
    // other error.
    let value = sysctl::get("net/bridge/bridge-nf-call-iptables");
    !value.is_ok_and(|value| value == "1")
}

/// Sends the pod's addresses to the daemon and waits until its policies are applied.
///
/// # Errors
/// Code 11, so that the runtime retries, if the daemon is unreachable for [`POD_PATIENCE`] or
/// doesn't apply the policies within that time.
pub fn await_policies(socket: &Path, call: &Call, addresses: &[IpNetwork]) -> Result<()> {
    // Without Kubernetes, the arguments can contain anything. If they cannot be parsed, the pod has
    // no identity.
    let args = call.args.parse(&IDENTITY).unwrap_or_default();
    let [uid, namespace, name] = IDENTITY.map(|key| args.get(key).map_or("", String::as_str));
    let addresses: Vec<_> = addresses.iter().map(IpNetwork::ip).collect();
    let pod = json!({"uid": uid, "namespace": namespace, "name": name, "addresses": addresses});
    let failed = |cause: &dyn std::fmt::Display| {
        Error::new(
            Code::TryAgainLater,
            format!(
                "\"policySocket\": {}: {cause}: see `heddle status`",
                socket.display()
            ),
        )
    };
    let response = daemon::post(socket, "/pods", &pod, POD_PATIENCE);
    match response.map_err(|error| failed(&error))? {
        (204, _) => Ok(()),
        (503, cause) => Err(failed(&cause)),
        (404, _) => Err(failed(
            &"the heddle daemon does not support NetworkPolicies",
        )),
        (status, body) => Err(failed(&format_args!(
            "the daemon responds with status {status}: {body}"
        ))),
    }
}
