//! Disruption controller: computes the status of PodDisruptionBudgets (PDBs), which limits evictions.

mod plan;
mod selector_index;
mod stale;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{
    ControlError, ControllerContext, EventRecorder, Key, Kind, Reconciler, Requeue, TypedClient, Watches, controller_of,
};
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Pod, ReplicationController};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;

use crate::events::record_events;
use crate::pods;
use crate::scales::{ScaleError, Scales, group_of};
use plan::{BudgetError, View};
pub(crate) use stale::StaleConditions;

/// Upstream's ServiceAccount for this controller.
const ACCOUNT: &str = "disruption-controller";
/// Delay that batches Pod changes into one reconcile.
const POD_DEBOUNCE: Duration = Duration::from_millis(20);

/// Maintains the status of PodDisruptionBudgets.
pub(crate) struct DisruptionController {
    context: ControllerContext,
    objects: TypedClient,
    recorder: EventRecorder,
    scales: Scales,
    members: Arc<selector_index::SelectorIndex>,
}

/// Error of calculating the expected number of Pods.
#[derive(Debug, thiserror::Error)]
enum ExpectedError {
    #[error("found no controllers for pod {0:?}")]
    NoController(String),
    #[error(transparent)]
    Scale(#[from] ScaleError),
    #[error(transparent)]
    Budget(#[from] BudgetError),
}

impl DisruptionController {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        let objects = context.client(ACCOUNT);
        Self {
            context: context.clone(),
            recorder: context.recorder(ACCOUNT),
            scales: Scales::new(objects.client().clone()),
            objects,
            members: Arc::default(),
        }
    }

    /// Returns the total desired replicas of the controllers of these Pods.
    async fn scale(&self, namespace: &str, all: &[Arc<Pod>]) -> Result<i32, ExpectedError> {
        // A Deployment may have several ReplicaSets but is counted once.
        let (mut known, mut scales) = (BTreeMap::new(), BTreeMap::new());
        for pod in all {
            let Some(owner) = controller_of(&pod.metadata) else {
                continue;
            };
            if known.insert(&owner.uid, ()).is_some() {
                continue;
            }
            let found = self.scale_of(namespace, owner).await?;
            let (uid, scale) = found.ok_or_else(|| ExpectedError::NoController(pods::name(pod).to_owned()))?;
            scales.insert(uid, scale);
        }
        Ok(scales.into_values().fold(0, i32::saturating_add))
    }

    /// Returns the UID and desired replicas of an owner, or of its Deployment for a ReplicaSet. Returns `None` if the
    /// owner no longer exists.
    async fn scale_of(&self, namespace: &str, owner: &OwnerReference) -> Result<Option<(String, i32)>, ScaleError> {
        let group = group_of(&owner.api_version);
        match (group, owner.kind.as_str()) {
            ("apps", "ReplicaSet") => {
                let Some(set) = self.owner::<ReplicaSet>(namespace, owner) else {
                    return Ok(None);
                };
                match controller_of(&set.metadata).filter(|above| above.kind == "Deployment") {
                    Some(above) => {
                        let deployment = self.owner::<Deployment>(namespace, above);
                        Ok(deployment.map(|found| (above.uid.clone(), wanted(found.spec.replicas))))
                    }
                    None => Ok(Some((owner.uid.clone(), wanted(set.spec.replicas)))),
                }
            }
            ("apps", "StatefulSet") => {
                let set = self.owner::<StatefulSet>(namespace, owner);
                Ok(set.map(|found| (owner.uid.clone(), wanted(found.spec.replicas))))
            }
            ("", "ReplicationController") => {
                let controller = self.owner::<ReplicationController>(namespace, owner);
                Ok(controller.map(|found| (owner.uid.clone(), wanted(found.spec.as_ref().and_then(|s| s.replicas)))))
            }
            _ => match self.scales.get(group, &owner.kind, namespace, &owner.name).await {
                Ok(scale) => Ok((scale.uid() == owner.uid).then(|| (owner.uid.clone(), scale.wanted()))),
                Err(error) if error.is_not_found() => Ok(None),
                Err(error) => Err(error),
            },
        }
    }

    fn owner<T: Kind>(&self, namespace: &str, owner: &OwnerReference) -> Option<Arc<T>> {
        let found = self.context.cache.get::<T>(&Key::new(namespace, &owner.name))?;
        (found.metadata().uid.as_ref() == Some(&owner.uid)).then_some(found)
    }

    async fn write(
        &self,
        budget: &PodDisruptionBudget,
        status: Option<PodDisruptionBudgetStatus>,
    ) -> Result<(), ControlError> {
        if status.is_some() {
            let mut changed = budget.clone();
            changed.status = status;
            self.objects.replace_status(&changed).await?;
        }
        Ok(())
    }

    async fn expect(&self, budget: &PodDisruptionBudget, pods: &[Arc<Pod>]) -> Result<plan::Plan, ExpectedError> {
        let namespace = budget.metadata.namespace.as_deref().unwrap_or_default();
        let scale = match budget.spec.as_ref().is_some_and(plan::needs_scale) {
            true => self.scale(namespace, pods).await?,
            false => 0,
        };
        let now = self.context.now_unix_ms();
        Ok(plan::plan(View {
            budget,
            pods,
            scale,
            now,
        })?)
    }
}

/// `replicas` defaults to 1.
fn wanted(replicas: Option<i32>) -> i32 {
    replicas.unwrap_or(1)
}

impl Reconciler for DisruptionController {
    const NAME: &'static str = ACCOUNT;
    const WORKERS: usize = 2;

    fn watch(self: Arc<Self>, on: &Watches) {
        on.reads::<Deployment>()
            .reads::<ReplicaSet>()
            .reads::<StatefulSet>()
            .reads::<ReplicationController>();
        let members = self.members.clone();
        on.cache()
            .subscribe::<PodDisruptionBudget>(move |change, cache| members.budget_changed(change, cache));
        on.for_kind::<PodDisruptionBudget>();
        let (queue, members) = (on.queue().clone(), self.members.clone());
        on.cache().subscribe::<Pod>(move |change, _| {
            for budget in members.pod_changed(change) {
                queue.add_after(budget, POD_DEBOUNCE);
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let Some(budget) = self.context.cache.get::<PodDisruptionBudget>(key) else {
            return Ok(Requeue::OnChange);
        };
        let selected = self.members.of(key);
        let selected: Vec<Arc<Pod>> = selected
            .iter()
            .filter_map(|key| self.context.cache.get::<Pod>(key))
            .collect();
        let plan = match self.expect(&budget, &selected).await {
            Ok(plan) => plan,
            Err(error) => {
                // Fail safe: allow no evictions rather than too many.
                let status = plan::fail_safe(&budget, &error.to_string(), self.context.now_unix_ms());
                if status.is_some() {
                    let message = format!("Failed to calculate the number of expected pods: {error}");
                    self.recorder
                        .warning(&*budget, "CalculateExpectedPodCountFailed", message);
                }
                self.write(&budget, status).await?;
                return match error {
                    ExpectedError::Scale(ScaleError::Api(error)) => Err(error),
                    _ => Ok(Requeue::OnChange),
                };
            }
        };
        self.write(&budget, plan.status).await?;
        record_events(&self.recorder, &*budget, plan.events);
        for pod in plan.undeleted {
            let message = format!("Pod was expected by PDB {key} to be deleted but it wasn't");
            self.recorder.warning(&*pod, "NotDeleted", message);
        }
        Ok(plan.wait_ms.map_or(Requeue::OnChange, |wait_ms| {
            Requeue::After(Duration::from_millis(wait_ms))
        }))
    }
}
