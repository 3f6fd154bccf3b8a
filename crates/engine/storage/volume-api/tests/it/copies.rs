//! Which node holds the last good copy of a volume.

use engenho_volume_api::Volume;
use serde_json::json;

#[test]
fn copy_is_the_last_unless_another_is_in_sync_up_and_without_fault() {
    let volume = |phase: &str, other: &str, faults| -> Volume {
        let replicas = json!({"a": {"state": "InSync"}, "b": {"state": other}});
        let record = json!({"phase": phase, "primary": "a", "replicas": replicas});
        let nodes = json!({
            "a": {"report": {"primary": {"faults": faults}}},
            "b": {"report": {"replica": {"complete": true}}},
        });
        serde_json::from_value(json!({"metadata": {}, "spec": {"record": record}, "status": {"nodes": nodes}})).unwrap()
    };
    for (phase, other, faults, is_up, is_last) in [
        ("Active", "InSync", json!({}), true, false),
        ("Active", "InSync", json!({}), false, true),
        ("Active", "InSync", json!({"b": "DiskError"}), true, true),
        ("Active", "Syncing", json!({}), true, true),
        ("Recovering", "InSync", json!({}), true, true),
        ("Deleting", "Away", json!({}), true, false),
    ] {
        let volume = volume(phase, other, faults);
        assert_eq!(volume.holds_last_good_copy("a", |_| is_up), is_last, "{volume:?}");
        assert!(!volume.holds_last_good_copy("c", |_| is_up));
    }
    for image in [
        json!(null),
        json!({"complete": false}),
        json!({"complete": true, "instance": 9}),
    ] {
        let mut volume = volume("Active", "InSync", json!({}));
        let status = serde_json::from_value(json!({"report": {"replica": image}})).unwrap();
        volume.status.nodes.insert("b".into(), status);
        assert!(volume.holds_last_good_copy("a", |_| true), "{image}");
    }
}

#[test]
fn snapshot_copy_is_the_last_unless_another_holder_reports_it() {
    for (report, is_last) in [
        (json!({"snapshots": [{"id": "s", "finished": true}]}), false),
        (json!({"problem": "the disk is not mounted"}), true),
    ] {
        let record = json!({"snapshots": {"s": {"state": "Ready", "holders": ["a", "b"]}}});
        let spec = json!({"snapshots": {"s": {}}, "record": record});
        let volume = json!({"metadata": {}, "spec": spec, "status": {"nodes": {"b": {"report": report}}}});
        let volume: Volume = serde_json::from_value(volume).unwrap();
        assert_eq!(volume.last_snapshot_copies("a", |_| true) == ["s"], is_last);
    }
}
