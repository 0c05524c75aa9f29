//! The large run (`tests/sim/run --large`), at a small size.

use odradek_sim::large::{self, LargeReport, LargeShape};

#[test]
fn the_control_plane_survives_the_phases_of_the_large_run() {
    let shape = LargeShape {
        partitions: 3_000,
        brokers: 20,
        topic_partitions: 100,
        full_streams: 13,
        dying_brokers: None,
        seed: 1,
    };
    let report = large::run(shape, |cost| println!("{cost}")).expect("every check passes");
    assert_eq!(report, LargeReport { partitions: 3_000, snapshots_for_changes: 0, is_snapshot_installed: true });
}
