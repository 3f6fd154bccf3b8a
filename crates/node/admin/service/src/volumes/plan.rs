//! Pure decisions about volumes: status rows, warnings, refusals, and the patches of `spec` for operators' requests.

use std::collections::BTreeSet;

use engenho_admin::replicas::{CopyRow, Removal, VolumeRow};
use engenho_replication::{Decision, Fault, Phase};
use engenho_survival::LocalVolume;
use engenho_survival::guard::{self, Holders};
use engenho_volume_api::{TOPOLOGY_KEY, Volume};
use foundation::finding::Finding;
use serde_json::{Value, json};

/// Node annotations that announce a `leave` or `expel`, and a `drain`, until a time in Unix milliseconds.
pub(crate) const LEAVING_UNTIL: &str = "storage.engenho.io/leaving-until";
pub(crate) const DRAINING_UNTIL: &str = "storage.engenho.io/draining-until";
const WARNINGS_MAX: usize = 10;

/// Names of the members that are alive.
type Alive = BTreeSet<String>;

pub(crate) fn row(volume: &Volume, alive: &Alive) -> VolumeRow {
    let (spec, record) = (&volume.spec, volume.spec.record.clone().unwrap_or_default());
    let verdict = record.scrubbed.clone().unwrap_or_default();
    let snapshots = record.snapshot_scrub.clone().unwrap_or_default();
    let requested = spec.scrub_ms.unwrap_or(0).max(record.scrub);
    // A holder that is down scrubs its snapshots when it returns.
    let is_scrubbing_snapshots = snapshots.pending.iter().any(|node| alive.contains(node));
    let repairs = snapshots.verdicts.iter().filter(|(_, verdict)| verdict.repaired > 0);
    let damaged = snapshots.verdicts.values().flat_map(|verdict| &verdict.damaged);
    let last_scrub = if volume.is_deleted() {
        snapshots.scrub
    } else {
        verdict.scrub
    };
    let copy = |node: &String| {
        let report = volume.status.nodes.get(node).and_then(|status| status.report.as_ref());
        let replica = report.and_then(|report| report.replica.as_ref());
        let state = match record.state_of(node) {
            state if record.phase == Phase::Recovering && (state.is_some() || replica.is_some()) => {
                "Undecided".to_owned()
            }
            state => format!("{:?}", state?),
        };
        Some(CopyRow {
            node: node.clone(),
            state,
            reporting: alive.contains(node) && report.is_some_and(|report| report.revision >= record.epoch),
            complete: replica.is_some_and(|replica| replica.complete),
            data_epoch: replica.map_or(0, |replica| replica.active),
            repaired_regions: verdict.repaired.get(node).copied().unwrap_or_default(),
        })
    };
    VolumeRow {
        name: volume.name().to_owned(),
        claim: spec
            .claim
            .as_ref()
            .map(|claim| format!("{}/{}", claim.namespace, claim.name)),
        state: volume.status.state.clone(),
        message: volume.status.message.clone(),
        size_bytes: spec.size_bytes,
        replicas: spec.replicas,
        attached_node: spec.attached_node.clone(),
        epoch: record.epoch,
        nodes: record.nodes.keys().cloned().collect(),
        copies: record.nodes.keys().filter_map(copy).collect(),
        snapshots: spec.snapshots.len(),
        scrubbing: is_scrubbing_snapshots || (!volume.is_deleted() && requested > verdict.scrub),
        scrub_ms: Some(last_scrub).filter(|at| *at > 0),
        unrepaired_regions: if volume.is_deleted() { 0 } else { verdict.unrepaired },
        repaired_snapshot_regions: repairs
            .map(|(node, verdict)| (node.clone(), verdict.repaired))
            .collect(),
        damaged_snapshots: damaged.cloned().collect(),
    }
}

/// Returns the findings about volumes, the worst first.
pub(crate) fn findings(rows: &[VolumeRow]) -> Vec<Finding> {
    let mut found = Vec::new();
    for row in rows {
        let title = row.title();
        let mut add = |rank: u8, finding: Finding| found.push((rank, finding.about("volume", title)));
        let repaired = |what: &str, node: &str| {
            let message = format!("volume {title} had a damaged {what} on {node}, which was repaired");
            Finding::warning("VolumeRepaired", message, "check that disk")
        };
        if let Some(first) = row.damaged_snapshots.first() {
            let count = row.damaged_snapshots.len();
            let message = format!(
                "volume {title} has damaged snapshots ({count}), first {}/{first}",
                row.name
            );
            let remedy = "scrub it again when all nodes are up, or delete them";
            add(2, Finding::warning("VolumeSnapshotsDamaged", message, remedy));
        }
        for node in row.repaired_snapshot_regions.keys() {
            add(3, repaired("snapshot", node));
        }
        if row.is_deleted() {
            continue;
        }
        let is = |state: &str| format!("volume {title} is {state}: {}", row.message);
        match row.state.as_str() {
            // Without a copy to choose, `engenho volume recover` cannot help.
            "Unavailable" if !row.copies.iter().any(|copy| copy.reporting && copy.complete) => {
                let remedy = format!(
                    "see `engenho volume status`; if its machines are lost for good, expel them, and run `engenho \
                     volume restore {title}`"
                );
                add(0, Finding::warning("VolumeUnavailable", is("unavailable"), remedy));
            }
            "Unavailable" => add(
                0,
                Finding::warning("VolumeUnavailable", is("unavailable"), "see `engenho volume status`"),
            ),
            "Degraded" => add(
                2,
                Finding::warning("VolumeDegraded", is("degraded"), "see `engenho volume status`"),
            ),
            _ => {}
        }
        // The damage may have been the reason for a revert, and the claim no longer has it.
        if row.unrepaired_regions > 0 && !row.is_former() {
            let message = format!("volume {title} has damage that no copy can repair");
            add(1, Finding::warning("VolumeDamaged", message, "restore a backup"));
        }
        for copy in row.copies.iter().filter(|copy| copy.repaired_regions > 0) {
            add(3, repaired("copy", &copy.node));
        }
    }
    found.sort_by(|a, b| (a.0, &a.1.message).cmp(&(b.0, &b.1.message)));
    let more = (found.len() > WARNINGS_MAX).then(|| {
        Finding::notice("Omitted", "more volumes have problems", "see `engenho volume status`").about_cluster()
    });
    let named = found.into_iter().take(WARNINGS_MAX).map(|(_, finding)| finding);
    named.chain(more).collect()
}

/// Returns the local volumes on the member `name`, whose Node is `node`.
pub(crate) fn local_volumes(persistent_volumes: &[Value], name: &str, node: Option<&Value>) -> Vec<LocalVolume> {
    let hostname = node.and_then(|node| node["metadata"]["labels"][TOPOLOGY_KEY].as_str());
    let local = persistent_volumes.iter().filter_map(LocalVolume::of);
    local.filter(|volume| volume.is_on(hostname.unwrap_or(name))).collect()
}

/// Returns the members as a removal sees them. A drained member is about to go down, but keeps its data, so it matters
/// only to another drain.
pub(crate) fn holders(
    alive: Alive,
    nodes: &[Value],
    drained: BTreeSet<String>,
    removal: Removal<'_>,
    now_ms: u64,
) -> Holders {
    let is_drain = matches!(removal, Removal::Drain(_));
    let departs = |name: &&String| {
        // The Node of a member that has just left can go before gossip says so.
        let Some(node) = nodes.iter().find(|node| node["metadata"]["name"] == **name) else {
            return true;
        };
        let announces = |key: &str| {
            let until_ms = node["metadata"]["annotations"][key].as_str();
            until_ms.is_some_and(|text| text.parse::<u64>().is_ok_and(|until_ms| until_ms > now_ms))
        };
        announces(LEAVING_UNTIL) || is_drain && (announces(DRAINING_UNTIL) || drained.contains(*name))
    };
    let departing = alive.iter().filter(departs).cloned().collect();
    Holders { up: alive, departing }
}

/// Asks the survival model about the removal of `node`, which has the `local` volumes.
pub(crate) fn check_removal(
    volumes: &[Volume],
    local: &[LocalVolume],
    node: &str,
    holders: &Holders,
    removal: Removal<'_>,
) -> Result<(), String> {
    let checked = match removal {
        Removal::Drain(_) => guard::check_drain(volumes, node, holders),
        Removal::Expel(_) | Removal::Leave => guard::check_removal(volumes, local, node, holders),
    };
    checked.map_err(|refusal| refusal.0)
}

/// Returns the named volume if it has data, and the former volumes of its claim that still have snapshots.
pub(crate) fn scrubbed_with<'a>(volumes: &'a [Volume], name: &str) -> Vec<&'a Volume> {
    let claim_of = |volume: &'a Volume| volume.spec.claim.as_ref().map(|claim| (&claim.namespace, &claim.name));
    let Some(named) = volumes.iter().find(|volume| volume.name() == name) else {
        return Vec::new();
    };
    let is_former = |volume: &Volume| volume.is_deleted() || volume.is_kept();
    let claim = claim_of(named).filter(|_| !is_former(named));
    let is_scrubbed = |volume: &&'a Volume| {
        let has_snapshots = !volume.spec.snapshots.is_empty();
        if volume.name() == name {
            return has_snapshots || !volume.is_deleted();
        }
        has_snapshots && is_former(volume) && claim.is_some() && claim_of(volume) == claim
    };
    volumes.iter().filter(is_scrubbed).collect()
}

pub(crate) fn scrub(volume: &Volume, now_ms: u64) -> Value {
    // Only a higher number starts a scrub, and the leader's clock may be ahead.
    let last = volume.spec.record.as_ref().map_or(0, |record| {
        let of_snapshots = record.snapshot_scrub.as_ref().map_or(0, |snapshots| snapshots.scrub);
        record.scrub.max(of_snapshots)
    });
    json!({"scrubMs": now_ms.max(last.saturating_add(1))})
}

pub(crate) fn recover(volume: &Volume, node: &str, epoch: u64, alive: &Alive) -> Result<Value, String> {
    let row = row(volume, alive);
    let refusal = |why: &str| {
        Err(format!(
            "refusing to recover volume {}: {why}; see `engenho volume status {}`",
            row.title(),
            row.name
        ))
    };
    let primary = volume.spec.record.as_ref().and_then(|record| record.primary.as_ref());
    let primary = primary.and_then(|name| volume.status.nodes.get(name)?.report.as_ref()?.primary.as_ref());
    let can_serve = |copy: &CopyRow| {
        let fault = primary.and_then(|primary| primary.faults.get(&copy.node));
        let is_rebooted = primary.is_some_and(|primary| primary.rebooted.contains(&copy.node));
        copy.state == "InSync" && copy.reporting && copy.complete && fault != Some(&Fault::RolledBack) && !is_rebooted
    };
    let is_stopped = row.state == "Unavailable" && !row.copies.iter().any(can_serve);
    if !is_stopped && row.copies.iter().all(|copy| copy.state != "Diverged") {
        return refusal("it needs no decision");
    }
    match row
        .copies
        .iter()
        .find(|copy| copy.node == node && copy.state != "Removing")
    {
        _ if row.epoch != epoch => refusal("it has changed meanwhile"),
        None => refusal(&format!("{node} has no copy")),
        Some(copy) if !copy.reporting => refusal(&format!("{node} does not report on its copy")),
        Some(copy) if !copy.complete => refusal(&format!("the copy on {node} is incomplete")),
        Some(copy) if !is_stopped && !matches!(copy.state.as_str(), "InSync" | "Diverged") => {
            refusal(&format!("the copy on {node} is stale"))
        }
        Some(_) => Ok(json!({"decision": Decision { node: node.to_owned(), epoch }})),
    }
}

pub(crate) fn evacuate(volume: &Volume, node: &str, cancel: bool) -> Option<Value> {
    let mut evict = volume.spec.evict.clone();
    let applies = if cancel {
        evict.remove(node)
    } else {
        evict.insert(node.to_owned());
        volume.spec.replicas > 1 && volume.replica_nodes().contains(&node)
    };
    applies.then(|| json!({"evict": evict}))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a volume whose replicas on `a` and `b` have these states.
    fn volume(states: &[&str]) -> Volume {
        let mut volume = json!({"metadata": {"name": "v"}, "spec": {
            "replicas": states.len(), "claim": {"namespace": "shop", "name": "db"}, "record": {"phase": "Active", "epoch": 7},
        }});
        for (node, state) in ["a", "b"].into_iter().zip(states) {
            volume["spec"]["record"]["replicas"][node] = json!({"state": state});
            volume["spec"]["record"]["nodes"][node] = json!({});
            volume["status"]["nodes"][node]["report"] =
                json!({"revision": 7, "replica": {"complete": *state != "Syncing"}});
        }
        serde_json::from_value(volume).unwrap()
    }

    fn alive(names: &str) -> Alive {
        names.chars().map(String::from).collect()
    }

    /// Checks a removal while no other is under way.
    fn check_alone(volumes: &[Volume], node: &str, alive: &Alive, removal: Removal<'_>) -> Result<(), String> {
        let members = Holders {
            up: alive.clone(),
            departing: BTreeSet::new(),
        };
        check_removal(volumes, &[], node, &members, removal)
    }

    #[test]
    fn removal_does_not_count_on_a_member_that_is_being_taken_out() {
        let named = |name: &str, annotations: Value| json!({"metadata": {"name": name, "annotations": annotations}});
        for (other, drained, may_leave, may_drain) in [
            (named("b", json!({})), "", true, true),
            (named("b", json!({LEAVING_UNTIL: "11"})), "", false, false),
            (
                named("b", json!({LEAVING_UNTIL: "10", DRAINING_UNTIL: "soon"})),
                "",
                true,
                true,
            ),
            (named("b", json!({DRAINING_UNTIL: "11"})), "", true, false),
            (named("b", json!({})), "b", true, false),
            (named("c", json!({})), "", false, false),
        ] {
            let nodes = [named("a", json!({LEAVING_UNTIL: "11"})), other];
            for (removal, is_allowed) in [(Removal::Leave, may_leave), (Removal::Drain("a"), may_drain)] {
                let members = holders(alive("ab"), &nodes, alive(drained), removal, 10);
                let result = check_removal(&[volume(&["InSync", "InSync"])], &[], "a", &members, removal);
                assert_eq!(result.is_ok(), is_allowed, "{nodes:?} {removal:?}");
                assert!(
                    result
                        .err()
                        .is_none_or(|why| why.contains("the other copy is on b, which"))
                );
            }
        }
    }

    #[test]
    fn local_volume_blocks_a_removal_unless_it_is_given_up() {
        let directory = |claim: &str, host: &str, phase: &str, policy: &str| {
            let term = json!({"matchExpressions": [{"key": TOPOLOGY_KEY, "operator": "In", "values": [host]}]});
            json!({"metadata": {"name": "pv"}, "status": {"phase": phase}, "spec": {"local": {"path": "/v"},
                "persistentVolumeReclaimPolicy": policy, "claimRef": {"namespace": "shop", "name": claim},
                "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}})
        };
        let all = [
            directory("db", "a", "Bound", "Delete"),
            directory("kept", "a", "Released", "Retain"),
            directory("gone", "a", "Released", "Delete"),
            directory("far", "b", "Bound", "Delete"),
            json!({"spec": {"nfs": {}}}),
        ];
        let local = local_volumes(&all, "a", None);
        let titles = |local: &[LocalVolume]| Vec::from_iter(local.iter().map(LocalVolume::title));
        assert_eq!(
            titles(&local),
            ["shop/db (local-path)", "shop/kept (retained PersistentVolume pv)"]
        );
        let relabeled = json!({"metadata": {"labels": {TOPOLOGY_KEY: "b"}}});
        assert_eq!(
            titles(&local_volumes(&all, "a", Some(&relabeled))),
            ["shop/far (local-path)"]
        );
        let members = holders(alive("a"), &[], BTreeSet::new(), Removal::Leave, 0);
        let refusal = check_removal(&[], &local, "a", &members, Removal::Leave).unwrap_err();
        assert!(
            refusal.contains("shop/db") && refusal.contains("delete each claim"),
            "{refusal}"
        );
        check_removal(&[], &local, "a", &members, Removal::Drain("a")).unwrap();
    }

    #[test]
    fn last_copy_of_a_snapshot_blocks_an_expulsion() {
        let mut volume = volume(&["Away", "InSync"]);
        volume.request_snapshot("s", 1).unwrap();
        volume
            .spec
            .record
            .as_mut()
            .unwrap()
            .snapshots
            .entry("s".into())
            .or_default()
            .holders = alive("a");
        let error = check_alone(&[volume], "a", &alive("b"), Removal::Expel("a")).unwrap_err();
        assert!(
            error.starts_with("a has the last good copy of snapshots of shop/db; start a"),
            "{error}"
        );
    }

    #[test]
    fn recovery_needs_a_stopped_volume_and_a_complete_copy_in_the_same_epoch() {
        for (phase, other, up, node, epoch, expected) in [
            (Phase::Active, "Away", "b", "b", 7, r#"{"decision":"#),
            (Phase::Recovering, "Away", "ab", "b", 7, r#"{"decision":"#),
            (Phase::Active, "Away", "ab", "b", 7, "needs no decision"),
            (Phase::Active, "Away", "b", "b", 6, "has changed"),
            (Phase::Active, "Away", "b", "a", 7, "does not report"),
            (Phase::Active, "Removing", "b", "b", 7, "has no copy"),
            (Phase::Active, "Syncing", "b", "b", 7, "incomplete"),
        ] {
            let mut volume = volume(&["InSync", other]);
            volume.status.state = "Unavailable".into();
            volume.spec.record.as_mut().unwrap().phase = phase;
            let result = recover(&volume, node, epoch, &alive(up)).map_or_else(|why| why, |patch| patch.to_string());
            assert!(result.contains(expected), "{result}");
        }
    }

    #[test]
    fn diverged_rolled_back_or_rebooted_copy_can_be_chosen() {
        let (diverged, up) = (volume(&["InSync", "Diverged"]), alive("ab"));
        recover(&diverged, "a", 7, &up).unwrap();
        recover(&diverged, "b", 7, &up).unwrap();
        let refusal = check_alone(&[diverged], "b", &up, Removal::Leave).unwrap_err();
        assert!(refusal.contains("engenho volume recover"), "{refusal}");
        let mut old = json!(volume(&["InSync"]));
        old["spec"]["record"]["primary"] = "a".into();
        old["status"]["state"] = "Unavailable".into();
        for primary in [json!({"faults": {"a": "RolledBack"}}), json!({"rebooted": ["a"]})] {
            old["status"]["nodes"]["a"]["report"]["primary"] = primary;
            recover(&serde_json::from_value(old.clone()).unwrap(), "a", 7, &up).unwrap();
        }
    }

    #[test]
    fn former_data_of_a_claim_is_scrubbed_with_it_and_raises_no_alarm() {
        let volume = |name: &str, claim: &str, is_kept: bool| -> Volume {
            let annotations = is_kept.then(|| json!({Volume::KEPT_ANNOTATION: "true"}));
            let record = json!({"phase": "Active", "scrubbed": {"unrepaired": 1}});
            serde_json::from_value(json!({
                "metadata": {"name": name, "annotations": annotations},
                "spec": {"claim": {"name": claim}, "snapshots": {"s": {}}, "record": record},
                "status": {"state": if is_kept { "Kept" } else { "Healthy" }},
            }))
            .unwrap()
        };
        let all = [
            volume("new", "c", false),
            volume("old", "c", true),
            volume("other", "d", true),
        ];
        let names = |name| Vec::from_iter(scrubbed_with(&all, name).into_iter().map(Volume::name));
        assert_eq!(names("new"), ["new", "old"]);
        assert_eq!(names("old"), ["old"]);
        let counts = all.each_ref().map(|volume| findings(&[row(volume, &alive("a"))]).len());
        assert_eq!(counts, [1, 0, 0]);
    }

    #[test]
    fn only_replicated_volumes_are_evacuated() {
        let mut pair = volume(&["InSync", "InSync"]);
        assert_eq!(evacuate(&volume(&["InSync"]), "a", false), None);
        assert_eq!(evacuate(&pair, "c", false), None);
        pair.spec.evict = alive("b");
        assert_eq!(evacuate(&pair, "a", false), Some(json!({"evict": ["a", "b"]})));
        assert_eq!(evacuate(&pair, "b", true), Some(json!({"evict": []})));
    }

    #[test]
    fn warnings_are_bounded_and_begin_with_the_worst() {
        let row = |state: &str| VolumeRow {
            state: state.into(),
            ..VolumeRow::default()
        };
        assert!(findings(&[row("Healthy"), row("Creating")]).is_empty());
        let found = findings(&[vec![row("Degraded"); 50], vec![row("Unavailable")]].concat());
        assert!(found.len() == WARNINGS_MAX + 1 && found[0].code == "VolumeUnavailable");
    }
}
