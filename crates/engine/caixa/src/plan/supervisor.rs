//! A Supervisor's pods and child supervisors, as the processes of the state machine in `otp`.

use std::collections::{BTreeMap, BTreeSet};

use engenho_apimachinery::json::{items, text};
use engenho_apimachinery::time;
use engenho_controller_runtime::Readiness;
use serde_json::{Value, json};

use super::holds::INSTANCES_MAX;
use super::otp::{Child, Exit, Phase, Process, Rules, Slot, SlotState, State};
use super::spec::{Caixa, ChildSpec, Kind, RESTART, millis};
use super::{
    Namespace, OwnedKind, Plan, hash, is_deleting, is_finished, is_ready, not_ready, ready, true_condition, workload,
};

/// A pod counts as stopped this long after its grace period, because a dead node never confirms it.
const OVERDUE_MS: u64 = 5_000;
/// One plan creates a child's pods until the copies of its spec have this many values or bytes. Their creation triggers
/// the next plan.
const BATCH_VALUES_MAX: usize = 2_000;
const BATCH_BYTES_MAX: usize = 256 << 10;

/// Returns the name of one start of a child: a pod's name, or a child supervisor's `run`.
fn process_name(supervisor: &Caixa, child: &str, start: u64) -> String {
    format!("{child}-{:.5}-{start}", hash(&supervisor.uid().into()))
}

/// Returns the object behind a child, unless it is missing or has another supervisor.
fn resolve<'a>(supervisor: &Caixa, child: &str, namespace: &'a Namespace) -> Option<&'a Caixa> {
    namespace.named(child).filter(|child| {
        child.kind.is_runnable() && namespace.parent(child).is_some_and(|(parent, _)| parent.is(supervisor))
    })
}

pub(crate) fn instances(caixa: &Caixa, child: &ChildSpec) -> u32 {
    child
        .instances
        .or(caixa.spec.workload.replicas)
        .unwrap_or(1)
        .min(INSTANCES_MAX)
}

fn revision(caixa: &Caixa) -> String {
    match caixa.kind {
        Kind::Supervisor => caixa
            .revision
            .get_or_init(|| hash(&caixa.object["metadata"]["annotations"][RESTART]))
            .clone(),
        _ => workload::revision(caixa),
    }
}

fn rules(supervisor: &Caixa, namespace: &Namespace) -> Rules {
    let spec = &supervisor.spec.supervision;
    let child = |child: &ChildSpec| {
        let found = resolve(supervisor, &child.target.caixa, namespace);
        Child {
            name: child.target.caixa.clone(),
            restart: child.restart,
            instances: found.map_or(0, |found| instances(found, child)),
            revision: found.filter(|found| namespace.hold(found).is_none()).map(revision),
        }
    };
    Rules {
        strategy: spec.estrategia,
        max_restarts: spec.max_restarts,
        window_ms: spec.restart_window.as_deref().and_then(millis).unwrap_or_default(),
        children: spec.children.iter().map(child).collect(),
    }
}

/// Returns the run that a supervisor should be in. That of a root changes with every edit in its tree.
fn run(supervisor: &Caixa, namespace: &Namespace) -> Option<String> {
    if let Some((parent, _)) = namespace.parent(supervisor) {
        return parent
            .state
            .wanted()
            .find(|slot| slot.caixa == supervisor.name())
            .map(|slot| process_name(parent, &slot.caixa, slot.start));
    }
    let (mut open, mut specs, mut seen) = (vec![supervisor], Vec::new(), BTreeSet::new());
    while let Some(next) = open.pop() {
        if !seen.insert((next.kind, next.name())) {
            continue;
        }
        specs.push(json!([next.object["spec"], revision(next)]));
        open.extend(
            next.spec
                .supervision
                .children
                .iter()
                .filter_map(|child| resolve(next, &child.target.caixa, namespace)),
        );
    }
    Some(hash(&specs.into()))
}

fn observe_pod(pod: &Value, now_ms: u64) -> Process {
    let status = &pod["status"];
    let states = || {
        items(&status["containerStatuses"])
            .iter()
            .map(|container| &container["state"])
    };
    let code = states()
        .filter_map(|state| state["terminated"]["exitCode"].as_i64())
        .max();
    let has_ended = is_finished(pod) || (code.is_some() && states().all(|state| state["terminated"].is_object()));
    // After a reboot, all pods of a node end at once, which would exhaust any budget.
    let is_lost = states().any(|state| {
        matches!(
            text(&state["terminated"]["reason"]),
            "Unknown" | "ContainerStatusUnknown"
        )
    });
    let exit = match code {
        None if !has_ended && !is_deleting(pod) => None,
        _ if true_condition(pod, "DisruptionTarget").is_some() => Some((Exit::Disruption, "was evicted".to_owned())),
        _ if is_deleting(pod) => Some((Exit::Failure, "was deleted".to_owned())),
        _ if is_lost => Some((Exit::Disruption, "was lost with its node".to_owned())),
        Some(0) | None if status["phase"] == "Failed" => Some((
            Exit::Failure,
            format!("failed: {}", status["reason"].as_str().unwrap_or("see its pod")),
        )),
        Some(0) | None => Some((Exit::Normal, "exited with code 0".to_owned())),
        Some(code) => Some((Exit::Failure, format!("exited with code {code}"))),
    };
    let is_overdue =
        time::parse(text(&pod["metadata"]["deletionTimestamp"])).is_some_and(|due| now_ms > due + OVERDUE_MS);
    Process {
        is_alive: !pod.is_null() && !has_ended && !is_overdue,
        is_ready: is_ready(pod),
        exit,
    }
}

/// As in OTP, a supervisor that gives up exits normally, so only a Permanent one is restarted.
fn observe_supervisor(child: &State, run: &str) -> Process {
    let is_in = |phase| child.run == run && child.phase == phase;
    Process {
        is_alive: child.is_alive(),
        is_ready: is_in(Phase::Running) && child.children.iter().all(Slot::is_settled),
        exit: (is_in(Phase::GaveUp) && !child.is_alive()).then(|| (Exit::Normal, "gave up".to_owned())),
    }
}

pub(crate) fn plan(supervisor: &Caixa, namespace: &Namespace, now_ms: u64) -> Plan {
    let stored = &supervisor.state;
    let pod = |name: &str| namespace.owned(supervisor, OwnedKind::Pod, name);
    let observe = |slot: &Slot| {
        let name = process_name(supervisor, &slot.caixa, slot.start);
        match namespace
            .named(&slot.caixa)
            .filter(|child| child.kind == Kind::Supervisor)
        {
            Some(child) => observe_supervisor(&child.state, &name),
            None => observe_pod(pod(&name), now_ms),
        }
    };
    let run =
        run(supervisor, namespace).filter(|_| stored.phase == Phase::Running || namespace.hold(supervisor).is_none());
    let mut next = stored.clone();
    next.advance(&rules(supervisor, namespace), run.as_deref(), observe, now_ms);
    let mut plan = Plan::unchanged(readiness(supervisor, &next, namespace));
    if next != *stored {
        plan.next_state = Some(next);
        return plan;
    }
    let exited = stored
        .children
        .iter()
        .map(|slot| process_name(supervisor, &slot.caixa, slot.exited));
    let mut kept: BTreeSet<String> = exited.filter(|name| !observe_pod(pod(name), now_ms).is_alive).collect();
    let mut batches: BTreeMap<&str, usize> = BTreeMap::new();
    for slot in stored.wanted() {
        let name = process_name(supervisor, &slot.caixa, slot.start);
        let count = batches.entry(&slot.caixa).or_default();
        if slot.state == SlotState::Starting
            && pod(&name).is_null()
            && let Some(child) = namespace
                .named(&slot.caixa)
                .filter(|child| child.kind.has_pods() && revision(child) == slot.revision)
            && *count * child.size.values < BATCH_VALUES_MAX
            && *count * child.size.bytes < BATCH_BYTES_MAX
            && let Ok(mut template) = workload::template(child).inspect_err(|_| *count = BATCH_VALUES_MAX)
        {
            *count += 1;
            template["spec"]["restartPolicy"] = "Never".into();
            plan.add(supervisor, OwnedKind::Pod, &name, template);
        }
        kept.insert(name);
    }
    (plan.kept, plan.is_timed) = (Some(kept), stored.children.iter().any(Slot::is_ending));
    plan
}

fn readiness(supervisor: &Caixa, state: &State, namespace: &Namespace) -> Readiness {
    let spec = &supervisor.spec.supervision;
    let problem = |child: &ChildSpec| match resolve(supervisor, &child.target.caixa, namespace) {
        None => Some(not_ready(
            "ChildMissing",
            format!("no Servico, Binario or Supervisor {} exists for it", child.target.caixa),
        )),
        Some(child) => match namespace.hold(child) {
            Some(hold) => Some(not_ready("ChildHeld", format!("{child}: {}", hold.message))),
            None => Some(child_readiness(supervisor, child, namespace))
                .filter(|readiness| readiness.reason == "Progressing"),
        },
    };
    namespace.hold(supervisor).unwrap_or_else(|| match state.phase {
        Phase::Running => spec.children.iter().find_map(problem).unwrap_or(ready("Running")),
        Phase::Stopped => not_ready("Stopped", "its supervisor has not started it"),
        Phase::GaveUp => not_ready("GaveUp", format!(
            "more than {} restarts within {}, the last because {}; to start again, correct the child or change the annotation {RESTART}",
            spec.max_restarts, spec.restart_window.as_deref().unwrap_or_default(), state.last_exit
        )),
    })
}

pub(crate) fn child_readiness(supervisor: &Caixa, child: &Caixa, namespace: &Namespace) -> Readiness {
    let (state, revision) = (&supervisor.state, revision(child));
    let slots: Vec<&Slot> = state
        .children
        .iter()
        .filter(|slot| slot.caixa == child.name())
        .collect();
    let pod = |slot: &Slot| {
        namespace.owned(
            supervisor,
            OwnedKind::Pod,
            &process_name(supervisor, &slot.caixa, slot.start),
        )
    };
    let is_up = |slot: &&Slot| {
        slot.revision == revision
            && (slot.state == SlotState::Done
                || (slot.is_settled()
                    && is_ready(if child.kind.has_pods() {
                        pod(slot)
                    } else {
                        &child.object
                    })))
    };
    let has_all = namespace
        .parent(child)
        .is_some_and(|(_, spec)| instances(child, spec) as usize == slots.len());
    if state.phase != Phase::Running {
        not_ready("SupervisorStopped", format!("{supervisor} is not running"))
    } else if !has_all || !slots.iter().all(is_up) {
        workload::progressing(child.name(), namespace)
    } else if slots.is_empty() || slots.iter().any(|slot| slot.state == SlotState::Running) {
        ready("Supervised")
    } else if child.kind == Kind::Binario && slots.iter().all(|slot| pod(slot)["status"]["phase"] == "Succeeded") {
        ready("Completed")
    } else {
        not_ready("Exited", format!("it has ended, and {supervisor} does not restart it"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pods_own_end_is_charged_to_the_budget() {
        let ended = |code: u8, reason: &str| json!({"status": {"containerStatuses": [{"state": {"terminated": {"exitCode": code, "reason": reason}}}]}});
        let deleted = |conditions: Value| json!({"metadata": {"deletionTimestamp": "1970-01-01T00:00:30Z"}, "status": {"conditions": conditions}});
        for (pod, now_ms, exit, is_alive) in [
            (json!({"status": {"phase": "Pending"}}), 0, None, true),
            (ended(0, "Completed"), 0, Some(Exit::Normal), false),
            (ended(137, "OOMKilled"), 0, Some(Exit::Failure), false),
            (ended(255, "Unknown"), 0, Some(Exit::Disruption), false),
            (deleted(json!([])), 30_000, Some(Exit::Failure), true),
            (
                deleted(json!([{"type": "DisruptionTarget", "status": "True"}])),
                36_000,
                Some(Exit::Disruption),
                false,
            ),
        ] {
            let process = observe_pod(&pod, now_ms);
            assert_eq!(
                (process.exit.map(|exit| exit.0), process.is_alive),
                (exit, is_alive),
                "{pod}"
            );
        }
    }
}
