//! The paths of this build beside the same paths of the last release.
use anyhow::Context;
use lab::Result;

use super::paths::OwnPaths;
use super::{Figures, MEASURES, ROUNDS, SIDES, services};
use crate::progress;
use crate::release::{Programs, RELEASE, turns};
use crate::row::{Findings, Row};

pub fn run() -> Result<Findings> {
    let mut sides = Vec::new();
    for programs in [Programs::built()?, Programs::released()?] {
        let mut own = OwnPaths::new(Some(&programs))?;
        let nodes = services::add_paths(
            Some(&programs),
            &[services::OWN, services::OWN_SLOW],
            &mut own.all,
        )?;
        own.clusters
            .extend(nodes.into_iter().flat_map(|side| side.cluster));
        sides.push(own);
    }
    let paths = sides[0].all.iter().zip(&sides[1].all);
    let mut pairs: Vec<(_, [Figures; 2])> = paths
        .map(|(ours, released)| ([ours, released], Default::default()))
        .collect();
    for round in 1..=ROUNDS {
        progress(&format!("packet: round {round} of {ROUNDS}"));
        for (paths, figures) in &mut pairs {
            for side in turns(round as u8) {
                let path = paths[side];
                path.measure(&mut figures[side]).context(path.name)?;
            }
        }
    }
    let mut findings = Findings::default();
    for (name, id, what, _) in SIDES {
        let Some((_, [ours, released])) = pairs.iter().find(|([path, _], _)| path.name == name)
        else {
            continue;
        };
        for (measure, title, unit, figure) in MEASURES {
            let row = Row::new(
                format!("{id}.{measure}"),
                format!("{title} {what}"),
                unit,
                figure(ours),
            );
            findings
                .rows
                .push(row.peer(RELEASE, figure(released)).runs(ROUNDS));
        }
    }
    Ok(findings)
}
