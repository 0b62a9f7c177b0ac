//! The clock of the node may be wrong, and may be set while the daemon does not run.

use super::*;

const QUARANTINE: Duration = Duration::from_secs(86_400);

/// The state after a restart, `age` seconds after etcd confirmed the ownership according to the
/// clock of the node.
async fn restarted(age: i64) -> (tempfile::TempDir, Ownership) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("etcd.json");
    let mut first = Ownership::load(path.clone(), QUARANTINE, StateOrigin::ThisHost)
        .await
        .unwrap();
    first
        .confirm(vec!["10.32.1.0/24".parse().unwrap()], "n1", boot_time())
        .await;
    assert!(first.is_valid());
    let confirmed = first.stored.confirmed.checked_add_signed(-age).unwrap();
    let stored = OwnershipFile {
        confirmed,
        ..first.stored
    };
    write(&path, &stored).await.unwrap();
    let restarted = Ownership::load(path, QUARANTINE, StateOrigin::ThisHost)
        .await
        .unwrap();
    assert_eq!(restarted.cidrs(), stored.cidrs);
    (directory, restarted)
}

#[tokio::test]
async fn restarted_node_needs_etcd_after_a_quarter_of_the_quarantine() {
    assert!(restarted(60).await.1.is_valid());
    let quarter = QUARANTINE.as_secs() as i64 / 4;
    let (_directory, late) = restarted(quarter + 60).await;
    assert!(!late.is_valid());
}

#[tokio::test]
async fn etcd_confirms_the_ownership_whatever_the_clock_shows() {
    for year_in_seconds in [-31_536_000, 31_536_000] {
        let (_directory, mut ownership) = restarted(year_in_seconds).await;
        assert!(
            !ownership.is_valid(),
            "the time since the last contact is unknown"
        );
        ownership
            .confirm(ownership.cidrs().to_vec(), "n1", boot_time())
            .await;
        assert!(ownership.is_valid());
    }
}

/// While the daemon runs, the ownership ends by the monotonic clock.
#[tokio::test]
async fn ownership_ends_after_half_of_the_quarantine() {
    let (_directory, mut ownership) = restarted(0).await;
    let cidrs = ownership.cidrs().to_vec();
    let short = Duration::from_secs(1);
    ownership.quarantine = short * 2;
    ownership.confirm(cidrs.clone(), "n1", boot_time()).await;
    assert!(ownership.is_valid());
    ownership
        .confirm(cidrs, "n1", boot_time().saturating_sub(short))
        .await;
    assert!(!ownership.is_valid());
}

#[tokio::test]
async fn copied_file_gives_no_ownership_to_another_host() {
    let (_directory, original) = restarted(0).await;
    let copy = Ownership::load(original.path.clone(), QUARANTINE, StateOrigin::OtherHost)
        .await
        .unwrap();
    assert_ne!(copy.instance(), original.instance());
    assert!(copy.cidrs().is_empty() && !copy.is_valid());
}
