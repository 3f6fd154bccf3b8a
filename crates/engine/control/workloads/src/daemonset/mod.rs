//! DaemonSet controller: runs one Pod on each eligible node.

mod backoff;
mod fit;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selector::Labels;
use engenho_apimachinery::selects;
use engenho_controller_runtime::{
    Cache, Change, ControlError, ControllerContext, Key, Reconciler, Requeue, Watches, reference,
};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;
use serde_json::json;

use crate::pod_control::PodControl;
use crate::revisions::{self, Owner, RevisionLookup};
use crate::{adoption, debounce, pods};
use backoff::Backoff;
use fit::{Fit, NodeRequirements};
use plan::{NodeMap, NodePods};

/// The DaemonSet controller.
pub(crate) struct DaemonSets {
    context: ControllerContext,
    control: PodControl,
    backoff: Mutex<Backoff>,
}

impl DaemonSets {
    pub(crate) fn new(context: &ControllerContext) -> Self {
        Self {
            context: context.clone(),
            control: PodControl::new(context, Self::NAME, "daemonset-controller"),
            backoff: Mutex::default(),
        }
    }

    async fn pods(&self, set: &DaemonSet) -> Result<Vec<Arc<Pod>>, ControlError> {
        let cache = &self.context.cache;
        adoption::of(cache, set, |_| true, |pod| matches_selector(set, pod))
            .settle(&self.control.objects, set)
            .await
    }

    async fn revisions(&self, set: &DaemonSet) -> Result<Vec<Arc<ControllerRevision>>, ControlError> {
        let cache = &self.context.cache;
        let matches_selector = |revision: &ControllerRevision| is_selected(set, revision.metadata.labels.as_ref());
        adoption::of(cache, set, |_| true, matches_selector)
            .settle(&self.control.objects, set)
            .await
    }

    /// Deletes other revisions of the current template, such as restored ones. Their Pods are up to date, so they get
    /// the hash of `present` first.
    async fn delete_duplicates(
        &self,
        set: &DaemonSet,
        present: &ControllerRevision,
        all: &mut Vec<Arc<ControllerRevision>>,
        pods: &mut [Arc<Pod>],
    ) -> Result<(), ControlError> {
        let objects = &self.control.objects;
        let is_duplicate = |revision: &mut Arc<ControllerRevision>| {
            revision.metadata.name != present.metadata.name
                && revisions::template(revision).as_ref() == Some(&set.spec.template)
        };
        let duplicates: Vec<_> = all.extract_if(.., is_duplicate).collect();
        for duplicate in duplicates {
            for pod in pods.iter_mut().filter(|pod| plan::is_updated(pod, hash_of(&duplicate))) {
                let patch = json!({"metadata": {"uid": pod.metadata.uid, "labels": {(plan::HASH): hash_of(present)}}});
                *pod = Arc::new(objects.merge(&Key::of(&**pod), "", &patch).await?);
            }
            adoption::delete(objects, &*duplicate).await?;
        }
        Ok(())
    }
}

fn is_selected(set: &DaemonSet, labels: Option<&Labels>) -> bool {
    selects!(&set.spec.selector, labels)
}

fn matches_selector(set: &DaemonSet, pod: &Pod) -> bool {
    is_selected(set, pod.metadata.labels.as_ref())
}

/// Returns the DaemonSets that a Node change affects. Most changes are status updates and affect none.
fn affected(change: &Change<Node>, cache: &Cache) -> Vec<Key> {
    let relevant = |node: &Arc<Node>| {
        let taints = node
            .spec
            .as_ref()
            .and_then(|spec| spec.taints.clone())
            .unwrap_or_default();
        let taints: Vec<_> = taints
            .into_iter()
            .map(|taint| (taint.key, taint.value, taint.effect))
            .collect();
        (node.metadata.labels.clone(), taints)
    };
    if change.before.as_ref().map(relevant) == change.after.as_ref().map(relevant) {
        return Vec::new();
    }
    let sets = cache.all::<DaemonSet>();
    let matters = |set: &&Arc<DaemonSet>| {
        let wants = NodeRequirements::new(set);
        let fit = |node: &Option<Arc<Node>>| node.as_ref().map_or(Fit::No, |node| wants.fit(node));
        fit(&change.before) != fit(&change.after)
    };
    sets.iter().filter(matters).map(|set| Key::of(&**set)).collect()
}

impl Reconciler for DaemonSets {
    const NAME: &'static str = "daemon-set-controller";

    fn watch(self: Arc<Self>, on: &Watches) {
        on.for_kind::<DaemonSet>().owned_by::<ControllerRevision, DaemonSet>();
        debounce::pods_of::<DaemonSet>(on, |set| {
            set.status.as_ref().map_or(0, |status| status.desired_number_scheduled)
        });
        on.watches::<Node>(affected);
        on.watches::<Pod>(|change, cache| adoption::adopters::<Pod, DaemonSet>(change, cache, matches_selector));
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        let cache = &self.context.cache;
        let Some(set) = cache.get::<DaemonSet>(key) else {
            return Ok(Requeue::OnChange);
        };
        cache.check_children_readable::<Pod>(key)?;
        if set.metadata.deletion_timestamp.is_some() {
            return Ok(Requeue::OnChange);
        }
        let spec = &set.spec;
        let mut all = self.revisions(&set).await?;
        let collisions = set
            .status
            .as_ref()
            .and_then(|status| status.collision_count)
            .unwrap_or(0);
        let owner = Owner {
            metadata: &set.metadata,
            template: &spec.template,
            collisions,
            hash_label: plan::HASH,
        };
        let present = match revisions::present(&self.control, &*set, &owner, &mut all).await {
            Ok(RevisionLookup::Present(revision)) => revision,
            Ok(RevisionLookup::NameCollision(error)) => {
                let mut changed = DaemonSet::clone(&set);
                changed.status.get_or_insert_default().collision_count = Some(collisions.saturating_add(1));
                self.control.objects.replace_status(&changed).await?;
                return Err(error);
            }
            Err(error) if error.is_namespace_terminating() => return Ok(Requeue::OnChange),
            Err(error) => return Err(error),
        };
        let hash = hash_of(&present);
        let mut pods = self.pods(&set).await?;
        self.delete_duplicates(&set, &present, &mut all, &mut pods).await?;
        let now = self.context.now_unix_ms();
        let wants = NodeRequirements::new(&set);
        let mut rows: NodeMap = cache
            .all::<Node>()
            .iter()
            .map(|node| (node_name(node), row(wants.fit(node))))
            .collect();
        plan::place(&mut rows, pods.iter().cloned());
        let plan = plan::plan(&set, &rows, hash, &mut self.backoff.lock(), now);

        for (kind, reason, message) in plan.events {
            self.control.recorder.record(reference(&*set), kind, reason, message);
        }
        let new = (0..plan.create.len()).map(|at| plan::new_pod(&set, hash, &plan.create[at]));
        let (created, not_created) = self.control.create(&*set, new).await;
        let not_deleted = self.control.delete(&*set, &plan.delete).await;
        plan::place(&mut rows, created);
        let status = plan::status(&set, &rows, hash, now);
        if set.status.as_ref() != Some(&status) {
            let mut changed = DaemonSet::clone(&set);
            changed.status = Some(status);
            self.control.objects.replace_status(&changed).await?;
        }
        if let Some(error) = not_created.or(not_deleted) {
            return Err(error);
        }
        let is_live = |revision: &ControllerRevision| {
            let other = hash_of(revision);
            other == hash || pods.iter().any(|pod| plan::is_updated(pod, other))
        };
        revisions::truncate_history(&self.control, &all, is_live, spec.revision_history_limit).await?;
        let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
        let available = pods::next_available_ms(pods.iter().map(|pod| &**pod), min_ready_s, now);
        let wait = available.into_iter().chain(plan.requeue_ms).min();
        Ok(wait.map_or(Requeue::OnChange, |wait| Requeue::After(Duration::from_millis(wait))))
    }
}

fn hash_of(revision: &ControllerRevision) -> &str {
    let labels = revision.metadata.labels.as_ref();
    labels
        .and_then(|labels| labels.get(plan::HASH))
        .map(String::as_str)
        .unwrap_or_default()
}

fn node_name(node: &Node) -> String {
    node.metadata.name.clone().unwrap_or_default()
}

fn row(fit: Fit) -> NodePods {
    NodePods {
        fit: Some(fit),
        pods: Vec::new(),
    }
}
