//! Tests of the lab itself.

mod isolation;
mod probes;

use lab::Case;

pub fn cases() -> Vec<Case> {
    [
        Case::group("isolation", isolation::cases()),
        Case::group("probes", probes::cases()),
    ]
    .concat()
}
