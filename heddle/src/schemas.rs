//! The schemas of the commands' JSON output are documented in `docs/schemas/`.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::path::Path;

use diagnosis::{check, cluster, doctor, gc, pods, trace};
use node_api::socket::{electors, events, names, networks};
use node_api::status;
use schemars::{JsonSchema, schema_for};

/// Compares a schema with its file. If `HEDDLE_WRITE_SCHEMAS` is set, the file is updated instead.
fn expect_documented<T: JsonSchema>(command: &str) {
    let schema = serde_json::to_string_pretty(&schema_for!(T)).unwrap() + "\n";
    // The descriptions are doc comments, whose line breaks mean nothing.
    let schema = schema.replace("\\n", " ");
    let file = format!("../docs/schemas/{command}.json");
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
    if std::env::var_os("HEDDLE_WRITE_SCHEMAS").is_some() {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, &schema).unwrap();
    }
    let documented = fs::read_to_string(&file).unwrap_or_default();
    assert!(
        documented == schema,
        "the output of `heddle` differs from {}; to update the file, run the test with HEDDLE_WRITE_SCHEMAS=1",
        file.display()
    );
}

#[test]
fn json_output_is_documented() {
    expect_documented::<status::Status>("status");
    expect_documented::<Vec<events::Event>>("events");
    expect_documented::<Vec<doctor::Finding>>("doctor");
    expect_documented::<trace::Trace>("trace");
    expect_documented::<Vec<check::Connection>>("check");
    expect_documented::<kubectl_heddle::TakeoverReport>("check-takeover");
    expect_documented::<flows::Listing>("flows");
    expect_documented::<flows::Preview>("policy-preview");
    expect_documented::<Vec<gc::Leftover>>("gc");
    expect_documented::<Vec<pods::Pod>>("pods");
    expect_documented::<Vec<networks::ListedNetwork>>("networks");
    expect_documented::<Vec<names::ListedName>>("names");
    expect_documented::<Vec<status::ListedService>>("services");
    expect_documented::<electors::ElectorsStatus>("electors");
    expect_documented::<Vec<cluster::Node>>("cluster");
    expect_documented::<provision::Facts>("facts");
    expect_documented::<cluster::Connectivity>("cluster-check");
}
