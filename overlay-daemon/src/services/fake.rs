//! A kernel and Services for unit tests.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use netlink::conntrack::{Addresses, Connection, Tuple};
use netlink::nft::{self, IpFamily, Value};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use services::api::{ApiService, ApiSlice};
use services::{Compiler, Frontend, Protocol, Service, Slice};

use super::kernel::ServiceKernel;
use super::sets;

/// Clones share the content. All flows and affinities are of IPv4.
#[derive(Clone, Default)]
pub(super) struct FakeKernel(Arc<Mutex<KernelContent>>);

#[derive(Default)]
pub(super) struct KernelContent {
    /// The elements of each set, by its name.
    pub elements: BTreeMap<String, Vec<nft::Element>>,
    pub affinities: Vec<nft::Element>,
    pub flows: Vec<Connection>,
    pub handshakes: Vec<Addresses>,
    /// The next call of this kind fails.
    pub failure: Option<Call>,
    calls: Vec<Call>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    Affinities(IpFamily),
    Flows(IpFamily),
    Handshakes,
    Configure,
}

impl FakeKernel {
    pub fn lock(&self) -> MutexGuard<'_, KernelContent> {
        self.0.lock()
    }

    /// Takes the calls since the last time, including failed ones.
    pub fn calls(&self) -> Vec<Call> {
        std::mem::take(&mut self.lock().calls)
    }

    fn begin(&self, call: Call) -> netlink::Result<MutexGuard<'_, KernelContent>> {
        let mut content = self.lock();
        content.calls.push(call);
        if content.failure == Some(call) {
            content.failure = None;
            return Err(netlink::Error::DumpInterrupted("connections"));
        }
        Ok(content)
    }
}

impl ServiceKernel for FakeKernel {
    fn elements(&mut self, set: &str) -> netlink::Result<Vec<nft::Element>> {
        Ok(self.lock().elements.get(set).cloned().unwrap_or_default())
    }

    fn delete_affinities(
        &mut self,
        family: IpFamily,
        is_stale: impl Fn(&nft::Element) -> bool,
    ) -> netlink::Result<()> {
        let mut content = self.begin(Call::Affinities(family))?;
        if family == IpFamily::Ipv4 {
            content.affinities.retain(|element| !is_stale(element));
        }
        Ok(())
    }

    fn delete_udp_flows(
        &mut self,
        family: IpFamily,
        is_stale: impl Fn(&Connection) -> bool,
    ) -> netlink::Result<usize> {
        let mut content = self.begin(Call::Flows(family))?;
        let before = content.flows.len();
        if family == IpFamily::Ipv4 {
            content.flows.retain(|flow| !is_stale(flow));
        }
        Ok(before - content.flows.len())
    }

    fn delete_handshakes(&mut self, is_stale: impl Fn(&Addresses) -> bool) -> netlink::Result<()> {
        let mut content = self.begin(Call::Handshakes)?;
        content.handshakes.retain(|entry| !is_stale(entry));
        Ok(())
    }

    fn configure_conntrack(&mut self) {
        self.lock().calls.push(Call::Configure);
    }
}

/// A Service `x/NUMBER` with one slice. Its ClusterIP has the port 80, and its pods on the node
/// `n1` have 8080.
#[derive(Clone)]
pub(super) struct TestService {
    number: u8,
    objects: Option<(Arc<Service>, Arc<Slice>)>,
}

impl TestService {
    /// The fields of `spec` replace those of a TCP Service of the type ClusterIP.
    pub fn new(number: u8, pods: &[u16], spec: &serde_json::Value) -> Self {
        let mut service =
            json!({"spec": {"clusterIPs": [cluster_ip(number)], "ports": [{"port": 80}]}});
        for (key, value) in spec.as_object().unwrap() {
            service["spec"][key] = value.clone();
        }
        let endpoint = |number: &u16| json!({"addresses": [pod(*number)], "nodeName": "n1"});
        let endpoints: Vec<_> = pods.iter().map(endpoint).collect();
        let slice = json!({
            "metadata": {"namespace": "x", "labels": {"kubernetes.io/service-name": number.to_string()}},
            "addressType": "IPv4",
            "ports": [{"port": 8080}, {"port": 8080, "protocol": "UDP"}],
            "endpoints": endpoints,
        });
        let service: ApiService = serde_json::from_value(service).unwrap();
        let slice: ApiSlice = serde_json::from_value(slice).unwrap();
        let service = Arc::new(service.into_model().unwrap());
        let slice = Arc::new(slice.into_model().unwrap());
        Self {
            number,
            objects: Some((service, slice)),
        }
    }

    pub fn tcp(number: u8, pods: &[u16]) -> Self {
        Self::new(number, pods, &json!({}))
    }

    pub fn udp(number: u8, pods: &[u16]) -> Self {
        Self::new(
            number,
            pods,
            &json!({"ports": [{"port": 80, "protocol": "UDP"}]}),
        )
    }

    /// A TCP Service with session affinity.
    pub fn sticky(number: u8, pods: &[u16]) -> Self {
        Self::new(number, pods, &json!({"sessionAffinity": "ClientIP"}))
    }

    pub fn deleted(number: u8) -> Self {
        Self {
            number,
            objects: None,
        }
    }

    pub fn apply(&self, compiler: &mut Compiler) {
        let key = format!("x/{}", self.number);
        let (service, slice) = self.objects.clone().unzip();
        compiler.set_service(key.as_str().into(), service);
        compiler.set_slice(key.into(), slice);
    }
}

pub(super) fn cluster_ip(number: u8) -> IpAddr {
    [10, 96, 0, number].into()
}

pub(super) fn pod(number: u16) -> IpAddr {
    let [high, low] = number.to_be_bytes();
    [10, 32, high, low].into()
}

pub(super) fn frontend(service: u8, protocol: Protocol) -> Frontend {
    Frontend {
        address: cluster_ip(service),
        protocol,
        port: 80,
    }
}

/// A UDP flow to a Service that was translated to a pod.
pub(super) fn flow(service: u8, endpoint: u16) -> Connection {
    let original = Tuple {
        source: pod(999),
        source_port: 1000,
        destination: cluster_ip(service),
        destination_port: 80,
    };
    Connection {
        protocol: Protocol::Udp.number(),
        original,
        reply: Tuple {
            source: pod(endpoint),
            source_port: 8080,
            ..original.reversed()
        },
    }
}

/// The affinity of a client of a TCP Service to a pod.
pub(super) fn affinity(service: u8, endpoint: u16) -> nft::Element {
    let key = sets::frontend_key(frontend(service, Protocol::Tcp)).with_address(pod(999));
    nft::Element {
        value: Some(Value::AddressPort(pod(endpoint), 8080)),
        ..key.into()
    }
}
