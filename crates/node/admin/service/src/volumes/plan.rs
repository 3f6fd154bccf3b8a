//! Pure decisions about volumes: status rows, warnings, refusals, and the patches of `spec` for operators' requests.

use std::collections::BTreeSet;

use engenho_admin::replicas::{CopyRow, Removal, VolumeRow, describe_last_copies};
use engenho_replication::{Decision, Fault, Phase, ReplicaState};
use engenho_volume_api::Volume;
use serde_json::{Value, json};

/// Annotation of a Volume that no upgrade waits for.
const ALLOW_RESTART: &str = "storage.engenho.io/allow-restart";
const WARNINGS_MAX: usize = 10;

/// Names of the members that are alive.
type Alive = BTreeSet<String>;

pub fn row(volume: &Volume, alive: &Alive) -> VolumeRow {
    let (spec, record) = (&volume.spec, volume.spec.record.clone().unwrap_or_default());
    let verdict = record.scrubbed.clone().unwrap_or_default();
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
        scrubbing: !volume.is_deleted() && spec.scrub_ms.unwrap_or(0).max(record.scrub) > verdict.scrub,
        scrub_ms: Some(verdict.scrub).filter(|at| *at > 0),
        unrepaired_regions: verdict.unrepaired,
    }
}

/// Returns the warnings for `engenho status`, the worst first.
pub fn warnings(rows: &[VolumeRow]) -> Vec<String> {
    let mut found = Vec::new();
    for row in rows.iter().filter(|row| !row.is_deleted()) {
        let mut warn = |rank: u8, text: String| found.push((rank, format!("volume {} {text}", row.title())));
        match row.state.as_str() {
            "Unavailable" => warn(0, format!("is unavailable: {}", row.message)),
            "Degraded" => warn(2, format!("is degraded: {}", row.message)),
            _ => {}
        }
        if row.unrepaired_regions > 0 {
            warn(1, "has damage that no copy can repair; restore a backup".to_owned());
        }
        for copy in row.copies.iter().filter(|copy| copy.repaired_regions > 0) {
            warn(
                3,
                format!(
                    "had a damaged copy on {}, which was repaired; check that disk",
                    copy.node
                ),
            );
        }
    }
    found.sort();
    let more =
        (found.len() > WARNINGS_MAX).then(|| "more volumes have problems; see `engenho volume status`".to_owned());
    found
        .into_iter()
        .take(WARNINGS_MAX)
        .map(|(_, text)| text)
        .chain(more)
        .collect()
}

/// Returns the volumes that depend on `node` until another replica has caught up. A volume without another replica is
/// left out, because waiting would not make it safer.
fn awaiting_resync(volumes: &[Volume], node: &str, alive: &Alive) -> Vec<String> {
    let waits = |volume: &&Volume| {
        let mut annotations = volume.metadata.annotations.iter().flatten();
        volume.spec.replicas > 1
            && volume.replica_nodes().len() > 1
            && volume.holds_last_good_copy(node, |other| alive.contains(other))
            && !annotations.any(|(key, value)| key == ALLOW_RESTART && value == "true")
    };
    volumes
        .iter()
        .filter(waits)
        .map(|volume| row(volume, alive).title().to_owned())
        .collect()
}

fn is_diverged(volume: &Volume, node: &str) -> bool {
    volume.spec.record.as_ref().and_then(|record| record.state_of(node)) == Some(ReplicaState::Diverged)
}

/// Returns the volumes and snapshots that would be lost with `node`.
fn last_copies(volumes: &[Volume], node: &str, alive: &Alive) -> Vec<String> {
    let is_up = |other: &str| alive.contains(other);
    let lost = |volume: &Volume| {
        if is_diverged(volume, node) || volume.holds_last_good_copy(node, is_up) {
            return Some(row(volume, alive).title().to_owned());
        }
        let has_snapshots = !volume.last_snapshot_copies(node, is_up).is_empty();
        has_snapshots.then(|| format!("snapshots of {}", row(volume, alive).title()))
    };
    volumes.iter().filter_map(lost).collect()
}

fn refuse(node: &str, titles: &[String], advice: &str) -> Result<(), String> {
    match titles {
        [] => Ok(()),
        _ => Err(format!("{}; {advice}", describe_last_copies(node, titles))),
    }
}

pub fn check_restart(volumes: &[Volume], node: &str, alive: &Alive) -> Result<(), String> {
    let advice = format!(
        "wait until `engenho volume status` shows another copy in sync, or annotate the Volume with {ALLOW_RESTART}=true"
    );
    refuse(node, &awaiting_resync(volumes, node, alive), &advice)
}

pub fn check_removal(volumes: &[Volume], node: &str, alive: &Alive, removal: Removal<'_>) -> Result<(), String> {
    if let Removal::Drain(_) = removal {
        let advice = "wait until `engenho volume status` shows another copy in sync, or pass --force";
        // A drain precedes an outage. A volume that asks for one replica accepts that.
        let last = volumes.iter().filter(|volume| {
            volume.spec.replicas > 1 && volume.holds_last_good_copy(node, |other| alive.contains(other))
        });
        let titles = Vec::from_iter(last.map(|volume| row(volume, alive).title().to_owned()));
        return refuse(node, &titles, advice);
    }
    let advice = match alive.contains(node) {
        true if volumes.iter().any(|volume| is_diverged(volume, node)) => {
            "a diverged copy cannot move, so first choose a copy with `engenho volume recover`; --force gives up the data".to_owned()
        }
        true => format!(
            "run `engenho volume evacuate {node}` and wait for the replicas to move, and clone or back up and then delete \
             what cannot move; --force gives up the data"
        ),
        false => format!("start {node} again, or pass --force if the machine is gone for good or stolen"),
    };
    refuse(node, &last_copies(volumes, node, alive), &advice)
}

pub fn scrub(volume: &Volume, now_ms: u64) -> Value {
    // Only a higher number starts a scrub, and the leader's clock may be ahead.
    let last = volume.spec.record.as_ref().map_or(0, |record| record.scrub);
    json!({"scrubMs": now_ms.max(last.saturating_add(1))})
}

pub fn recover(volume: &Volume, node: &str, epoch: u64, alive: &Alive) -> Result<Value, String> {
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
        copy.state == "InSync" && copy.reporting && copy.complete && fault != Some(&Fault::RolledBack)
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

pub fn evacuate(volume: &Volume, node: &str, cancel: bool) -> Option<Value> {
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

    #[test]
    fn last_copy_blocks_a_removal_and_blocks_a_restart_only_if_waiting_helps() {
        for (states, up, may_leave, may_restart) in [
            (&["InSync", "InSync"][..], "ab", true, true),
            (&["InSync", "InSync"], "a", false, false),
            (&["InSync", "Syncing"], "ab", false, false),
            (&["Away", "InSync"], "a", true, true),
            (&["InSync", "Removing"], "ab", false, true),
            (&["InSync"], "a", false, true),
        ] {
            let (mut volumes, up) = ([volume(states)], alive(up));
            assert_eq!(check_restart(&volumes, "a", &up).is_ok(), may_restart, "{states:?}");
            assert_eq!(
                check_removal(&volumes, "a", &up, Removal::Drain("a")).is_ok(),
                may_leave || states.len() == 1
            );
            volumes[0].metadata.annotations = Some([(ALLOW_RESTART.into(), "true".into())].into());
            assert_eq!(check_restart(&volumes, "a", &up), Ok(()));
            assert_eq!(check_removal(&volumes, "a", &up, Removal::Leave).is_ok(), may_leave);
        }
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
        let error = check_removal(&[volume], "a", &alive("b"), Removal::Expel("a")).unwrap_err();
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
    fn diverged_or_rolled_back_copy_can_be_chosen() {
        let (diverged, up) = (volume(&["InSync", "Diverged"]), alive("ab"));
        recover(&diverged, "a", 7, &up).unwrap();
        recover(&diverged, "b", 7, &up).unwrap();
        let refusal = check_removal(&[diverged], "b", &up, Removal::Leave).unwrap_err();
        assert!(refusal.contains("engenho volume recover"), "{refusal}");
        let mut old = json!(volume(&["InSync"]));
        old["spec"]["record"]["primary"] = "a".into();
        old["status"]["state"] = "Unavailable".into();
        old["status"]["nodes"]["a"]["report"]["primary"] = json!({"faults": {"a": "RolledBack"}});
        recover(&serde_json::from_value(old).unwrap(), "a", 7, &up).unwrap();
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
        assert!(warnings(&[row("Healthy"), row("Creating")]).is_empty());
        let found = warnings(&[vec![row("Degraded"); 50], vec![row("Unavailable")]].concat());
        assert!(found.len() == WARNINGS_MAX + 1 && found[0].contains("unavailable"));
    }
}
