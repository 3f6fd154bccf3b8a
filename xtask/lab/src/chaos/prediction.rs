//! The comparison of a kill with what the survival model said before it.

use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::eventually_every;
use serde::Deserialize;
use serde_json::{Value, json};

use super::world::World;

/// A pod that pod failover leaves alone is replaced after its toleration of 300 s.
const DEADLINE: Duration = Duration::from_secs(420);
const POLL: Duration = Duration::from_millis(400);

/// An entry of `survives.machines` in the status.
#[derive(Debug, Deserialize)]
pub(crate) struct Prediction {
    name: String,
    quorum: String,
    effects: Vec<Effect>,
}

#[derive(Debug, Deserialize)]
struct Effect {
    subject: String,
    outcome: String,
}

impl Prediction {
    /// Asks another member about the loss of a machine. `None` if that promises nothing, as an older release does.
    pub(crate) async fn of(world: &World, index: usize) -> anyhow::Result<Option<Self>> {
        let asked = world.other_than(index)?;
        let status = super::world::until("a member reports its status", async || {
            Ok(serde_json::from_str::<Value>(
                &asked.engenho(&["status", "-o", "json"]).await?,
            )?)
        });
        let status = status.await?;
        let is_older = status["survives"].is_null();
        ensure!(!is_older || world.previous.is_some(), "the status has no prediction");
        let mut losses = status["survives"]["machines"].as_array().into_iter().flatten();
        let loss = losses.find(|loss| loss["name"] == world.machines[index].name());
        Ok(loss.map(Self::deserialize).transpose()?)
    }

    /// Waits until each promise has come true, while the machine is down. If only its member is, its pods still run.
    pub(crate) async fn compare(&self, world: &World, has_lost_pods: bool) -> anyhow::Result<()> {
        if self.quorum != "kept" {
            println!("  nothing was promised for {}: quorum {}", self.name, self.quorum);
            return Ok(());
        }
        let kept = eventually_every("the model's promises hold", DEADLINE, POLL, async || {
            accepts_writes(world).await?;
            for effect in self.promises() {
                let checked = effect.check(world, &self.name, has_lost_pods).await;
                checked.with_context(|| format!("{} {}", effect.subject, effect.outcome))?;
            }
            Ok(())
        });
        kept.await.with_context(|| format!("a wrong promise in {self:?}"))?;
        world.compared_kills.set(world.compared_kills.get() + 1);
        let promises = Vec::from_iter(self.promises().map(|it| format!("{} {}", it.subject, it.outcome)));
        println!("  as predicted for {}: {}", self.name, promises.join(", "));
        Ok(())
    }

    fn promises(&self) -> impl Iterator<Item = &Effect> {
        let effects = self.effects.iter();
        effects.filter(|effect| matches!(effect.outcome.as_str(), "returns" | "reduced" | "continues"))
    }
}

async fn accepts_writes(world: &World) -> anyhow::Result<()> {
    let patch = json!({"metadata": {"labels": {"probe": world.unique("probe")}}});
    let reply = world.api()?.merge_patch("/api/v1/namespaces/default", &patch).await?;
    reply.want(200).map(drop)
}

impl Effect {
    async fn check(&self, world: &World, lost: &str, has_lost_pods: bool) -> anyhow::Result<()> {
        let is_other = |node: &Value| node.as_str().is_some_and(|node| !node.is_empty() && node != lost);
        let (kind, name) = self.subject.split_once('/').context("the subject has no name")?;
        let (namespace, object) = name.split_once('/').unwrap_or(("kube-system", name));
        let any = async |path: &str, is_wanted: &dyn Fn(&Value) -> bool| {
            let list = world.get(path).await?;
            ensure!(
                list["items"].as_array().into_iter().flatten().any(is_wanted),
                "not on another machine"
            );
            Ok(())
        };
        match kind {
            "address" => {
                let is_moved = |lease: &Value| {
                    lease["metadata"]["annotations"]["engenho.io/address"] == name
                        && is_other(&lease["spec"]["holderIdentity"])
                };
                any("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases", &is_moved).await
            }
            "claim" => {
                let has_copy = |volume: &Value| {
                    let spec = &volume["spec"];
                    let mut replicas = spec["record"]["replicas"].as_object().into_iter().flatten();
                    // A volume in use takes writes again only once the lost copy is out of the in-sync set.
                    let has_failed_over = spec["attachedNode"].is_null()
                        || is_other(&spec["attachedNode"]) && spec["record"]["replicas"][lost]["state"] != "InSync";
                    spec["claim"]["namespace"] == namespace
                        && (has_failed_over || !has_lost_pods)
                        && spec["claim"]["name"] == object
                        && volume["status"]["state"] != "Unavailable"
                        && replicas.any(|(node, replica)| node != lost && replica["state"] == "InSync")
                };
                any(engenho_harness::volumes::PATH, &has_copy).await
            }
            _ if !has_lost_pods => Ok(()),
            _ => {
                let serves = |pod: &Value| {
                    let metadata = &pod["metadata"];
                    let owner = metadata["ownerReferences"][0]["name"].as_str().unwrap_or_default();
                    let hash = metadata["labels"]["pod-template-hash"].as_str();
                    let mut conditions = pod["status"]["conditions"].as_array().into_iter().flatten();
                    owner == hash.map_or_else(|| object.to_owned(), |hash| format!("{object}-{hash}"))
                        && is_other(&pod["spec"]["nodeName"])
                        && metadata["deletionTimestamp"].is_null()
                        && conditions.any(|condition| condition["type"] == "Ready" && condition["status"] == "True")
                };
                any(&format!("/api/v1/namespaces/{namespace}/pods"), &serves).await
            }
        }
    }
}
