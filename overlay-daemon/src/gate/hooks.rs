//! Puts the gate's programs on one link, with tcx or as `tc` filters.

use std::os::fd::AsFd;

use netlink::Handle;
use netlink::tc::{Direction, Filter, ProgramFilter};
use node_api::names::GATE_FILTER;

use super::error::Error;
use super::program::Program;
use crate::system::tcx::{self, TcxHook};

/// After other programs' filters, which then see no tag, and before the fast path's, which must not
/// learn the path of a dropped packet.
const PRIORITY: u32 = 0xfffe;

/// The programs for a link's ingress and egress.
pub type Wanted<'a> = [Option<&'a Program>; 2];
pub const NOTHING: Wanted<'static> = [None; 2];

/// Attaches the wanted programs with tcx, and detaches the other ones in `own`.
pub fn set_tcx(link: u32, wanted: Wanted<'_>, own: &[u32]) -> Result<(), Error> {
    // Where eBPF is forbidden, even the query fails.
    if own.is_empty() && wanted.iter().all(Option::is_none) {
        return Ok(());
    }
    for (hook, wanted) in [TcxHook::Ingress, TcxHook::Egress].into_iter().zip(wanted) {
        let attached = tcx::program_ids(link, hook)?;
        if let Some(program) = wanted.filter(|program| !attached.contains(&program.id)) {
            tcx::attach(link, hook, program.descriptor.as_fd())?;
        }
        for id in attached {
            if own.contains(&id) && wanted.is_none_or(|program| program.id != id) {
                tcx::detach(link, hook, id)?;
            }
        }
    }
    Ok(())
}

/// Like [`set_tcx`] for filters. Existing ones are replaced only if they `are_outdated`, because
/// each write causes an event.
pub fn set_filters(
    route: &mut Handle,
    link: u32,
    wanted: Wanted<'_>,
    are_outdated: bool,
) -> netlink::Result<()> {
    for (direction, wanted) in [Direction::Ingress, Direction::Egress]
        .into_iter()
        .zip(wanted)
    {
        let existing = route
            .clsact_filters(link, direction)?
            .into_iter()
            .find(is_gate);
        match (wanted, existing) {
            (None, Some(filter)) => {
                route.execute_ignoring(vec![filter.delete()], netlink::Error::is_not_found)?
            }
            (Some(program), existing) if are_outdated || existing.is_none() => {
                let filter = ProgramFilter {
                    link,
                    direction,
                    priority: PRIORITY,
                    handle: GATE_FILTER,
                    program: program.descriptor.as_fd(),
                };
                route.execute(vec![filter.replace()])?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Removes the programs from both kinds of hook.
pub fn clear(route: &mut Handle, link: u32, own: &[u32]) -> Result<(), Error> {
    set_tcx(link, NOTHING, own)?;
    Ok(set_filters(route, link, NOTHING, false)?)
}

pub fn is_gate(filter: &Filter) -> bool {
    filter.handle() == GATE_FILTER
}

pub fn filters_of(route: &mut Handle, link: u32) -> netlink::Result<Vec<Filter>> {
    let mut filters = route.clsact_filters(link, Direction::Ingress)?;
    filters.extend(route.clsact_filters(link, Direction::Egress)?);
    Ok(filters)
}
