//! The figures that sections return. They are printed as a table and stored in
//! `docs/develop/benchmarks/latest.json`.
use serde::{Deserialize, Serialize};

use crate::times::Times;

/// The unit of a microsecond of work in an emulated machine, whose clock counts instructions.
pub const KILO_INSTRUCTIONS: &str = "1,000 instructions";

/// A figure of Heddle, compared with a peer and with the kernel's minimum, if these were measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    /// Section and figure, such as `pod.add.p50`. For a second peer, `/` and its name are appended.
    pub id: String,
    /// The description in the table.
    pub what: String,
    /// The unit of all figures. If it ends in `/s`, higher values are better.
    pub unit: String,
    pub ours: f64,
    pub peer: Option<f64>,
    pub peer_name: Option<String>,
    /// The same result with the least possible work, such as netlink messages in a loop, or host
    /// networking.
    pub floor: Option<f64>,
    /// How many times better Heddle is than the peer.
    pub ratio_peer: Option<f64>,
    /// How many times the cost of the minimum Heddle needs.
    pub ratio_floor: Option<f64>,
    /// The number of measurements of each side.
    pub runs: usize,
}

impl Row {
    /// A figure without a comparison.
    pub fn new(id: impl Into<String>, what: impl Into<String>, unit: &str, ours: f64) -> Row {
        Row {
            id: id.into(),
            what: what.into(),
            unit: unit.to_owned(),
            ours,
            peer: None,
            peer_name: None,
            floor: None,
            ratio_peer: None,
            ratio_floor: None,
            runs: 1,
        }
    }

    /// A percentile of measured times, in microseconds.
    pub fn time(id: impl Into<String>, what: impl Into<String>, ours: &Times, rank: usize) -> Row {
        Row::new(id, what, "µs", ours.micros(rank)).runs(ours.len())
    }

    pub fn peer(mut self, name: &str, figure: f64) -> Row {
        self.ratio_peer = self.cost(figure, self.ours);
        self.peer = Some(figure);
        self.peer_name = Some(name.to_owned());
        self
    }

    /// One row for each peer; this row if there is none.
    pub fn beside<'a>(self, peers: impl Iterator<Item = (&'a str, f64)>) -> Vec<Row> {
        let mut rows = Vec::new();
        for (name, figure) in peers {
            let mut row = self.clone().peer(name, figure);
            if !rows.is_empty() {
                row.id = format!("{}/{}", row.id, name.replace(' ', "-"));
            }
            rows.push(row);
        }
        match rows.is_empty() {
            true => vec![self],
            false => rows,
        }
    }

    /// Adds the kernel's minimum.
    pub fn floor(mut self, figure: f64) -> Row {
        self.ratio_floor = self.cost(self.ours, figure);
        self.floor = Some(figure);
        self
    }

    /// Sets the number of measurements; the default is 1.
    pub fn runs(mut self, runs: usize) -> Row {
        self.runs = runs;
        self
    }

    /// The ratio of the costs of `one` and `other`; `None` if it is not finite.
    fn cost(&self, one: f64, other: f64) -> Option<f64> {
        let (cost, unit) = match self.unit.ends_with("/s") {
            true => (other, one),
            false => (one, other),
        };
        (unit != 0.0).then_some(cost / unit)
    }
}

/// The result of a section.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    pub rows: Vec<Row>,
    /// The sections in virtual machines, whose findings are serialised, have no plots.
    #[serde(skip)]
    pub plots: Vec<Plot>,
    /// What was not measured, with the reason.
    pub skipped: Vec<String>,
}

impl Findings {
    /// The findings of a section that cannot run. `reason` names the section.
    pub fn skipped(reason: String) -> Findings {
        Findings {
            skipped: vec![reason],
            ..Findings::default()
        }
    }

    pub fn extend(&mut self, other: Findings) {
        self.rows.extend(other.rows);
        self.plots.extend(other.plots);
        self.skipped.extend(other.skipped);
    }
}

/// A plot, `docs/develop/benchmarks/<file>.svg`. All values must be positive, since the axes are
/// logarithmic.
#[derive(Debug)]
pub struct Plot {
    pub file: &'static str,
    pub title: &'static str,
    /// The label of the axis, with the unit.
    pub x: &'static str,
    pub y: &'static str,
    pub lines: Vec<Line>,
}

/// The points of one side, in ascending order of x.
#[derive(Debug)]
pub struct Line {
    pub name: String,
    pub points: Vec<(f64, f64)>,
}
