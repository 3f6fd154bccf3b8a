//! The execution of a plan: it creates the Restores and the claims, and leads the Restores through their pauses.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use engenho_apimachinery::claims::named_in;
use engenho_apimachinery::json::uid;
use engenho_client::{Api, Client, Patch, only_uid};
use engenho_volume_backup::restore::request::{self, Pause, Phase};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::plan::{Progress, TAKEN, Taken};
use crate::{Action, ClaimPlan, Origin, Plan, call, core_path, list};

const POLL: Duration = Duration::from_millis(250);
/// Time without progress after which the command gives up, unless a node is transferring data.
const STALL_MAX: Duration = Duration::from_secs(600);
const TRANSFER_MAX: Duration = Duration::from_secs(48 * 3600);
/// Time for which the API may fail, as during a change of leader.
const OUTAGE_MAX: Duration = Duration::from_secs(60);
/// Time for a pod that uses a new claim to appear, and to be scheduled. The claim is then filled without one.
const POD_DELAY: Duration = Duration::from_secs(3);
const SCHEDULING_DELAY: Duration = Duration::from_secs(30);
const NOTICE_DELAY: Duration = Duration::from_secs(5);

struct Run<'a> {
    client: &'a Client,
    namespace: &'a str,
    progress: &'a dyn Fn(&str),
}

impl Plan {
    fn run<'a>(&'a self, client: &'a Client, progress: &'a dyn Fn(&str)) -> Run<'a> {
        Run {
            client,
            namespace: &self.namespace,
            progress,
        }
    }

    fn with_action(&self, actions: &[Action]) -> Vec<&ClaimPlan> {
        self.claims
            .iter()
            .filter(|claim| actions.contains(&claim.action))
            .collect()
    }

    /// Prepares the data of all claims that are replaced, and only then stops their pods. They stay stopped until
    /// [`Self::finish`]. It then creates the missing claims, on which no pod starts before their data is whole.
    pub async fn begin(&self, client: &Client, progress: &dyn Fn(&str)) -> Result<()> {
        let run = self.run(client, progress);
        let replaced = self.with_action(&[Action::Replace]);
        let staged = async {
            for claim in &replaced {
                run.create(claim).await?;
            }
            let is_staged = |phase: Phase| phase == Phase::Staged || phase.stops_pods();
            run.wait(&replaced, &is_staged).await
        };
        let staged = Box::pin(staged).await;
        staged.context("failed to prepare the data, so this command has stopped no pod and replaced no data")?;
        for claim in &replaced {
            run.patch(claim, json!({"spec": {"pauseBefore": Pause::Start}})).await?;
        }
        Box::pin(run.wait(&replaced, &|phase| matches!(phase, Phase::Stopped | Phase::Starting))).await?;
        for claim in self.with_action(&[Action::Create, Action::CreateEmpty, Action::Leave]) {
            run.create(claim).await?;
        }
        Ok(())
    }

    /// Lets the stopped pods start, and waits until every claim has its data.
    pub async fn finish(&self, client: &Client, progress: &dyn Fn(&str)) -> Result<()> {
        let run = self.run(client, progress);
        for claim in self.with_action(&[Action::Replace]) {
            let metadata = json!({"annotations": {request::LEFT_PODS: claim.steps.left_pods.join(",")}});
            run.patch(claim, json!({"metadata": metadata, "spec": {"pauseBefore": null}}))
                .await?;
        }
        Box::pin(run.wait(&self.with_action(&[Action::Replace, Action::Create]), &|_| false)).await?;
        // Until here, they tell a repeated command what is done.
        for claim in self.claims.iter().filter(|claim| claim.source.is_some()) {
            run.record_taken(claim).await?;
            run.delete(claim, None).await?;
        }
        Ok(())
    }
}

impl Run<'_> {
    fn restores(&self) -> Api<Value> {
        self.client.dynamic(&request::path(self.namespace))
    }

    fn claims(&self) -> Api<Value> {
        self.client
            .dynamic(&core_path(self.namespace, "persistentvolumeclaims"))
    }

    /// Marks a claim that has got kept data.
    async fn record_taken(&self, claim: &ClaimPlan) -> Result<()> {
        let Some(source) = claim.source.clone().filter(|it| matches!(it.origin, Origin::Kept(_))) else {
            return Ok(());
        };
        let action = format!("record the source of the claim {}", claim.name);
        let claim_uid = uid(&call(&action, self.claims().get(&claim.name)).await?).to_owned();
        let taken = json!(Taken { claim_uid, source }).to_string();
        let patch = json!({"metadata": {"annotations": {TAKEN: taken}}});
        call(&action, self.claims().patch(&claim.name, Patch::Merge(&patch)))
            .await
            .map(drop)
    }

    async fn delete(&self, claim: &ClaimPlan, uid: Option<String>) -> Result<()> {
        let options = only_uid(uid);
        let deletion = async {
            match self.restores().delete(&claim.restore_name(), &options).await {
                Err(error) if error.code() == Some(404) => Ok(()),
                deleted => deleted,
            }
        };
        call("delete a Restore", deletion).await
    }

    async fn create(&self, claim: &ClaimPlan) -> Result<()> {
        let steps = &claim.steps;
        if steps.superseded.is_some() {
            self.delete(claim, steps.superseded.clone()).await?;
        }
        if let Some(restore) = &steps.restore {
            let action = format!("create the Restore of the claim {}", claim.name);
            call(&action, self.restores().create(restore)).await?;
        }
        if let Some(object) = &steps.claim {
            call(
                &format!("create the claim {}", claim.name),
                self.claims().create(object),
            )
            .await?;
        }
        Ok(())
    }

    async fn patch(&self, claim: &ClaimPlan, patch: Value) -> Result<()> {
        let action = format!("update the Restore of the claim {}", claim.name);
        let name = claim.restore_name();
        call(&action, self.restores().patch(&name, Patch::Merge(&patch)))
            .await
            .map(drop)
    }

    /// Lists the Restores, and outlasts a short failure of the API.
    async fn read(&self) -> Result<Vec<Value>> {
        let start = Instant::now();
        loop {
            match list(self.client, &request::path(self.namespace)).await {
                Err(_) if start.elapsed() < OUTAGE_MAX => sleep(POLL * 4).await,
                listed => return listed,
            }
        }
    }

    /// Waits until the Restore of each claim is complete, or has a phase that `is_enough`.
    async fn wait(&self, claims: &[&ClaimPlan], is_enough: &dyn Fn(Phase) -> bool) -> Result<()> {
        let start = Instant::now();
        let mut changed = start;
        let mut seen = BTreeMap::new();
        let mut open = claims.to_vec();
        while !open.is_empty() {
            let restores = self.read().await?;
            let mut limit = STALL_MAX;
            for claim in std::mem::take(&mut open) {
                let name = &claim.name;
                let restore = restores
                    .iter()
                    .find(|it| it["metadata"]["name"] == claim.restore_name());
                let restore = restore
                    .with_context(|| format!("the Restore of the claim {name} was deleted: repeat the command"))?;
                let Progress { phase, reason, message } = Progress::of(restore);
                if Progress::of(restore).has_failed() {
                    bail!("failed to restore the claim {name}: {message}");
                }
                let (last, since, is_said) = seen.entry(name).or_insert((String::new(), start, true));
                if last != message {
                    changed = Instant::now();
                    (*last, *since, *is_said) = (message.to_owned(), changed, reason == "Paused");
                }
                // The other reasons last a moment, and are of interest only if they stay.
                if !*is_said && (matches!(reason, "Running" | "Completed") || since.elapsed() > NOTICE_DELAY) {
                    (self.progress)(&format!("claim {name}: {message}"));
                    *is_said = true;
                }
                if matches!(reason, "Running" | "Queued") {
                    limit = TRANSFER_MAX;
                }
                if reason == "WaitForFirstConsumer" && restore["spec"]["preferredNode"].is_null() {
                    self.start_unused(claim, start.elapsed()).await?;
                }
                if phase != Phase::Completed && !is_enough(phase) {
                    open.push(claim);
                }
            }
            let Some(first) = open.first() else { break };
            ensure!(
                changed.elapsed() < limit,
                "the restore of the claim {} has not ended in time: see `engenho status`, and repeat the command",
                first.name
            );
            sleep(POLL).await;
        }
        Ok(())
    }

    /// Starts the restore of a new claim for which the scheduler chooses no node.
    async fn start_unused(&self, claim: &ClaimPlan, waited: Duration) -> Result<()> {
        if waited < POD_DELAY {
            return Ok(());
        }
        let pods = list(self.client, &core_path(self.namespace, "pods")).await?;
        let is_used = pods
            .iter()
            .any(|pod| named_in(&pod["spec"]).any(|used| used == claim.name));
        if waited < SCHEDULING_DELAY && is_used {
            return Ok(());
        }
        let node = claim.source.as_ref().map_or("", |source| &source.node);
        self.patch(claim, json!({"spec": {"preferredNode": node}})).await
    }
}
