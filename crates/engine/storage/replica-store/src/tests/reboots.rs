//! A replica on real files, across a reboot of its host.

use engenho_replication::{Phase, Placement, Record, Replica, ReplicaState, Tuning};

use super::*;

#[test]
fn rebooted_copy_is_not_current_while_another_could_be_newer() {
    let placed = |state, instance| Placement {
        state,
        instance,
        ..Placement::default()
    };
    for (boot_id, other, guarded, is_current) in [
        ("first", ReplicaState::InSync, true, true),
        ("second", ReplicaState::InSync, true, false),
        ("second", ReplicaState::Away, true, true),
        ("second", ReplicaState::InSync, false, true),
    ] {
        let host = Host::new();
        let mut record = Record {
            revision: 1,
            size_bytes: MIB,
            replicas: [("a".to_owned(), placed(ReplicaState::Seeding, 0))].into(),
            guarded,
            ..Record::default()
        };
        let mut replica = Replica::new(host.open(), "a", "first", 1, Tuning::default());
        replica.apply(&record);
        let own = placed(ReplicaState::InSync, replica.report().replica.unwrap().instance);
        record.replicas = [("a".to_owned(), own), ("b".to_owned(), placed(other, 7))].into();
        record.revision += 1;
        record.phase = Phase::Active;
        let mut replica = Replica::new(replica.into_disk(), "a", boot_id, 2, Tuning::default());
        replica.apply(&record);
        assert_eq!(replica.is_current(), is_current, "{boot_id} {other:?} {guarded}");
    }
}
