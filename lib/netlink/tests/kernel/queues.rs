//! Queueing disciplines.
use std::sync::Barrier;
use std::thread;
use std::time::Duration;

use netlink::tc;

use crate::routes::uplink;
use crate::tools::{accept, handle};

pub fn ingress_queue_is_deleted_while_its_filters_change() {
    let (mut host, mut other) = (handle(), handle());
    let link = uplink(&mut host);
    let start = Barrier::new(2);
    for round in 0..100 {
        accept(&mut host, tc::add_ingress_qdisc(link));
        thread::scope(|scope| {
            scope.spawn(|| {
                let filters = (0..200).map(|_| tc::redirect_ingress(link, link)).collect();
                start.wait();
                // They fail as soon as the queue is gone.
                drop(other.execute(filters));
            });
            start.wait();
            thread::sleep(Duration::from_micros(20 * round));
            host.delete_ingress_qdisc(link).unwrap();
        });
        assert_eq!(host.filter_qdisc(link).unwrap(), None);
    }
}
