//! The table and the key of the encryption. A daemon with encryption would need a kernel with
//! WireGuard.
use std::fs;
use std::sync::mpsc;

use anyhow::{Context, ensure};
use lab::overlay::CLUSTER;
use lab::{Node, Random, Result, wait};
use node_api::config::{Config, Encryption};
use node_api::tunnel_keys::encode_key;
use node_api::tunnels::EncryptionMode;
use node_host::tables::ENCRYPTION_TABLE;
use overlay_daemon::nft::Monitor;
use overlay_daemon::testing::{fail_closed, load_key};

use crate::changes::{self, GENERAL};
use crate::listing::Listing;
use crate::release::Release;

pub fn encryption_table_is_repaired() -> Result {
    let node = Node::new("n1")?;
    let config = Config {
        encryption: Encryption::Required,
        cluster_cidrs: vec![CLUSTER[0].parse()?, CLUSTER[1].parse()?],
        ..Config::default()
    };
    let relayed_port = EncryptionMode::Required.relayed_port(&config);
    let (report, drift) = mpsc::channel();
    let on_drift = move || _ = report.send(());
    let mut table = node.run(|| Monitor::default().manage(ENCRYPTION_TABLE, on_drift))?;
    ensure!(node.run(|| fail_closed::apply_at_start(&config, EncryptionMode::Required))?);
    ensure!(
        !fail_closed::apply_rules(&mut table, &config, relayed_port)?,
        "an unchanged table was written"
    );

    let (name, mut random) = (ENCRYPTION_TABLE.name, Random::from_environment()?);
    let before = Listing::read(node.space(), name)?;
    for change in random.shuffled(GENERAL) {
        let script = changes::apply(node.space(), name, change, &mut random)?;
        drift
            .recv_timeout(wait::TIMEOUT)
            .with_context(|| format!("no drift after: {script}"))?;
        ensure!(
            fail_closed::apply_rules(&mut table, &config, relayed_port)?,
            "{script}"
        );
        assert_eq!(Listing::read(node.space(), name)?, before, "{script}");
    }
    Ok(())
}

pub fn wireguard_key_is_loaded() -> Result {
    Release::each_with("wireguard.key", |release| {
        let directory = tempfile::tempdir()?;
        let text = release.text("wireguard.key")?;
        fs::write(directory.path().join("wireguard.key"), &text)?;
        let config = Config {
            encryption: Encryption::Required,
            state_dir: directory.path().into(),
            ..Config::default()
        };
        let first = encode_key(&load_key(&config)?.0.0);
        ensure!(text.lines().next() == Some(&first), "the key was replaced");
        Ok(())
    })
}
