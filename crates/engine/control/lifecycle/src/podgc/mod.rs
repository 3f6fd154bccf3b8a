//! Pod garbage collector (PodGC): force-deletes Pods on missing or out-of-service nodes, terminating unscheduled Pods,
//! and terminated Pods above the threshold.
//!
//! A queue key is a Pod, a node (no namespace), or the empty key, which stands for all terminated Pods.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, ControllerContext, Key, Reconciler, Requeue, TypedClient, Watches};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use self::plan::{Cause, QUARANTINE_MS, Rank, TERMINATED_MAX};
use crate::pods;

/// The pod garbage collector.
pub(crate) struct PodCollector {
    context: ControllerContext,
    objects: TypedClient,
    /// Terminated Pods in deletion order.
    ended: Arc<Mutex<BTreeSet<Rank>>>,
    terminated_max: usize,
    /// Missing nodes that still have Pods, with the time they were first found missing, in Unix milliseconds.
    missing: Mutex<BTreeMap<Arc<str>, u64>>,
}

impl PodCollector {
    pub(crate) fn new(context: &ControllerContext, terminated_max: Option<usize>) -> Self {
        Self {
            context: context.clone(),
            objects: context.client(Self::NAME),
            ended: Arc::default(),
            terminated_max: match terminated_max.unwrap_or(TERMINATED_MAX) {
                0 => usize::MAX,
                count => count,
            },
            missing: Mutex::default(),
        }
    }

    async fn end(&self, pod: &Pod, cause: Option<Cause>) -> Result<(), ControlError> {
        let name = cause.map(|cause| format!("{cause:?}"));
        tracing::info!(pod = %Key::of(pod), cause = name, "force-deleting pod");
        if let Some(patch) = plan::failure(pod, cause, self.context.now_unix_ms()) {
            pods::patch_status(&self.objects, pod, &patch).await?;
        }
        pods::delete(&self.objects, pod, Some(0)).await
    }

    /// Deletes the oldest terminated Pods above the threshold.
    async fn ended(&self) -> Result<Requeue, ControlError> {
        let surplus: Vec<Key> = {
            let ended = self.ended.lock();
            let surplus = ended.len().saturating_sub(self.terminated_max);
            ended
                .iter()
                .take(surplus)
                .map(|rank| Key::new(&rank.namespace, &rank.name))
                .collect()
        };
        let surplus: Vec<Arc<Pod>> = surplus
            .iter()
            .filter_map(|key| self.context.cache.get::<Pod>(key))
            .collect();
        // Skip Pods that are already deleted and only wait for finalizers.
        let surplus = surplus
            .into_iter()
            .filter(|pod| pod.metadata.deletion_timestamp.is_none())
            .collect();
        pods::each(
            "terminated pods",
            surplus,
            |pod| async move { self.end(&pod, None).await },
        )
        .await?;
        Ok(Requeue::OnChange)
    }

    async fn node(&self, name: &Arc<str>) -> Result<Requeue, ControlError> {
        let key = Key::new("", name);
        self.context.cache.check_readable::<Node>(&key)?;
        let node = self.context.cache.get::<Node>(&key);
        let on_it = self.context.cache.by_index::<Pod>(name);
        let mut is_missed = false;
        if node.is_some() || on_it.is_empty() {
            self.missing.lock().remove(name);
        } else {
            let now = self.context.now_unix_ms();
            let since = *self.missing.lock().entry(name.clone()).or_insert(now);
            let missing_ms = now.saturating_sub(since);
            if missing_ms < QUARANTINE_MS {
                return Ok(Requeue::After(Duration::from_millis(QUARANTINE_MS - missing_ms)));
            }
            is_missed = true;
        }
        let to_end = |pod: Arc<Pod>| plan::cause(&pod, node.as_deref(), is_missed).map(|cause| (pod, cause));
        let to_end = on_it.into_iter().filter_map(to_end).collect();
        let end = |(pod, cause): (Arc<Pod>, Cause)| async move { self.end(&pod, Some(cause)).await };
        pods::each("pods on a missing or out-of-service node", to_end, end).await?;
        Ok(Requeue::OnChange)
    }
}

impl Reconciler for PodCollector {
    const NAME: &'static str = "pod-garbage-collector";

    fn watch(self: Arc<Self>, on: &Watches) {
        let ended = self.ended.clone();
        let terminated_max = self.terminated_max;
        on.watches::<Pod>(move |change, cache| {
            let mut keys = Vec::new();
            let rank = |pod: &Option<Arc<Pod>>| pod.as_ref().and_then(|pod| plan::rank(pod));
            let (before, after) = (rank(&change.before), rank(&change.after));
            if before != after {
                let mut ended = ended.lock();
                if let Some(before) = before {
                    ended.remove(&before);
                }
                if let Some(after) = after {
                    ended.insert(after);
                    if ended.len() > terminated_max {
                        keys.push(Key::new("", ""));
                    }
                }
            }
            let Some(pod) = &change.after else { return keys };
            let name = pods::node_of(pod);
            let node = cache.get::<Node>(&Key::new("", name));
            if !name.is_empty() && node.is_none() {
                keys.push(Key::new("", name));
            } else if plan::cause(pod, node.as_deref(), false).is_some() {
                keys.push(change.key.clone());
            }
            keys
        });
        on.watches::<Node>(|change, _| {
            let ends_pods = change.after.as_ref().is_none_or(|node| plan::is_out_of_service(node));
            if ends_pods {
                vec![change.key.clone()]
            } else {
                Vec::new()
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Requeue, ControlError> {
        if key.namespace.is_empty() {
            return if key.name.is_empty() {
                self.ended().await
            } else {
                self.node(&key.name).await
            };
        }
        let Some(pod) = self.context.cache.get::<Pod>(key) else {
            return Ok(Requeue::OnChange);
        };
        let node = self.context.cache.get::<Node>(&Key::new("", pods::node_of(&pod)));
        if let Some(cause) = plan::cause(&pod, node.as_deref(), false) {
            self.end(&pod, Some(cause)).await?;
        }
        Ok(Requeue::OnChange)
    }
}
