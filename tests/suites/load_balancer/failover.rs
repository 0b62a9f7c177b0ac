//! Nodes that are cut off, and daemons that stop.
use anyhow::ensure;
use lab::Result;
use lab::kubernetes::ApiResponse;
use lab::probe::LossMeter;

use super::segment::{ADDRESSES, Segment};
use crate::services::testbed::{PORT, at};

pub fn addresses_move_without_the_api_server_and_stay_after_a_partition() -> Result {
    let mut segment = Segment::new()?;
    let first = segment.holder()?;
    let second = 1 - first;
    segment.0.cluster.members[second].stop(false)?;
    segment.0.server.respond_with(ApiResponse::Status(503));
    segment.0.objects.hold_lists("services");
    segment.0.cluster.members[second].start()?;

    segment.connect(first, false)?;
    segment.until("the announcement", || segment.check_cache(second))?;
    segment.until("the successor", || segment.check_served_by(second))?;
    segment.wait_for_answering(&[0, 1])?;
    segment.connect(first, true)?;
    let holder = segment.holder()?;

    let cluster = &segment.0.cluster;
    cluster
        .fabric
        .plugged(&cluster.members[holder].node, false)?;
    segment.wait_for_answering(&[1 - holder])?;
    segment.until("the announcement", || segment.check_cache(1 - holder))?;
    cluster
        .fabric
        .plugged(&cluster.members[holder].node, true)?;
    segment.until("the event of the returned node", || {
        let events = cluster.members[holder].heddle("events").ok()?;
        ensure!(
            events.contains(&format!("announced by n{}", 2 - holder)),
            "{events}"
        );
        Ok(())
    })?;
    segment.holder().map(drop)
}

pub fn restart_is_no_failover_and_a_dead_daemon_stops_answering() -> Result {
    let mut segment = Segment::new()?;
    let holder = segment.holder()?;
    let mut meters = Vec::new();
    for address in ADDRESSES {
        meters.push(LossMeter::start_at(
            std::time::Duration::from_millis(10),
            segment.client(),
            at(address, PORT),
        )?);
    }
    segment.0.cluster.members[holder].stop(false)?;
    // Longer than a failover takes.
    meters[0].wait_for_datagrams(250)?;
    segment.0.cluster.members[holder].start()?;
    segment.0.cluster.ready()?;
    meters[0].wait_for_datagrams(50)?;
    for meter in meters {
        let loss = meter.stop()?;
        ensure!(loss.lost.is_empty(), "{loss:?}");
    }
    assert_eq!(segment.holder()?, holder);

    segment.0.cluster.members[holder].stop(true)?;
    segment.connect(holder, false)?;
    segment.until("the announcement", || segment.check_cache(1 - holder))?;
    segment.connect(holder, true)?;
    assert_eq!(segment.holder()?, 1 - holder);
    Ok(())
}
