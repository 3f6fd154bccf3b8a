//! StatefulSet controller: Pods with stable identities and their own PersistentVolumeClaims.

mod identity;
mod plan;
mod storage;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selects;
use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, Watches};
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};

use crate::pod_control::{PodControl, event_message, slow_start};
use crate::revisions::{self, Choice, Owner, RevisionLookup};
use crate::{adoption, debounce, pods};
use plan::{Revision, Step, View};

/// The StatefulSet controller.
pub(crate) struct StatefulSets {
    context: ControllerContext,
    control: PodControl,
}

impl StatefulSets {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            control: PodControl::new(context, Self::NAME, Self::NAME),
        }
    }

    async fn pods(&self, set: &StatefulSet) -> Result<Vec<Arc<Pod>>, ControlError> {
        let cache = &self.context.cache;
        adoption::of(cache, set, |_| true, |pod| matches_selector(set, pod))
            .settle(&self.control.objects, set)
            .await
    }

    async fn revisions(&self, set: &StatefulSet) -> Result<Vec<Arc<ControllerRevision>>, ControlError> {
        let cache = &self.context.cache;
        let matches_selector =
            |revision: &ControllerRevision| selects!(&set.spec.selector, revision.metadata.labels.as_ref());
        adoption::of(cache, set, |_| true, matches_selector)
            .settle(&self.control.objects, set)
            .await
    }

    async fn act(&self, set: &StatefulSet, step: Step) -> Result<(), ControlError> {
        let objects = &self.control.objects;
        match step {
            Step::Create { claims, name, pod } => {
                for claim in claims {
                    let outcome = objects.create(&claim).await.map(drop);
                    let claim = claim.metadata.name.as_deref().unwrap_or_default();
                    self.record_event("Create", set, outcome, |verb, is_done| {
                        let link = if is_done { "" } else { "for " };
                        (format!("{verb} Claim {claim} {link}Pod {name}"), "success")
                    })?;
                }
                match pod {
                    Some(pod) => self.record_pod_event("Create", set, &name, objects.create(&pod).await.map(drop)),
                    None => Ok(()),
                }
            }
            Step::Relabel(pod) => {
                let name = pod.metadata.name.clone().unwrap_or_default();
                self.record_pod_event("Update", set, &name, objects.replace(&pod).await.map(drop))
            }
            Step::Own(owned) => {
                if owned.is_foreign {
                    let claim = owned.claim.metadata.name.as_deref().unwrap_or_default();
                    let message = format!(
                        "PersistentVolumeClaim {claim} is controlled by another owner; its retention policy is ignored"
                    );
                    self.control.recorder.warning(set, "ConflictingController", message);
                }
                objects.replace(&owned.claim).await.map(drop)
            }
            Step::Delete(pod) => {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                self.record_pod_event("Delete", set, name, adoption::delete(objects, &*pod).await)
            }
        }
    }

    fn record_pod_event(
        &self,
        verb: &'static str,
        set: &StatefulSet,
        pod: &str,
        outcome: Result<(), ControlError>,
    ) -> Result<(), ControlError> {
        self.record_event(verb, set, outcome, |verb, _| {
            (format!("{verb} Pod {pod}"), "successful")
        })
    }

    /// Records an operation's Event in upstream's wording. `what` returns the description and the word for success.
    fn record_event(
        &self,
        verb: &'static str,
        set: &StatefulSet,
        outcome: Result<(), ControlError>,
        what: impl Fn(&str, bool) -> (String, &'static str),
    ) -> Result<(), ControlError> {
        let (what, success) = what(&verb.to_lowercase(), outcome.is_ok());
        let name = identity::name(set);
        let (good, bad) = match verb {
            "Create" => ("SuccessfulCreate", "FailedCreate"),
            "Update" => ("SuccessfulUpdate", "FailedUpdate"),
            _ => ("SuccessfulDelete", "FailedDelete"),
        };
        match &outcome {
            Ok(()) => {
                let message = format!("{what} in StatefulSet {name} {success}");
                self.control.recorder.normal(set, good, message);
            }
            // No Event for a conflict or a terminating namespace.
            Err(error) if error.is_conflict() || error.is_namespace_terminating() => {}
            Err(error) => {
                let message = format!("{what} in StatefulSet {name} failed error: {}", event_message(error));
                self.control.recorder.warning(set, bad, message);
            }
        }
        outcome
    }

    /// Performs all steps: serially if ordered, otherwise concurrently with deletions last.
    async fn act_all(&self, set: &StatefulSet, is_ordered: bool, steps: Vec<Step>) -> Result<(), ControlError> {
        if is_ordered {
            for step in steps {
                self.act(set, step).await?;
            }
            return Ok(());
        }
        let (last, first): (Vec<_>, Vec<_>) = steps.into_iter().partition(|step| matches!(step, Step::Delete(_)));
        let outcomes = slow_start(first, |step| self.act(set, step)).await;
        outcomes.into_iter().collect::<Result<(), _>>()?;
        let outcomes = join_all(last.into_iter().map(|step| self.act(set, step))).await;
        outcomes.into_iter().collect()
    }
}

fn matches_selector(set: &StatefulSet, pod: &Pod) -> bool {
    identity::ordinal(set, pod).is_some() && selects!(&set.spec.selector, pod.metadata.labels.as_ref())
}

impl Reconciler for StatefulSets {
    const NAME: &'static str = "statefulset-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<StatefulSet>();
        debounce::pods_of::<StatefulSet>(on, |set| set.spec.replicas.unwrap_or(1));
        on.reads::<PersistentVolumeClaim>().reads::<ControllerRevision>();
        on.watches::<Pod>(|change, cache| adoption::adopters::<Pod, StatefulSet>(change, cache, matches_selector));
        // A Pod may be waiting for a leftover claim to be deleted.
        on.watches::<PersistentVolumeClaim>(|change, cache| {
            let (Some(claim), None) = (&change.before, &change.after) else {
                return Vec::new();
            };
            let sets = cache.in_namespace::<StatefulSet>(&change.key.namespace);
            let labels = claim.metadata.labels.as_ref();
            let mine = sets.iter().filter(|set| selects!(&set.spec.selector, labels));
            mine.map(|set| Key::of(&**set)).collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let Some(set) = cache.get::<StatefulSet>(key) else {
            return Ok(Requeue::OnChange);
        };
        let spec = &set.spec;
        storage::check_size(spec).map_err(|what| ControlError::Other { what })?;
        let mut all = self.revisions(&set).await?;
        let pods = self.pods(&set).await?;
        let status = set.status.as_ref();
        let owner = Owner {
            metadata: &set.metadata,
            template: &spec.template,
            collisions: status.and_then(|status| status.collision_count).unwrap_or(0),
            hash_label: "controller.kubernetes.io/hash",
        };
        let is_terminating = set.metadata.deletion_timestamp.is_some();
        if is_terminating && !matches!(revisions::choose(&all, &spec.template), Choice::Keep(_)) {
            // A terminating StatefulSet gets no new revisions.
            return Ok(Requeue::OnChange);
        }
        let update = match revisions::present(&self.control, &*set, &owner, &mut all).await {
            Ok(RevisionLookup::Present(revision)) => revision,
            Ok(RevisionLookup::NameCollision(error)) => {
                let mut changed = StatefulSet::clone(&set);
                changed.status.get_or_insert_default().collision_count = Some(owner.collisions.saturating_add(1));
                self.control.objects.replace_status(&changed).await?;
                return Err(error);
            }
            Err(error) if error.is_namespace_terminating() => return Ok(Requeue::OnChange),
            Err(error) => return Err(error),
        };
        let name = |revision: &ControllerRevision| revision.metadata.name.clone().unwrap_or_default();
        let update_name = name(&update);
        let had = status.and_then(|status| status.current_revision.as_deref());
        let current = all.iter().find(|revision| revision.metadata.name.as_deref() == had);
        let current_template = current.and_then(|revision| revisions::template(revision));
        let (current_name, current_template) = match (current, &current_template) {
            (Some(revision), Some(template)) => (name(revision), template),
            _ => (update_name.clone(), &spec.template),
        };
        let now = self.context.now_unix_ms();
        let plan = plan::plan(View {
            set: &set,
            current: Revision {
                name: &current_name,
                template: current_template,
            },
            update: Revision {
                name: &update_name,
                template: &spec.template,
            },
            pods: &pods,
            claim: &|name| cache.get::<PersistentVolumeClaim>(&Key::new(&key.namespace, name)),
            features: self.control.objects.features(),
            now_unix_ms: now,
        });
        let outcome = self.act_all(&set, plan.is_ordered, plan.steps).await;
        let outcome = outcome.or_else(|error| {
            if error.is_namespace_terminating() {
                Ok(())
            } else {
                Err(error)
            }
        });
        if status != Some(&plan.status) {
            let mut changed = StatefulSet::clone(&set);
            changed.status = Some(plan.status);
            self.control.objects.replace_status(&changed).await?;
        }
        outcome?;
        if !is_terminating {
            let is_live = |revision: &ControllerRevision| {
                let name = revision.metadata.name.as_deref().unwrap_or_default();
                [&current_name, &update_name].into_iter().any(|live| live == name)
                    || pods.iter().any(|pod| identity::revision(pod) == name)
            };
            revisions::truncate_history(&self.control, &all, is_live, spec.revision_history_limit).await?;
        }
        let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
        let wait = pods::next_available_ms(pods.iter().map(|pod| &**pod), min_ready_s, now);
        Ok(wait.map_or(Requeue::OnChange, |wait| Requeue::After(Duration::from_millis(wait))))
    }
}
