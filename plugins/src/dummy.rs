//! `dummy`: an interface with addresses that is not connected to anything.

use cni::{AddResult, Call, Plugin, Result, identity};
use netlink::Mac;
use netlink::link::NewLink;

use crate::shared::interface::check::{Expected, compare, previous};
use crate::shared::ipam;
use crate::shared::pod_link::{self, LinkNetns, PodLinkBuilder};
use crate::shared::undo::{self, Undo};

/// The `dummy` plugin. Its only configuration key is `ipam`.
#[derive(Debug)]
pub struct Dummy;

const KIND: &str = "dummy";

impl Plugin for Dummy {
    fn about(&self) -> &'static str {
        "CNI dummy plugin"
    }

    fn add(&self, call: &Call) -> Result<AddResult> {
        undo::on_failure(|undo| add(call, undo))
    }

    fn del(&self, call: &Call) -> Result<()> {
        pod_link::del(call, KIND)
    }

    fn check(&self, call: &Call) -> Result<()> {
        ipam::require(call)?;
        ipam::check(call)?;
        compare(call, previous(call)?, Expected::up(KIND)).map(drop)
    }

    fn gc(&self, call: &Call) -> Result<()> {
        ipam::gc(call)
    }

    fn status(&self, call: &Call) -> Result<()> {
        ipam::require(call)?;
        pod_link::status(KIND)?;
        ipam::status(call)
    }
}

fn add<'a>(call: &'a Call, undo: &mut Undo<'a>) -> Result<AddResult> {
    ipam::require(call)?;
    let mut builder = PodLinkBuilder::open(call)?;
    let settings = NewLink {
        mac: Some(Mac::from(identity::mac(&call.attachment, "container"))),
        ..NewLink::default()
    };
    let request = |link: NewLink<'_>| link.dummy();
    builder.create_link(LinkNetns::Pod, settings, KIND, request, undo)?;
    let result = builder.allocate(undo)?;
    builder.configure(result, None)
}
