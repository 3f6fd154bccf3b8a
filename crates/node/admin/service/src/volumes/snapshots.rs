//! Findings about snapshots: those that have lost copies or that the cluster has forgotten, and schedules that fail.

use std::collections::BTreeSet;

use engenho_apimachinery::storage_key;
use engenho_store::{KeyRange, RangeRequest, Store};
use engenho_volume_api::{GROUP, SnapshotState, Volume};
use foundation::finding::Finding;
use serde_json::Value;

const WARNINGS_MAX: usize = 10;
/// Time for all replicas to report a new snapshot.
const SETTLING_MS: u64 = 60_000;

/// Returns the findings about a volume's snapshots. The copy of a member that is only down counts.
fn of_volume(volume: &Volume, members: &BTreeSet<String>, now_ms: u64) -> Vec<Finding> {
    let (kept, mut lost, mut single) = (volume.kept_snapshots(), 0, 0);
    for (id, request) in &volume.spec.snapshots {
        if kept.contains_key(id) || now_ms.saturating_sub(request.requested_ms) < SETTLING_MS {
            continue;
        }
        match volume.snapshot_state(id) {
            SnapshotState::Failed(_) => lost += 1,
            SnapshotState::Ready { nodes, .. } if volume.spec.replicas > 1 && volume.status.state != "Degraded" => {
                single += usize::from(nodes.iter().filter(|node| members.contains(*node)).count() == 1);
            }
            _ => {}
        }
    }
    let claim = volume.spec.claim.as_ref();
    let title = claim.map_or_else(
        || volume.name().to_owned(),
        |claim| format!("{}/{}", claim.namespace, claim.name),
    );
    let lost = (lost > 0).then(|| {
        Finding::warning(
            "VolumeSnapshotsLost",
            format!("volume {title} has lost snapshots ({lost})"),
            "delete the VolumeSnapshots that are not ready to use",
        )
    });
    let single = (single > 0).then(|| {
        Finding::warning(
            "VolumeSnapshotsSingle",
            format!("volume {title} has snapshots with only one copy ({single})"),
            match volume.is_deleted() {
                true => "restore those that you need into new claims",
                false => {
                    "wait for its other replica to fetch them, and free space on that node if it reports a failure"
                }
            },
        )
    });
    let forgotten = volume.forgotten_snapshots();
    let forgotten = forgotten.first().map(|first| {
        let message = format!(
            "volume {title} has snapshots on disk that the cluster does not know ({}), as after a restore",
            forgotten.len()
        );
        let remedy = format!(
            "to use or delete one, create a VolumeSnapshotContent with its snapshotHandle, first {}/{first}",
            volume.name()
        );
        Finding::notice("VolumeSnapshotsUnknown", message, remedy)
    });
    let found = lost.into_iter().chain(single).chain(forgotten);
    found.map(|finding| finding.about("volume", &title)).collect()
}

fn of_schedule(schedule: &Value) -> Option<Finding> {
    let mut conditions = schedule["status"]["conditions"].as_array()?.iter();
    let ready = conditions.find(|condition| condition["type"] == "Ready")?;
    let (namespace, name) = (
        schedule["metadata"]["namespace"].as_str()?,
        schedule["metadata"]["name"].as_str()?,
    );
    let message = ready["message"].as_str()?;
    (ready["status"] == "False" && ready["reason"] != "Suspended").then(|| {
        let title = format!("{namespace}/{name}");
        let message = format!("snapshot schedule {title} is failing: {message:.400}");
        Finding::warning("SnapshotScheduleFailed", message, "see its Events").about("snapshotschedule", &title)
    })
}

pub(super) fn schedules_prefix() -> String {
    storage_key::resource(GROUP, "snapshotschedules")
}

/// Returns the findings about the stored schedules, and about the snapshots of `volumes`.
pub(super) fn findings(store: &Store, volumes: &[Volume], members: &BTreeSet<String>, now_ms: u64) -> Vec<Finding> {
    let read = store.range(&RangeRequest::new(KeyRange::prefix(schedules_prefix())));
    let schedules = read.iter().flat_map(|read| &read.kvs);
    let mut found = Vec::from_iter(schedules.filter_map(|kv| of_schedule(&serde_json::from_slice(&kv.value).ok()?)));
    found.extend(volumes.iter().flat_map(|volume| of_volume(volume, members, now_ms)));
    if found.len() > WARNINGS_MAX {
        found.truncate(WARNINGS_MAX);
        let remedy = "see `kubectl get snapshotschedules,volumesnapshots -A`";
        found.push(Finding::notice("Omitted", "more snapshots have problems", remedy).about_cluster());
    }
    found
}

/// Returns the next time at which a new snapshot begins to count in [`findings`].
pub(super) fn next_settled_ms(volumes: &[Volume], now_ms: u64) -> u64 {
    let requests = volumes.iter().flat_map(|volume| volume.spec.snapshots.values());
    let times = requests.map(|request| request.requested_ms.saturating_add(SETTLING_MS));
    times.filter(|at_ms| *at_ms > now_ms).min().unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(findings: Vec<Finding>) -> String {
        findings.iter().map(Finding::to_string).collect()
    }

    #[test]
    fn snapshot_that_only_a_node_knows_is_named() {
        for (known, expected) in [(json!({}), true), (json!({"s": {"state": "Deleting"}}), false)] {
            let volume = json!({
                "metadata": {"name": "v", "annotations": {Volume::LAYERS_ANNOTATION: "true"}},
                "spec": {"record": {"phase": "Active", "nodes": {"a": {}}, "snapshots": known}},
                "status": {"nodes": {"a": {"report": {"snapshots": [{"id": "s", "finished": true}]}}}},
            });
            let found = text(of_volume(&serde_json::from_value(volume).unwrap(), &BTreeSet::new(), 0));
            assert_eq!(found.ends_with("first v/s"), expected, "{found}");
        }
    }

    #[test]
    fn snapshot_of_a_replicated_volume_needs_two_members() {
        let members = BTreeSet::from(["a", "b"].map(str::to_owned));
        for (replicas, holders, expected) in [
            (2, json!(["a", "b"]), None),
            (2, json!(["a", "left"]), Some("only one copy")),
            (1, json!(["a"]), None),
            (1, json!([]), Some("lost")),
        ] {
            let record = json!({"snapshots": {"s": {"state": "Ready", "holders": holders}}});
            let volume =
                json!({"metadata": {}, "spec": {"replicas": replicas, "snapshots": {"s": {}}, "record": record}});
            let volume: Volume = serde_json::from_value(volume).unwrap();
            let found = text(of_volume(&volume, &members, SETTLING_MS));
            assert!(
                expected.map_or(found.is_empty(), |part| found.contains(part)),
                "{found}"
            );
            assert!(of_volume(&volume, &members, 0).is_empty());
            let volumes = [volume];
            let next = [0, SETTLING_MS].map(|now_ms| next_settled_ms(&volumes, now_ms));
            assert_eq!(next, [SETTLING_MS, u64::MAX]);
        }
    }
}
