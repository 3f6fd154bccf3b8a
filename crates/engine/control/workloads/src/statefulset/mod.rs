//! StatefulSets: Pods with names, numbers and volumes of their own.

mod identity;
mod plan;
mod storage;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selects;
use engenho_controller_runtime::{ControlError, Frame, Key, Next, Reconciler, Watching};
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::hands::{Hands, said, slowly};
use crate::revisions::{self, Choice, Found, Owner};
use crate::{calm, claims, pods};
use plan::{Revision, Step, View};

/// Keeps StatefulSets.
pub(crate) struct StatefulSets {
    frame: Frame,
    hands: Hands,
}

impl StatefulSets {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            hands: Hands::new(frame, Self::NAME, Self::NAME),
        }
    }

    async fn pods(&self, set: &StatefulSet) -> Result<Vec<Arc<Pod>>, ControlError> {
        let cache = &self.frame.cache;
        claims::of(cache, set, |_| true, |pod| takes(set, pod))
            .settle(&self.hands.objects, set)
            .await
    }

    async fn revisions(&self, set: &StatefulSet) -> Result<Vec<Arc<ControllerRevision>>, ControlError> {
        let cache = &self.frame.cache;
        let takes = |revision: &ControllerRevision| selects!(selector(set), revision.metadata.labels.as_ref());
        claims::of(cache, set, |_| true, takes)
            .settle(&self.hands.objects, set)
            .await
    }

    async fn act(&self, set: &StatefulSet, step: Step) -> Result<(), ControlError> {
        let objects = &self.hands.objects;
        match step {
            Step::Create { claims, name, pod } => {
                for claim in claims {
                    let outcome = objects.create(&claim).await.map(drop);
                    let claim = claim.metadata.name.as_deref().unwrap_or_default();
                    self.tell("Create", set, outcome, |verb, is_done| {
                        let link = if is_done { "" } else { "for " };
                        (format!("{verb} Claim {claim} {link}Pod {name}"), "success")
                    })?;
                }
                match pod {
                    Some(pod) => self.tell_of("Create", set, &name, objects.create(&pod).await.map(drop)),
                    None => Ok(()),
                }
            }
            Step::Relabel(pod) => {
                let name = pod.metadata.name.clone().unwrap_or_default();
                self.tell_of("Update", set, &name, objects.replace(&pod).await.map(drop))
            }
            Step::Own(owned) => {
                if owned.is_foreign {
                    let claim = owned.claim.metadata.name.as_deref().unwrap_or_default();
                    let message = format!(
                        "PersistentVolumeClaim {claim} is controlled by another owner; its retention policy is ignored"
                    );
                    self.hands.recorder.warning(set, "ConflictingController", message);
                }
                objects.replace(&owned.claim).await.map(drop)
            }
            Step::Delete(pod) => {
                let name = pod.metadata.name.as_deref().unwrap_or_default();
                self.tell_of("Delete", set, name, claims::delete(objects, &*pod).await)
            }
        }
    }

    fn tell_of(
        &self,
        verb: &'static str,
        set: &StatefulSet,
        pod: &str,
        outcome: Result<(), ControlError>,
    ) -> Result<(), ControlError> {
        self.tell(verb, set, outcome, |verb, _| {
            (format!("{verb} Pod {pod}"), "successful")
        })
    }

    /// Tells users how something went, in upstream's words: `what` gives what was done to what, and the word for success.
    fn tell(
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
                self.hands.recorder.normal(set, good, message);
            }
            // Somebody was faster, or the namespace is about to go: nothing that a user has to know.
            Err(error) if error.is_conflict() || error.is_namespace_ending() => {}
            Err(error) => {
                let message = format!("{what} in StatefulSet {name} failed error: {}", said(error));
                self.hands.recorder.warning(set, bad, message);
            }
        }
        outcome
    }

    /// Takes all steps: one by one if their order counts, else many at a time, but deletions last.
    async fn act_all(&self, set: &StatefulSet, is_ordered: bool, steps: Vec<Step>) -> Result<(), ControlError> {
        if is_ordered {
            for step in steps {
                self.act(set, step).await?;
            }
            return Ok(());
        }
        let (last, first): (Vec<_>, Vec<_>) = steps.into_iter().partition(|step| matches!(step, Step::Delete(_)));
        let outcomes = slowly(first, |step| self.act(set, step)).await;
        outcomes.into_iter().collect::<Result<(), _>>()?;
        let outcomes = join_all(last.into_iter().map(|step| self.act(set, step))).await;
        outcomes.into_iter().collect()
    }
}

static EVERYTHING: LabelSelector = LabelSelector {
    match_expressions: None,
    match_labels: None,
};

fn selector(set: &StatefulSet) -> &LabelSelector {
    set.spec.as_ref().map_or(&EVERYTHING, |spec| &spec.selector)
}

fn takes(set: &StatefulSet, pod: &Pod) -> bool {
    identity::ordinal(set, pod).is_some() && selects!(selector(set), pod.metadata.labels.as_ref())
}

impl Reconciler for StatefulSets {
    const NAME: &'static str = "statefulset-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<StatefulSet>();
        calm::pods_of::<StatefulSet>(on, |set| set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1));
        on.reads::<PersistentVolumeClaim>().reads::<ControllerRevision>();
        on.keys::<Pod>(|change, cache| claims::takers::<Pod, StatefulSet>(change, cache, takes));
        // A claim that is gone may have been what a Pod waited for.
        on.keys::<PersistentVolumeClaim>(|change, cache| {
            let (Some(claim), None) = (&change.before, &change.after) else {
                return Vec::new();
            };
            let sets = cache.within::<StatefulSet>(&change.key.namespace);
            let labels = claim.metadata.labels.as_ref();
            let mine = sets.iter().filter(|set| selects!(selector(set), labels));
            mine.map(|set| Key::of(&**set)).collect()
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let Some(set) = cache.get::<StatefulSet>(key) else {
            return Ok(Next::OnChange);
        };
        let Some(spec) = set.spec.as_ref() else {
            return Ok(Next::OnChange);
        };
        let mut all = self.revisions(&set).await?;
        let pods = self.pods(&set).await?;
        let status = set.status.as_ref();
        let owner = Owner {
            metadata: &set.metadata,
            template: &spec.template,
            collisions: status.and_then(|status| status.collision_count).unwrap_or(0),
            hash_label: "controller.kubernetes.io/hash",
        };
        let is_ending = set.metadata.deletion_timestamp.is_some();
        if is_ending && !matches!(revisions::choose(&all, &spec.template), Choice::Keep(_)) {
            // A set that goes gets no new revisions.
            return Ok(Next::OnChange);
        }
        let update = match revisions::present(&self.hands, &*set, &owner, &mut all).await {
            Ok(Found::Present(revision)) => revision,
            Ok(Found::Taken(error)) => {
                let mut changed = StatefulSet::clone(&set);
                changed.status.get_or_insert_default().collision_count = Some(owner.collisions.saturating_add(1));
                self.hands.objects.replace_status(&changed).await?;
                return Err(error);
            }
            Err(error) if error.is_namespace_ending() => return Ok(Next::OnChange),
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
        let now = self.frame.now_unix_ms();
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
            now_unix_ms: now,
        });
        let outcome = self.act_all(&set, plan.is_ordered, plan.steps).await;
        let outcome = outcome.or_else(|error| {
            if error.is_namespace_ending() {
                Ok(())
            } else {
                Err(error)
            }
        });
        if status != Some(&plan.status) {
            let mut changed = StatefulSet::clone(&set);
            changed.status = Some(plan.status);
            self.hands.objects.replace_status(&changed).await?;
        }
        outcome?;
        if !is_ending {
            let is_live = |revision: &ControllerRevision| {
                let name = revision.metadata.name.as_deref().unwrap_or_default();
                [&current_name, &update_name].into_iter().any(|live| live == name)
                    || pods.iter().any(|pod| identity::revision(pod) == name)
            };
            revisions::forget(&self.hands, &all, is_live, spec.revision_history_limit).await?;
        }
        let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
        let wait = pods::next_available_ms(pods.iter().map(|pod| &**pod), min_ready_s, now);
        Ok(wait.map_or(Next::OnChange, |wait| Next::After(Duration::from_millis(wait))))
    }
}
