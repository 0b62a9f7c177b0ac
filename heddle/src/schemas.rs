//! The schemas of the commands' JSON output are documented in `docs/schemas/`.

use std::fs;
use std::path::Path;

use diagnosis::{check, cluster, doctor, gc, pods, trace};
use node_api::socket::{electors, events, names, networks};
use node_api::status;
use schemars::{JsonSchema, schema_for};

/// Compares a schema with its file. If `HEDDLE_WRITE_SCHEMAS` is set, the file is updated instead.
fn assert_schema_documented<T: JsonSchema>(command: &str) {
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
    assert_schema_documented::<status::Status>("status");
    assert_schema_documented::<Vec<events::Event>>("events");
    assert_schema_documented::<Vec<doctor::Finding>>("doctor");
    assert_schema_documented::<trace::Trace>("trace");
    assert_schema_documented::<Vec<check::Connection>>("check");
    assert_schema_documented::<kubectl_heddle::TakeoverReport>("check-takeover");
    assert_schema_documented::<flows::Listing>("flows");
    assert_schema_documented::<flows::Preview>("policy-preview");
    assert_schema_documented::<Vec<gc::Leftover>>("gc");
    assert_schema_documented::<Vec<pods::Pod>>("pods");
    assert_schema_documented::<Vec<networks::ListedNetwork>>("networks");
    assert_schema_documented::<Vec<names::ListedName>>("names");
    assert_schema_documented::<Vec<status::ListedService>>("services");
    assert_schema_documented::<electors::ElectorsStatus>("electors");
    assert_schema_documented::<Vec<cluster::Node>>("cluster");
    assert_schema_documented::<host_facts::Facts>("facts");
    assert_schema_documented::<cluster::Connectivity>("cluster-check");
}
