//! DaemonSets: one Pod on each node that fits.

mod backoff;
mod fit;
mod plan;

use std::sync::Arc;
use std::time::Duration;

use engenho_apimachinery::selector::Labels;
use engenho_apimachinery::selects;
use engenho_controller_runtime::{Cache, Change, ControlError, Frame, Key, Next, Reconciler, Watching, reference};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use crate::hands::Hands;
use crate::revisions::{self, Found, Owner};
use crate::{calm, claims, pods};
use backoff::Backoff;
use fit::{Fit, Wants};
use plan::{Row, Rows};

/// Keeps DaemonSets.
pub(crate) struct DaemonSets {
    frame: Frame,
    hands: Hands,
    backoff: Mutex<Backoff>,
}

impl DaemonSets {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            hands: Hands::new(frame, Self::NAME, "daemonset-controller"),
            backoff: Mutex::default(),
        }
    }

    async fn pods(&self, set: &DaemonSet) -> Result<Vec<Arc<Pod>>, ControlError> {
        let cache = &self.frame.cache;
        claims::of(cache, set, |_| true, |pod| takes(set, pod))
            .settle(&self.hands.objects, set)
            .await
    }

    async fn revisions(&self, set: &DaemonSet) -> Result<Vec<Arc<ControllerRevision>>, ControlError> {
        let cache = &self.frame.cache;
        let takes = |revision: &ControllerRevision| is_selected(set, revision.metadata.labels.as_ref());
        claims::of(cache, set, |_| true, takes)
            .settle(&self.hands.objects, set)
            .await
    }
}

fn is_selected(set: &DaemonSet, labels: Option<&Labels>) -> bool {
    set.spec.as_ref().is_some_and(|spec| selects!(&spec.selector, labels))
}

fn takes(set: &DaemonSet, pod: &Pod) -> bool {
    is_selected(set, pod.metadata.labels.as_ref())
}

/// The sets to which a change of a node matters. Most changes say only how the node is.
fn affected(change: &Change<Node>, cache: &Cache) -> Vec<Key> {
    let facts = |node: &Arc<Node>| {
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
    if change.before.as_ref().map(facts) == change.after.as_ref().map(facts) {
        return Vec::new();
    }
    let sets = cache.all::<DaemonSet>();
    let matters = |set: &&Arc<DaemonSet>| {
        let wants = Wants::new(set);
        let fit = |node: &Option<Arc<Node>>| node.as_ref().map_or(Fit::No, |node| wants.fit(node));
        fit(&change.before) != fit(&change.after)
    };
    sets.iter().filter(matters).map(|set| Key::of(&**set)).collect()
}

impl Reconciler for DaemonSets {
    const NAME: &'static str = "daemon-set-controller";

    fn watch(self: Arc<Self>, on: &Watching) {
        on.own::<DaemonSet>().reads::<ControllerRevision>();
        calm::pods_of::<DaemonSet>(on, |set| {
            set.status.as_ref().map_or(0, |status| status.desired_number_scheduled)
        });
        on.keys::<Node>(affected);
        on.keys::<Pod>(|change, cache| claims::takers::<Pod, DaemonSet>(change, cache, takes));
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        let cache = &self.frame.cache;
        let Some(set) = cache.get::<DaemonSet>(key) else {
            return Ok(Next::OnChange);
        };
        let Some(spec) = set.spec.as_ref().filter(|_| set.metadata.deletion_timestamp.is_none()) else {
            return Ok(Next::OnChange);
        };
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
        let present = match revisions::present(&self.hands, &*set, &owner, &mut all).await {
            Ok(Found::Present(revision)) => revision,
            Ok(Found::Taken(error)) => {
                let mut changed = DaemonSet::clone(&set);
                changed.status.get_or_insert_default().collision_count = Some(collisions.saturating_add(1));
                self.hands.objects.replace_status(&changed).await?;
                return Err(error);
            }
            Err(error) if error.is_namespace_ending() => return Ok(Next::OnChange),
            Err(error) => return Err(error),
        };
        let hash = hash_of(&present);
        let pods = self.pods(&set).await?;
        let now = self.frame.now_unix_ms();
        let wants = Wants::new(&set);
        let mut rows: Rows = cache
            .all::<Node>()
            .iter()
            .map(|node| (node_name(node), row(wants.fit(node))))
            .collect();
        plan::place(&mut rows, pods.iter().cloned());
        let plan = plan::plan(&set, &rows, hash, &mut self.backoff.lock(), now);

        for (kind, reason, message) in plan.told {
            self.hands.recorder.about(reference(&*set), kind, reason, message);
        }
        let new = plan.create.iter().map(|node| plan::new_pod(&set, hash, node)).collect();
        let (created, not_created) = self.hands.create(&*set, new).await;
        let not_deleted = self.hands.delete(&*set, &plan.delete).await;
        plan::place(&mut rows, created);
        let status = plan::status(&set, &rows, hash, now);
        if set.status.as_ref() != Some(&status) {
            let mut changed = DaemonSet::clone(&set);
            changed.status = Some(status);
            self.hands.objects.replace_status(&changed).await?;
        }
        if let Some(error) = not_created.or(not_deleted) {
            return Err(error);
        }
        let is_live = |revision: &ControllerRevision| {
            let other = hash_of(revision);
            other == hash || pods.iter().any(|pod| plan::is_updated(pod, other))
        };
        revisions::forget(&self.hands, &all, is_live, spec.revision_history_limit).await?;
        let min_ready_s = spec.min_ready_seconds.unwrap_or(0);
        let available = pods::next_available_ms(pods.iter().map(|pod| &**pod), min_ready_s, now);
        let wait = available.into_iter().chain(plan.look_again_ms).min();
        Ok(wait.map_or(Next::OnChange, |wait| Next::After(Duration::from_millis(wait))))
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

fn row(fit: Fit) -> Row {
    Row {
        fit: Some(fit),
        pods: Vec::new(),
    }
}
