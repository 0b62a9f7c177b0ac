//! A model of the rules, which decides by elements only.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::world::Outcome;
use crate::model::within;
use crate::{Element, Environment, Frontend, Group, Parameter};

pub fn outcome(
    elements: &BTreeSet<Element>,
    environment: &Environment,
    client: IpAddr,
    to: Frontend,
) -> Outcome {
    let has = |element| elements.contains(&element);
    if !has(Element::Frontend(to)) {
        return if has(Element::Address(to.address)) {
            Outcome::Rejected
        } else {
            Outcome::Untouched
        };
    }
    let is = |property| has(Element::Special(to)) && has(property);
    let allows = |element: &Element| {
        matches!(element, Element::Source(frontend, range)
            if *frontend == to && range.contains(client) && has(Element::Parameter(Parameter::Mask(range.mask(), range.prefix()))))
    };
    if is(Element::Restricted(to)) && !elements.iter().any(allows) {
        return Outcome::Dropped;
    }
    let is_outside = is(Element::LocalPolicy(to)) && !environment.is_inside(client);
    let group = if is_outside {
        Group::Local
    } else {
        Group::Main
    };
    let (mut size, mut timeout, mut slots) = (0, None, BTreeMap::new());
    for element in elements {
        match *element {
            Element::Size(of, frontend, value) if (of, frontend) == (group, to) => size = value,
            Element::Slot(of, frontend, index, endpoint) if (of, frontend) == (group, to) => {
                assert!(slots.insert(index, endpoint).is_none());
            }
            Element::Timeout(frontend, seconds) if frontend == to && is(Element::Sticky(to)) => {
                let parameter = Parameter::Timeout(base::IpFamily::of(to.address), seconds);
                timeout = has(Element::Parameter(parameter)).then_some(seconds);
            }
            _ => {}
        }
    }
    if slots.is_empty() {
        return if has(Element::Rejected(to)) {
            Outcome::Rejected
        } else {
            Outcome::Dropped
        };
    }
    // Each slot can be drawn, and the last attempt, among the lower half, always succeeds.
    assert!(
        slots.keys().all(|index| *index < size)
            && (0..=size / 2).all(|index| slots.contains_key(&index))
    );
    let is_masqueraded = |endpoint: IpAddr| {
        endpoint == client && has(Element::Hairpin(client))
            || is(Element::Masqueraded(to))
            || !within(&environment.pod_cidrs, client) && !is_outside
    };
    Outcome::Translated(
        slots
            .into_values()
            .map(|endpoint| (endpoint, is_masqueraded(endpoint.ip())))
            .collect(),
        timeout,
    )
}
