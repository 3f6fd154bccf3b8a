//! Tests of the volume simulation, and of a replica on its disk.

use engenho_replication::{Placement, Record, Replica, ReplicaState, Tuning};

use crate::disk::SimDisk;
use crate::run;

fn record(origin: u64, revision: u64, state: ReplicaState) -> Record {
    let replicas = [(
        "a".to_owned(),
        Placement {
            state,
            ..Placement::default()
        },
    )]
    .into();
    Record {
        origin,
        revision,
        size_bytes: 16,
        replicas,
        ..Record::default()
    }
}

#[test]
fn image_of_an_earlier_volume_is_neither_used_nor_deleted() {
    let mut replica = Replica::new(SimDisk::default(), "a", "boot", 1, Tuning::default());
    replica.apply(&record(1, 1, ReplicaState::Seeding));
    assert!(replica.report().replica.is_some());
    replica.apply(&record(2, 2, ReplicaState::Seeding));
    assert!(replica.report().replica.is_none() && replica.report().problem.is_some());
    replica.apply(&record(2, 3, ReplicaState::Removing));
    assert!(replica.disk().medium().image.is_some());
}

#[test]
fn missing_in_sync_image_is_not_created_again() {
    let mut replica = Replica::new(SimDisk::default(), "a", "boot", 1, Tuning::default());
    replica.apply(&record(1, 2, ReplicaState::InSync));
    replica.apply(&record(1, 1, ReplicaState::Seeding));
    assert!(replica.disk().medium().image.is_none());
}

#[test]
fn first_seeds_keep_all_invariants() {
    for seed in 0..40 {
        assert_eq!(run(seed, false).err(), None, "seed {seed}");
    }
}

#[test]
fn seed_determines_the_run() {
    assert_eq!(run(1, false), run(1, false));
    assert_ne!(run(1, false), run(2, false));
}
