//! Start-up time and size of the executables.
use std::fs;

use lab::{Result, find};
use serde_json::json;

use crate::comparison::Comparison;
use crate::progress;
use crate::row::{Findings, Row};
use crate::side::{Side, SideNode};
use crate::times::MEDIAN;

const ROUNDS: usize = 200;
/// The reference plugins that a minimal node needs.
const REFERENCE_FILES: [&str; 3] = ["bridge", "host-local", "loopback"];

pub fn run(sides: &[Side]) -> Result<Findings> {
    progress("start: VERSION");
    let side_nodes: Vec<SideNode> = sides.iter().map(Side::on_new_node).collect::<Result<_>>()?;
    let conf = json!({"cniVersion": "1.0.0", "type": "bridge"});
    let mut comparison = Comparison::default();
    for side_node in &side_nodes {
        comparison.add(side_node, |side_node, samples| {
            samples.push("VERSION", side_node.side.timed("VERSION", &conf, "")?);
            Ok(())
        });
    }
    comparison.warm_up()?;
    comparison.run(ROUNDS)?;
    let mut rows = comparison.rows(
        "start.version",
        "VERSION: from fork to exit",
        "VERSION",
        MEDIAN,
    );
    let bytes = |side: &Side| -> Result<f64> {
        let files = match side.ours {
            true => vec![find::heddle_cni()?],
            false => REFERENCE_FILES
                .iter()
                .map(|name| side.directory().join(name))
                .collect(),
        };
        let sizes = files
            .iter()
            .map(|file| Ok(fs::metadata(file)?.len() as f64));
        sizes.sum()
    };
    let sizes: Vec<f64> = sides.iter().map(bytes).collect::<Result<_>>()?;
    let what = "size of bridge, host-local and loopback (ours: of all plugins)";
    let peers = sides.iter().zip(&sizes).skip(1);
    rows.extend(
        Row::new("start.size", what, "bytes", sizes[0])
            .beside(peers.map(|(side, size)| (side.name.as_str(), *size))),
    );
    Ok(Findings {
        rows,
        ..Findings::default()
    })
}
