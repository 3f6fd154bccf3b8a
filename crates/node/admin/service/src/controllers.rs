//! How the leader's controllers fare, as any member can tell.

use std::sync::Arc;
use std::time::Duration;

use engenho_admin::api::{ControllerStatus, StuckKey};
use engenho_control::ControllerHealth;
use engenho_control::frame::Key;
use engenho_member::api::Local;
use revoada::Member;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The call that answers with a list of [`ControllerStatus`].
pub const METHOD_CONTROLLERS: &str = "controllers";

/// The call that takes `namespace/name` of a Pod and answers with an [`Explained`].
pub const METHOD_EXPLAIN: &str = "explain-pod";

/// How long an explanation may take: the leader looks at every node.
const EXPLAIN_DEADLINE: Duration = Duration::from_secs(10);

/// How long the leader is waited for; a status without its controllers is better than a late one.
const DEADLINE: Duration = Duration::from_millis(800);

/// Of this member's own controllers; empty unless it leads.
pub fn own(local: &Local) -> Vec<ControllerStatus> {
    local.health().into_iter().map(status).collect()
}

/// Of the leader's, from wherever it is; empty if it can't be asked.
pub async fn of_leader(member: &Member, local: &Arc<Local>) -> Vec<ControllerStatus> {
    let Some(leader) = member.status().leader else {
        return Vec::new();
    };
    if leader == member.id() {
        return own(local);
    }
    match member
        .call(leader, METHOD_CONTROLLERS, bytes::Bytes::new(), DEADLINE)
        .await
    {
        Ok(answer) => serde_json::from_slice(&answer).unwrap_or_default(),
        Err(error) => {
            tracing::debug!(%error, "the leader does not say how its controllers fare");
            Vec::new()
        }
    }
}

/// What the leader's scheduler makes of each node for a Pod, or why it does not say.
#[derive(Serialize, Deserialize)]
pub enum Explained {
    /// A list of `NodeVerdict`, the best first.
    Nodes(Value),
    /// It has no answer, and says why.
    No(String),
}

/// Asks the leader's scheduler about a Pod, `namespace/name`.
pub async fn explain(member: &Member, local: &Arc<Local>, pod: &str) -> Result<Explained, String> {
    let leader = member
        .status()
        .leader
        .ok_or("no leader is known, and only the leader schedules")?;
    if leader == member.id() {
        return own_explain(local, pod);
    }
    let sent = bytes::Bytes::from(pod.to_owned());
    let answer = member.call(leader, METHOD_EXPLAIN, sent, EXPLAIN_DEADLINE).await;
    let answer = answer.map_err(|error| format!("the leader does not answer: {error}"))?;
    serde_json::from_slice(&answer).map_err(|error| format!("the leader's answer cannot be read: {error}"))
}

/// The answer to [`METHOD_EXPLAIN`].
pub fn answer_explain(local: &Local, payload: &[u8]) -> Result<Vec<u8>, String> {
    let pod = std::str::from_utf8(payload).map_err(|error| error.to_string())?;
    serde_json::to_vec(&own_explain(local, pod)?).map_err(|error| error.to_string())
}

fn own_explain(local: &Local, pod: &str) -> Result<Explained, String> {
    let controllers = local.controllers().ok_or("this member does not lead")?;
    let (namespace, name) = pod.split_once('/').unwrap_or(("default", pod));
    let Some(scheduler) = controllers.scheduler() else {
        return Ok(Explained::No("the leader's scheduler is disabled".to_owned()));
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
            })
            .collect(),
    }
}
