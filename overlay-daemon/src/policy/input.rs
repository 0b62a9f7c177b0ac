//! The messages to the policy thread.

use std::sync::Arc;

use ipnetwork::IpNetwork;
use k8s_client::ErrorKind;
use netlink::conntrack::Connection;
use policy::description::{Description, PodScope};
use tokio::sync::oneshot;

use super::explanation::ExplanationRequest;
use super::new_pod::{AdmissionRequest, NewPod};
use super::store::{WatchedKind, WatchedObject};

#[derive(Debug)]
pub(super) enum PolicyInput {
    Watch {
        source: WatchedKind,
        event: WatchEvent,
    },
    /// The pod CIDRs of this node.
    PodCidrs(Vec<IpNetwork>),
    /// The other nodes.
    Nodes(Vec<policy::Node>),
    /// All Nodes, as the API server has listed them.
    LabeledNodes(policy::LabeledNodes),
    /// A plugin is waiting for its pod's policies to be applied.
    Admit {
        request: AdmissionRequest,
        admitted: oneshot::Sender<()>,
    },
    /// Asks whether a pod's admission is still waiting for the API server to report the pod.
    IsUnreported(NewPod, oneshot::Sender<bool>),
    /// A verified notification from the node that runs these new pods.
    RemotePods {
        node: String,
        pods: Vec<NewPod>,
    },
    /// The selectors whose pods another feature wants to track.
    Selectors(Vec<policy::ServiceSelector>),
    /// A conntrack dump, after a change that may have revoked connections.
    UdpConnections(Vec<Connection>),
    /// Another program has changed the table.
    Drift,
    Describe(oneshot::Sender<Description>),
    /// The reply is `None` until the objects are known.
    Objects(oneshot::Sender<Option<flows::Objects>>),
    Explain(ExplanationRequest),
}

/// A watch event for one kind. `version` is `metadata.resourceVersion`, and is `None` within a
/// list.
#[derive(Debug)]
pub(super) enum WatchEvent {
    /// A list begins. Only a pod list can have the scope [`PodScope::Node`].
    Listing(PodScope),
    Set {
        id: Arc<str>,
        object: WatchedObject,
        version: Option<u64>,
    },
    Remove {
        id: Arc<str>,
        version: Option<u64>,
    },
    /// The list is complete.
    Synced {
        scope: PodScope,
        version: u64,
    },
    Failed {
        kind: ErrorKind,
        message: String,
    },
    Recovered,
    /// The first list is late, so the journal's objects have been sent instead.
    Stored(PodScope),
    /// etcd has been restored from a backup, so versions go backwards.
    Restored,
}
