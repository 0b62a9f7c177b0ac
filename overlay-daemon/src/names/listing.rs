//! Converts records to the form in which `heddle names` lists them.

use names::{Origin, Record};
use node_api::socket::names::{ListedName, NameOrigin, NameState};

/// Converts a record published by `node`.
pub fn listed_name(record: Record, node: &str, state: NameState) -> ListedName {
    let origin = match record.origin {
        Origin::Container => NameOrigin::Container,
        Origin::Alias => NameOrigin::Alias,
        Origin::Manual => NameOrigin::Manual,
    };
    ListedName {
        name: record.name.to_owned(),
        network: None,
        address: record.address,
        node: node.to_owned(),
        origin,
        state,
    }
}
