//! Pure decisions of a restore: its parts, the changes to the restored objects, and the take-over of the repository.

use std::collections::BTreeSet;

use engenho_apimachinery::claims::named_in;
use engenho_apimachinery::json::{flag, int, items, items_mut, text};
use engenho_apimachinery::required_nodes;
use engenho_import_plan::SUSPENDED_BY_RESTORE;
use engenho_points::{Content, Point};
use engenho_restic::Snapshot;
use engenho_volume_api::{DRIVER, TOPOLOGY_KEY, local_path};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};

use crate::record::{Part, Record, State, Subject, TakeOver};

/// The time beyond the backup interval for which the original cluster must have written nothing. It covers the retries
/// of a failed round.
const SILENCE_MARGIN_MS: u64 = 15 * 60_000;
/// Ends the host name in the node affinity of a volume whose directory is lost. No machine that joins under the old name
/// then matches it, so its pods are not scheduled until the restore has given the volume a node.
const LOST_HOST: &str = ".lost";
const DIRECTORY: &str = "engenho.io/local-path-directory";

/// Returns the stored parts of a point.
pub(crate) fn parts(point: &Point) -> Vec<Part> {
    let queued = |subject, bytes| Part {
        subject,
        bytes,
        state: State::Queued,
        was_missing: false,
    };
    let claims = point.claims.iter().filter_map(|part| {
        let stored = part.content.stored()?;
        let subject = Subject::Claim {
            claim: part.claim.clone(),
            uid: part.uid.clone(),
            backup: stored.id.clone(),
        };
        Some(queued(subject, stored.bytes))
    });
    let images = point.images.iter();
    let images = images.filter_map(|image| Some(queued(Subject::Image(image.clone()), image.content.stored()?.bytes)));
    claims.chain(images).collect()
}

/// The change to a restored object.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Change {
    Keep,
    /// Store the object as it is now.
    Update,
    /// Remove it regardless of finalizers, so that no Job counts a failed pod.
    Remove,
}

impl Change {
    pub(crate) fn update_if(is_changed: bool) -> Self {
        if is_changed { Self::Update } else { Self::Keep }
    }
}

/// Returns whether a Job or CronJob is suspended because of a restore.
pub(crate) fn is_held(job: &Value) -> bool {
    flag(&job["spec"]["suspend"]) && job["metadata"]["annotations"][SUSPENDED_BY_RESTORE].is_string()
}

/// Keeps a local-path PersistentVolume from starting empty, and frees it from its node if it is to be restored.
/// `is_here` tells whether this machine is the given host and has the given directory.
pub(crate) fn adapt_volume(volume: &mut Value, point: &Point, is_here: impl Fn(&str, &str) -> bool) -> Change {
    let provisioner = text(&volume["metadata"]["annotations"]["pv.kubernetes.io/provisioned-by"]);
    let mut claims = point.claims.iter();
    let part = claims.find(|part| volume["spec"]["claimRef"]["uid"] == part.uid);
    let Some(part) = part.filter(|_| local_path::is_provisioner(provisioner)) else {
        return Change::Keep;
    };
    let before = volume.clone();
    // The state is saved before the claims, so it may not show their first use.
    let mark = &mut volume["metadata"]["annotations"][DIRECTORY];
    if mark.is_null() || !matches!(part.content, Content::Excluded(_)) {
        *mark = json!("created");
    }
    let source = ["local", "hostPath"]
        .map(|source| text(&before["spec"][source]["path"]))
        .concat();
    let required = volume.pointer_mut("/spec/nodeAffinity/required");
    // The data of any other claim may still return with its machine.
    let required = required.filter(|_| part.content.stored().is_some());
    let terms = required
        .into_iter()
        .flat_map(|required| items_mut(required, "nodeSelectorTerms"));
    let expressions = terms.flat_map(|term| items_mut(term, "matchExpressions"));
    let hosts = expressions.filter(|expression| expression["key"] == TOPOLOGY_KEY);
    for host in hosts.flat_map(|expression| items_mut(expression, "values")) {
        let name = text(host);
        if !name.ends_with(LOST_HOST) && !is_here(name, &source) {
            *host = json!(format!("{name:.58}{LOST_HOST}"));
        }
    }
    Change::update_if(*volume != before)
}

/// Returns the names of the Volumes that only a DeletedClaim refers to. A kept directory has no Volume.
pub(crate) fn kept_volumes(deleted_claims: &[Value], persistent_volumes: &[Value]) -> BTreeSet<String> {
    let sources = persistent_volumes.iter().map(|volume| &volume["spec"]["csi"]);
    let sources = sources.filter(|source| source["driver"] == DRIVER);
    let used = BTreeSet::from_iter(sources.map(|source| text(&source["volumeHandle"])));
    let images = deleted_claims.iter().filter(|kept| kept["spec"]["path"].is_null());
    let names = images.map(|kept| text(&kept["metadata"]["name"]));
    names.filter(|name| !used.contains(name)).map(str::to_owned).collect()
}

/// Adapts a pod to the loss of all containers. `node` is the restored member, and `claims` are those to restore, as
/// `NAMESPACE/NAME`.
pub(crate) fn adapt_pod(pod: &mut Value, node: &str, claims: &BTreeSet<String>) -> Change {
    let bound = text(&pod["spec"]["nodeName"]);
    let owners = items(&pod["metadata"]["ownerReferences"]);
    let controller = owners.iter().find(|owner| flag(&owner["controller"]));
    if matches!(text(&pod["status"]["phase"]), "Succeeded" | "Failed") {
        return Change::Keep;
    }
    let is_of_job = controller.is_some_and(|owner| owner["apiVersion"] == "batch/v1" && owner["kind"] == "Job");
    let is_lost = !bound.is_empty() && bound != node;
    let must_move = is_lost || (bound == node && claims_of(pod).any(|claim| claims.contains(&claim)));
    let is_ending = pod["metadata"]["deletionTimestamp"].is_string();
    // Any other controller may not replace a pod that it finds missing.
    let is_replaced = controller.is_some_and(|owner| owner["apiVersion"] == "apps/v1");
    if is_of_job || (must_move && (is_replaced || is_ending)) {
        return Change::Remove;
    }
    let mut managers = items(&pod["metadata"]["managedFields"]).iter();
    let is_pinned = managers.any(|entry| entry["fieldsV1"]["f:spec"].get("f:nodeName").is_some());
    // A pod that must never restart does not run a second time.
    let may_restart = pod["spec"]["restartPolicy"] != "Never";
    if must_move && may_restart && !is_pinned && pod["spec"].get("resourceClaims").is_none() {
        pod["spec"].as_object_mut().map(|spec| spec.remove("nodeName"));
        pod["status"] = json!({"phase": "Pending", "qosClass": pod["status"]["qosClass"]});
        return Change::Update;
    }
    // No Service may send requests to a pod whose containers do not exist yet.
    let mut is_changed = false;
    let status = pod.get_mut("status").into_iter();
    for condition in status.flat_map(|status| items_mut(status, "conditions")) {
        if matches!(text(&condition["type"]), "Ready" | "ContainersReady") && condition["status"] == "True" {
            condition["status"] = json!("False");
            is_changed = true;
        }
    }
    Change::update_if(is_changed)
}

fn claims_of(pod: &Value) -> impl Iterator<Item = String> {
    named_in(&pod["spec"]).map(|name| format!("{}/{name}", text(&pod["metadata"]["namespace"])))
}

/// Raises the generation of a pod that waits on its node for a claim. That ends its kubelet's backoff.
pub(crate) fn wake_pod(pod: &mut Value, claim: &str) -> Change {
    let is_waiting = pod["spec"]["nodeName"].is_string() && claims_of(pod).any(|used| used == claim);
    if is_waiting {
        pod["metadata"]["generation"] = json!(int(&pod["metadata"]["generation"]).saturating_add(1));
    }
    Change::update_if(is_waiting)
}

/// Returns whether a pod's node name, node selector and node affinity let it run on a node.
pub(crate) fn may_run_on(pod: &Pod, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let labels = node.metadata.labels.clone().unwrap_or_default();
    pod.spec.as_ref().is_none_or(|spec| {
        spec.node_name.as_deref().is_none_or(|bound| bound == name) && required_nodes!(spec).matches(name, &labels)
    })
}

/// Returns the time of a cluster's newest backup of any kind.
pub(crate) fn last_write_ms(snapshots: &[Snapshot], cluster: &str) -> u64 {
    let tag = format!("cluster={cluster}");
    let own = snapshots.iter().filter(|snapshot| snapshot.tags.contains(&tag));
    let times = own.filter_map(|snapshot| u64::try_from(snapshot.time.as_millisecond()).ok());
    times.max().unwrap_or(0)
}

/// Returns the time at which a running original would have made another backup. Without a schedule, its silence proves
/// nothing.
pub(crate) fn take_over_ms(record: &Record, interval_ms: Option<u64>) -> Option<u64> {
    let silence_ms = interval_ms.filter(|_| record.take_over == TakeOver::Waiting)?;
    Some(
        record
            .last_write_ms
            .saturating_add(silence_ms)
            .saturating_add(SILENCE_MARGIN_MS),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::from_value;

    use super::*;
    use crate::pending::tests::pending;

    fn volume(uid: &str, host: &str, mark: Option<&str>) -> Value {
        let term = json!({"matchExpressions": [{"key": TOPOLOGY_KEY, "operator": "In", "values": [host]}]});
        let mut volume = json!({
            "metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "engenho.io/local-path"}},
            "spec": {"local": {"path": "/v"}, "claimRef": {"uid": uid},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}},
        });
        if let Some(mark) = mark {
            volume["metadata"]["annotations"][DIRECTORY] = json!(mark);
        }
        volume
    }

    #[test]
    fn only_stored_parts_are_restored() {
        let titles = Vec::from_iter(parts(&pending().point).iter().map(|part| part.title().1));
        assert_eq!(titles, ["shop/data", "docker.io/library/shop:1"]);
    }

    #[test]
    fn volume_never_starts_empty_and_leaves_its_host_only_with_a_backup() {
        let (excluded, stored, missing) = ("u1", "u2", "u3");
        for (uid, host, mark, expected) in [
            (stored, "m2", Some("pending"), ("m2.lost", "created")),
            (stored, "m1", Some("created"), ("m1", "created")),
            (missing, "m2", Some("pending"), ("m2", "created")),
            (excluded, "m2", None, ("m2", "created")),
            (excluded, "m2", Some("pending"), ("m2", "pending")),
        ] {
            let mut found = volume(uid, host, mark);
            let mut adapt = || adapt_volume(&mut found, &pending().point, |host, path| (host, path) == ("m1", "/v"));
            adapt();
            assert_eq!(adapt(), Change::Keep, "a repetition changes nothing");
            assert_eq!(found, volume(uid, expected.0, Some(expected.1)));
        }
        let mut foreign = volume(stored, "m2", None);
        foreign["metadata"] = json!({});
        assert_eq!(adapt_volume(&mut foreign, &pending().point, |_, _| false), Change::Keep);
    }

    #[test]
    fn kept_volume_goes_unless_it_was_being_brought_back() {
        let deleted = [("kept", None), ("returning", None), ("directory", Some("/v"))];
        let deleted = deleted.map(|(name, path)| json!({"metadata": {"name": name}, "spec": {"path": path}}));
        let bound = json!({"spec": {"csi": {"driver": DRIVER, "volumeHandle": "returning"}}});
        assert_eq!(Vec::from_iter(kept_volumes(&deleted, &[bound])), ["kept"]);
    }

    #[test]
    fn pod_leaves_a_lost_node_and_never_runs_a_job_again() {
        let owner = |version: &str, kind: &str| json!([{"apiVersion": version, "kind": kind, "controller": true}]);
        let pinned = json!([{"fieldsV1": {"f:spec": {"f:nodeName": {}}}}]);
        let claim = json!([{"persistentVolumeClaim": {"claimName": "data"}}]);
        let (replica_set, job) = (owner("apps/v1", "ReplicaSet"), owner("batch/v1", "Job"));
        for (node, (part, field, value), expected) in [
            ("m2", ("metadata", "ownerReferences", &replica_set), "removed"),
            ("m1", ("metadata", "ownerReferences", &replica_set), "unready"),
            ("m1", ("metadata", "ownerReferences", &job), "removed"),
            ("", ("metadata", "ownerReferences", &job), "removed"),
            (
                "m2",
                (
                    "metadata",
                    "ownerReferences",
                    &owner("postgresql.cnpg.io/v1", "Cluster"),
                ),
                "unbound",
            ),
            ("m2", ("metadata", "deletionTimestamp", &json!("now")), "removed"),
            ("m2", ("metadata", "managedFields", &pinned), "unready"),
            ("m2", ("spec", "restartPolicy", &json!("Always")), "unbound"),
            ("m2", ("spec", "restartPolicy", &json!("Never")), "unready"),
            ("m1", ("spec", "volumes", &claim), "unbound"),
            ("m2", ("status", "phase", &json!("Succeeded")), "kept"),
        ] {
            let mut pod = json!({
                "metadata": {"namespace": "shop"},
                "spec": {"nodeName": node},
                "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
            });
            pod[part][field] = value.clone();
            let found = match adapt_pod(&mut pod, "m1", &BTreeSet::from(["shop/data".to_owned()])) {
                Change::Keep => "kept",
                Change::Remove => "removed",
                Change::Update if pod["spec"]["nodeName"].is_null() && pod["status"]["phase"] == "Pending" => "unbound",
                Change::Update if pod["status"]["conditions"][0]["status"] == "False" => "unready",
                Change::Update => "other",
            };
            assert_eq!(found, expected, "{node} {field} {value}");
        }
    }

    #[test]
    fn pod_fits_only_the_node_that_it_selects() {
        let node: Node = from_value(json!({"metadata": {"name": "m1", "labels": {"disk": "ssd"}}})).unwrap();
        for (mut spec, fits) in [
            (json!({"nodeSelector": {"disk": "ssd"}}), true),
            (json!({"nodeSelector": {TOPOLOGY_KEY: "m2"}}), false),
            (json!({"nodeName": "m2"}), false),
        ] {
            spec["containers"] = json!([]);
            assert_eq!(
                may_run_on(&from_value(json!({"spec": spec})).unwrap(), &node),
                fits,
                "{spec}"
            );
        }
    }

    #[test]
    fn repository_is_taken_over_only_after_a_missed_backup_of_a_silent_original() {
        let due = |take_over, interval_ms| {
            let record = Record {
                last_write_ms: 5,
                take_over,
                ..Record::default()
            };
            take_over_ms(&record, interval_ms)
        };
        assert_eq!(due(TakeOver::Waiting, Some(10)), Some(15 + SILENCE_MARGIN_MS));
        assert_eq!(due(TakeOver::Waiting, None), None);
        assert_eq!(due(TakeOver::OriginalRuns, Some(10)), None);
        assert_eq!(due(TakeOver::Settled, Some(10)), None);
    }
}
