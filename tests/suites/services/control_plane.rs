//! The control plane endpoint is the address of a LoadBalancer Service, and the daemons have it in
//! `api_servers`.
use std::net::{IpAddr, TcpStream};

use lab::{Result, wait};
use serde_json::{Value, json};

use super::testbed::{Testbed, at};

const ENDPOINT: &str = "203.0.113.1";
/// The address and the port of the fake API server.
const API_SERVER: &str = "192.0.1.1";
const API_PORT: u16 = 8000;

fn slice(service: &str, address: IpAddr) -> Value {
    json!({
        "metadata": {"namespace": "default", "name": service, "labels": {"kubernetes.io/service-name": service}},
        "addressType": "IPv4", "ports": [{"port": API_PORT}], "endpoints": [{"addresses": [address]}],
    })
}

fn balancer(name: &str, cluster_ip: &str) -> Value {
    json!({
        "metadata": {"namespace": "default", "name": name},
        "spec": {"type": "LoadBalancer", "clusterIPs": [cluster_ip], "ports": [{"port": API_PORT}]},
        "status": {"loadBalancer": {"ingress": [{"ip": ENDPOINT}]}},
    })
}

pub fn api_server_load_balancer_is_served_and_cannot_be_captured() -> Result {
    let bed = Testbed::new(&format!(
        "api_servers = ['http://{API_SERVER}:{API_PORT}', 'http://{ENDPOINT}:{API_PORT}']"
    ))?;
    bed.objects
        .set("endpointslices", slice("kubernetes", API_SERVER.parse()?));
    bed.objects
        .set("endpointslices", slice("tenant", bed.pods[1].addresses[0]));
    bed.objects.set("services", balancer("tenant", "10.96.0.2"));
    bed.wait_for_event("tenant", "AddressConflict", "belongs to an API server")?;

    bed.objects
        .set("endpointslices", slice("front", API_SERVER.parse()?));
    bed.objects.set("services", balancer("front", "10.96.0.3"));
    for client in [bed.node(0), bed.pod(2)] {
        wait::until(wait::TIMEOUT, "connection to the endpoint", || {
            Ok(client.run(|| TcpStream::connect(at(ENDPOINT, API_PORT)))?)
        })?;
    }
    Ok(())
}
