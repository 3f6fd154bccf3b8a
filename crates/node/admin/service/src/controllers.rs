//! Controller health and scheduling explanations, which any member fetches from the leader.

use std::sync::Arc;
use std::time::Duration;

use engenho_admin::api::{ControllerStatus, Failure, StuckKey};
use engenho_admin::{Handlers, Reach, Route, call};
use engenho_apiserver::import::HOLD_KEY;
use engenho_control::ControllerHealth;
use engenho_control::runtime::Key;
use engenho_member::api::{ListControllerNames, LocalApi};
use foundation::finding::Finding;
use revoada::calls::{CallTable, Callers, Codec, Deferred, Empty, Json, Raw};
use revoada::{Member, mesh_call};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::{AdminService, failed};

/// Returns the status of each controller that a member runs.
#[derive(Default)]
struct ListControllers;

mesh_call!(
    ListControllers as Empty => Vec<ControllerStatus> as Json,
    ListControllerNames::METHOD,
    ListControllerNames::CALLERS
);

/// Asks the leader's scheduler about the Pod `namespace/name`.
struct ExplainOnLeader(String);

mesh_call!(ExplainOnLeader as Raw => Explained as Json, "explain-pod", Callers::Control);

impl Codec<ExplainOnLeader> for Raw {
    fn to_payload(request: &ExplainOnLeader) -> Option<Vec<u8>> {
        Some(request.0.clone().into_bytes())
    }

    fn from_payload(payload: &[u8]) -> Option<ExplainOnLeader> {
        Some(ExplainOnLeader(str::from_utf8(payload).ok()?.to_owned()))
    }
}

/// Timeout of an explanation, for which the scheduler evaluates every node.
const EXPLAIN_DEADLINE: Duration = Duration::from_secs(10);

/// Timeout of the controller health RPC. It is short so that `engenho status` stays responsive.
const DEADLINE: Duration = Duration::from_millis(800);

/// Returns the status of this member's controllers; empty unless it is the leader.
pub(crate) fn own(local: &LocalApi) -> Vec<ControllerStatus> {
    local.health().into_iter().map(status).collect()
}

/// Returns the status of the leader's controllers, or `None` if no leader answers.
pub(crate) async fn ask_leader(member: &Member, local: &LocalApi) -> Option<Vec<ControllerStatus>> {
    let leader = member.status().leader?;
    if leader == member.id() {
        return Some(own(local));
    }
    match member.request(leader, &ListControllers, DEADLINE).await {
        Ok(controllers) => Some(controllers),
        Err(error) => {
            tracing::debug!(%error, "failed to get controller status from the leader");
            None
        }
    }
}

/// Returns a finding if the leader has answered that it runs no controller.
pub(crate) fn finding(answer: Option<&[ControllerStatus]>) -> Option<Finding> {
    answer?.is_empty().then(|| {
        let message = "the leader has not started its controllers, so no pod is created or scheduled";
        Finding::warning(
            "ControllersStopped",
            message,
            "if this lasts for a minute, restart the leader",
        )
        .about_cluster()
    })
}

/// Returns a finding for each object that a controller keeps failing on.
pub(crate) fn stuck_findings(controllers: &[ControllerStatus]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for ControllerStatus { name, stuck, .. } in controllers {
        for StuckKey {
            key,
            failures,
            error,
            quarantined,
        } in stuck
        {
            let message = match quarantined {
                true => format!("controller {name} skips {key}: {error}"),
                false => format!("controller {name} failed to reconcile {key} {failures} times in a row: {error}"),
            };
            findings.push(
                Finding::warning("ControllerFailing", message, "correct or delete that object")
                    .about("controller", name),
            );
        }
    }
    findings
}

/// Returns the scheduler's verdict on each node for a Pod, best node first.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExplainPod {
    /// `namespace/name`
    pub pod: String,
}

call!(ExplainPod => Value, Route::post("/v1/explain", Reach::Cluster));

pub(crate) fn register(handlers: &mut Handlers<AdminService>) {
    handlers.add(explain_pod);
}

async fn explain_pod(service: &AdminService, request: ExplainPod) -> Result<Value, Failure> {
    service.require_control()?;
    let explained = explain(&service.member, &service.local, &request.pod).await;
    match explained.map_err(failed)? {
        Explained::Nodes(nodes) => Ok(nodes),
        Explained::No(reason) => Err(failed(reason)),
    }
}

/// The scheduler's explanation for a Pod.
#[derive(Serialize, Deserialize)]
enum Explained {
    /// A list of `NodeVerdict`, best first.
    Nodes(Value),
    /// The reason why there is no explanation.
    No(String),
}

/// Fetches the explanation for the Pod `namespace/name` from the leader's scheduler.
async fn explain(member: &Member, local: &Arc<LocalApi>, pod: &str) -> Result<Explained, String> {
    let leader = member
        .status()
        .leader
        .ok_or("no leader is known, and the scheduler runs only on the leader: check `engenho status`")?;
    if leader == member.id() {
        return own_explain(local, pod);
    }
    let request = ExplainOnLeader(pod.to_owned());
    let answer = member.request(leader, &request, EXPLAIN_DEADLINE).await;
    answer.map_err(|error| format!("failed to reach the leader ({error}): check `engenho status`, and try again"))
}

/// Adds the handlers of the mesh calls with which other members ask the leader.
pub fn register_calls(table: &mut CallTable, local: &Deferred<LocalApi>) {
    table.add_deferred(local, |local, _, _: ListControllers| async move { Ok(own(&local)) });
    table.add_deferred(local, |local, _, request: ExplainOnLeader| async move {
        own_explain(&local, &request.0)
    });
}

fn own_explain(local: &LocalApi, pod: &str) -> Result<Explained, String> {
    let controllers = local.controllers().ok_or("this member is not the leader")?;
    let (namespace, name) = pod.split_once('/').unwrap_or(("default", pod));
    if local
        .server()
        .is_some_and(|server| server.storage().revision_of(HOLD_KEY).is_some())
    {
        let text = "no Pod is scheduled while an import is waiting: run `engenho import finish`";
        return Ok(Explained::No(text.to_owned()));
    }
    let Some(scheduler) = controllers.scheduler() else {
        return Ok(Explained::No(
            "the built-in scheduler is disabled on the leader: use `kubectl describe pod` to see the Pod's events"
                .to_owned(),
        ));
    };
    match scheduler.explain(&Key::new(namespace, name)) {
        Ok(verdicts) => serde_json::to_value(verdicts)
            .map(Explained::Nodes)
            .map_err(|error| error.to_string()),
        Err(error) => Ok(Explained::No(error.to_string())),
    }
}

fn status(health: ControllerHealth) -> ControllerStatus {
    let queue = health.queue.unwrap_or_default();
    let last = health.last_error.filter(|_| health.failures_in_row > 0);
    ControllerStatus {
        name: health.name.to_owned(),
        waiting: queue.ready + queue.busy,
        succeeded: health.succeeded,
        failures_in_row: health.failures_in_row,
        error: last.map(|last| last.text),
        stuck: health
            .stuck
            .into_iter()
            .map(|stuck| StuckKey {
                key: stuck.key,
                failures: stuck.failures,
                error: stuck.error.text,
                quarantined: stuck.is_quarantined,
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_leader_without_controllers_causes_a_warning() {
        let running = ControllerStatus {
            name: "nodes".to_owned(),
            waiting: 0,
            succeeded: 1,
            failures_in_row: 0,
            error: None,
            stuck: Vec::new(),
        };
        assert!(finding(Some(&[])).is_some_and(|found| found.remedy.contains("restart the leader")));
        assert_eq!(finding(Some(&[running])), None);
        assert_eq!(finding(None), None);
    }
}
