//! The fast path on the devices for relayed packets.

use anyhow::ensure;
use lab::nat::Nat;
use lab::overlay::wait_for_route;
use lab::probe::{Capture, UdpEcho, ping_within};
use lab::{Result, wait};

use super::Homes;
use crate::fast_path::traffic::{Flow, RoundTrips};

pub fn relayed_connections_use_the_fast_path_and_stay_encrypted() -> Result {
    const SECRET: [u8; 64] = [7; 64];
    let mut homes = Homes::new(Nat::Random)?;
    homes.form_cluster()?;
    let [server, a, b] = homes.members();
    wait_for_route(a, b, &["server"])?;
    let (client, web) = (a.add_pod("client")?, b.add_pod("web")?);
    for address in &web.addresses {
        ping_within(client.pod.space(), *address, wait::TIMEOUT)?;
        let echo = UdpEcho::start(web.pod.space(), (*address, 0).into())?;
        let flow = Flow::new(&client.pod, echo.address())?;
        flow.wait_until_fast(&a.node)?;
        flow.wait_until_fast(&b.node)?;
        let capture = Capture::start(server.node.space(), None)?;
        (0..50).try_for_each(|_| flow.round_trip(&SECRET))?;
        let frames = capture.frames()?;
        ensure!(
            frames.len() >= 100,
            "only {} frames have passed the relay",
            frames.len()
        );
        let is_readable = frames.iter().any(|frame| frame.ends_with(&SECRET));
        ensure!(
            !is_readable,
            "the relay can read the datagrams to {address}"
        );
    }
    Ok(())
}
