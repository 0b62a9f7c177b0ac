//! A control plane whose endpoint is the address of a load balancer.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Value, json};

use super::world::{World, ip, slice};
use crate::api::ApiSlice;

const ENDPOINT: &str = "203.0.113.1";
/// The port of [`slice`].
const PORT: u16 = 8080;
const NODE: &str = "192.0.2.2";
const POD: &str = "10.1.1.5";

/// The daemon's `api_servers` has [`ENDPOINT`], and the API server advertises `advertised`.
fn world(advertised: &str) -> World {
    let mut world = World::new();
    world.compiler.next_environment_mut().api_servers = [(ip(ENDPOINT), PORT).into()].into();
    let slice: ApiSlice = serde_json::from_value(slice("kubernetes", [advertised.into()])).unwrap();
    let slice = slice.into_model().map(Arc::new);
    world.compiler.set_slice("default/kubernetes".into(), slice);
    world
}

fn balancer(address: &str) -> Value {
    json!({
        "spec": {"type": "LoadBalancer", "clusterIP": "10.96.0.9", "ports": [{"port": PORT}]},
        "status": {"loadBalancer": {"ingress": [{"ip": address}]}},
    })
}

fn add(world: &mut World, name: &str, service: Value, endpoints: &[&str]) {
    world.set_service(name, service);
    world.set_slice(name, slice(name, endpoints.iter().map(ToString::to_string)));
    world.update();
}

/// The Service that translates an address, and its targets.
fn translation(world: &World, address: &str) -> Option<(String, Vec<SocketAddr>)> {
    let mut routes = world.compiler.routes();
    let (_, owner, route) = routes.find(|(frontend, ..)| frontend.address == ip(address))?;
    Some((owner.to_string(), route.endpoints.to_vec()))
}

#[test]
fn load_balancer_leads_only_to_api_servers() {
    for advertised in [NODE, ENDPOINT] {
        let mut world = world(advertised);
        add(&mut world, "earlier", balancer(ENDPOINT), &[POD]);
        assert_eq!(translation(&world, ENDPOINT), None);
        add(&mut world, "front", balancer(ENDPOINT), &[NODE, POD]);
        let expected = Some(("x/front".into(), vec![(ip(NODE), PORT).into()]));
        assert_eq!(translation(&world, ENDPOINT), expected);
        add(&mut world, "a-later", balancer(ENDPOINT), &[NODE]);
        assert_eq!(translation(&world, ENDPOINT), expected);
    }
}

#[test]
fn other_services_cannot_claim_the_control_plane_address() {
    let external = json!({"spec": {"clusterIP": "10.96.0.9", "externalIPs": [ENDPOINT], "ports": [{"port": PORT}]}});
    for (service, address, endpoints) in [
        (external, ENDPOINT, &[NODE][..]),
        (balancer(ENDPOINT), ENDPOINT, &[]),
        (balancer(ENDPOINT), ENDPOINT, &["192.0.2.1"]),
        (balancer(NODE), NODE, &[NODE]),
    ] {
        let mut world = world(NODE);
        add(&mut world, "other", service, endpoints);
        assert_eq!(translation(&world, address), None, "{endpoints:?}");
        assert_eq!(world.compiler.problem_count(), 1);
    }
}
