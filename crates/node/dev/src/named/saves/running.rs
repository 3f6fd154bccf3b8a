//! The containers that ran at a save. Their pods' status still says so after a start, until the kubelets correct it.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, bail};
use engenho_apimachinery::json::{items, text, uid};
use foundation::Wait;
use serde_json::Value;

use super::super::super::STARTING_PERIOD;
use super::super::super::cluster_dir::member_name;
use super::super::super::readiness::Api;
use super::super::store::Named;
use super::super::warn;

/// Maximum wait for the containers. A pod that needs longer has a true status by then.
const RESTART_DEADLINE: Duration = Duration::from_secs(20);
const RUNNING_PODS: &str = "api/v1/pods?fieldSelector=status.phase!%3DSucceeded,status.phase!%3DFailed";

/// The ID of each running container, by `POD_UID/NAME`.
pub(super) type Containers = BTreeMap<String, String>;

async fn pods(api: &Api) -> Result<Value> {
    Ok(serde_json::from_slice(&api.get(RUNNING_PODS).await?)?)
}

/// Returns each container of the pods that are not being deleted, with its key and its pod.
fn statuses(pods: &Value) -> impl Iterator<Item = (String, &Value, &Value)> {
    let all = items(&pods["items"]).iter();
    all.filter(|pod| pod["metadata"]["deletionTimestamp"].is_null())
        .flat_map(|pod| {
            let statuses = items(&pod["status"]["containerStatuses"]).iter();
            statuses.map(move |status| (format!("{}/{}", uid(pod), text(&status["name"])), status, pod))
        })
}

/// Returns the containers that run on the members. A cluster whose API does not answer can still be saved.
pub(super) async fn containers(cluster: &Named) -> Containers {
    let listed = async {
        let nodes = Vec::from_iter(cluster.record()?.settings.members().into_iter().map(member_name));
        anyhow::Ok(running_on(&pods(&Api::of(&cluster.dir)?).await?, &nodes))
    };
    listed.await.unwrap_or_default()
}

fn running_on(pods: &Value, nodes: &[String]) -> Containers {
    let running = statuses(pods).filter(|(_, status, pod)| {
        status["state"]["running"].is_object() && nodes.iter().any(|node| pod["spec"]["nodeName"] == *node)
    });
    Containers::from_iter(running.map(|(key, status, _)| (key, text(&status["containerID"]).to_owned())))
}

/// Waits until each container has been started again, or has failed to. Warns of a late one.
pub(super) async fn wait_for_restart(cluster: &Named, before: &Containers) {
    if before.is_empty() {
        return;
    }
    let waited = async {
        let api = Api::of(&cluster.dir)?;
        let check = async || check(&pods(&api).await?, before);
        let wait = Wait::new("the pods", RESTART_DEADLINE).every(2 * STARTING_PERIOD);
        anyhow::Ok(wait.until(check).await?)
    };
    waited.await.unwrap_or_else(|error| warn(&error));
}

fn check(pods: &Value, before: &Containers) -> Result<()> {
    for (key, status, pod) in statuses(pods) {
        let state = &status["state"];
        let is_late = before.get(&key).is_some_and(|id| match state["waiting"].is_object() {
            true => matches!(
                text(&state["waiting"]["reason"]),
                "ContainerCreating" | "PodInitializing"
            ),
            false => status["containerID"] == *id && state["running"].is_object(),
        });
        if is_late {
            let metadata = &pod["metadata"];
            bail!(
                "{}/{} has not started again",
                text(&metadata["namespace"]),
                text(&metadata["name"])
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_is_awaited_until_it_is_replaced_or_fails() {
        let list = |node: &str, id: &str, state: Value| {
            let status = json!({"containerStatuses": [{"name": "c", "containerID": id, "state": state}]});
            json!({"items": [{"metadata": {"uid": "u"}, "spec": {"nodeName": node}, "status": status}]})
        };
        let running = || json!({"running": {}});
        let waiting = |reason: &str| json!({"waiting": {"reason": reason}});
        let nodes = ["n1".to_owned()];
        assert!(running_on(&list("fake-1", "old", running()), &nodes).is_empty());
        let before = running_on(&list("n1", "old", running()), &nodes);
        let is_done = |id: &str, state: Value| check(&list("n1", id, state), &before).is_ok();
        assert!(!is_done("old", running()) && !is_done("", waiting("ContainerCreating")));
        assert!(is_done("new", running()) && is_done("", waiting("ErrImagePull")));
        check(&json!({"items": []}), &before).unwrap();
    }
}
