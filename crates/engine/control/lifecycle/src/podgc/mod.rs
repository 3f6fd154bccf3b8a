//! Ends Pods that no kubelet will end: on nodes that are gone or out of service, without a node, and too many that have
//! ended by themselves.
//!
//! Keys are Pods, nodes (without a namespace), and one without a name for the Pods that have ended.

mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engenho_controller_runtime::{ControlError, Frame, Key, Next, Objects, Reconciler, Watching};
use k8s_openapi::api::core::v1::{Node, Pod};
use parking_lot::Mutex;

use self::plan::{Cause, QUARANTINE_MS, Rank, TERMINATED_MAX};
use crate::pods;

/// Collects Pods.
pub(crate) struct PodCollector {
    frame: Frame,
    objects: Objects,
    /// Pods that have ended.
    ended: Arc<Mutex<BTreeSet<Rank>>>,
    /// Nodes that Pods are on and that are not there, and since when that is known, Unix milliseconds.
    missing: Mutex<BTreeMap<Arc<str>, u64>>,
}

impl PodCollector {
    pub fn new(frame: &Frame) -> Self {
        Self {
            frame: frame.clone(),
            objects: frame.objects(Self::NAME),
            ended: Arc::default(),
            missing: Mutex::default(),
        }
    }

    async fn end(&self, pod: &Pod, cause: Option<Cause>) -> Result<(), ControlError> {
        tracing::info!(pod = %Key::of(pod), ?cause, "a pod is ended by force");
        if let Some(patch) = plan::failure(pod, cause, self.frame.now_unix_ms()) {
            pods::patch_status(&self.objects, pod, &patch).await?;
        }
        pods::delete(&self.objects, pod, Some(0)).await
    }

    /// The oldest Pods that have ended go, as far as there are too many.
    async fn ended(&self) -> Result<Next, ControlError> {
        let surplus: Vec<Key> = {
            let ended = self.ended.lock();
            let surplus = ended.len().saturating_sub(TERMINATED_MAX);
            ended
                .iter()
                .take(surplus)
                .map(|rank| Key::new(&rank.namespace, &rank.name))
                .collect()
        };
        let surplus: Vec<Arc<Pod>> = surplus
            .iter()
            .filter_map(|key| self.frame.cache.get::<Pod>(key))
            .collect();
        // One that only waits for its finalizers is deleted already.
        let surplus = surplus
            .into_iter()
            .filter(|pod| pod.metadata.deletion_timestamp.is_none())
            .collect();
        pods::each("pods that have ended", surplus, |pod| async move {
            self.end(&pod, None).await
        })
        .await?;
        Ok(Next::OnChange)
    }

    async fn node(&self, name: &Arc<str>) -> Result<Next, ControlError> {
        let node = self.frame.cache.get::<Node>(&Key::new("", name));
        let on_it = self.frame.cache.placed::<Pod>(name);
        let mut is_missed = false;
        if node.is_some() || on_it.is_empty() {
            self.missing.lock().remove(name);
        } else {
            let now = self.frame.now_unix_ms();
            let since = *self.missing.lock().entry(name.clone()).or_insert(now);
            let missing_ms = now.saturating_sub(since);
            if missing_ms < QUARANTINE_MS {
                return Ok(Next::After(Duration::from_millis(QUARANTINE_MS - missing_ms)));
            }
            is_missed = true;
        }
        let to_end = |pod: Arc<Pod>| plan::cause(&pod, node.as_deref(), is_missed).map(|cause| (pod, cause));
        let to_end = on_it.into_iter().filter_map(to_end).collect();
        let end = |(pod, cause): (Arc<Pod>, Cause)| async move { self.end(&pod, Some(cause)).await };
        pods::each("pods without a node", to_end, end).await?;
        Ok(Next::OnChange)
    }
}

impl Reconciler for PodCollector {
    const NAME: &'static str = "pod-garbage-collector";

    fn watch(self: Arc<Self>, on: &Watching) {
        let ended = self.ended.clone();
        on.keys::<Pod>(move |change, cache| {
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
                    if ended.len() > TERMINATED_MAX {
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
        on.keys::<Node>(|change, _| {
            let ends_pods = change.after.as_ref().is_none_or(|node| plan::is_out_of_service(node));
            if ends_pods {
                vec![change.key.clone()]
            } else {
                Vec::new()
            }
        });
    }

    async fn reconcile(&self, key: &Key) -> Result<Next, ControlError> {
        if key.namespace.is_empty() {
            return if key.name.is_empty() {
                self.ended().await
            } else {
                self.node(&key.name).await
            };
        }
        let Some(pod) = self.frame.cache.get::<Pod>(key) else {
            return Ok(Next::OnChange);
        };
        let node = self.frame.cache.get::<Node>(&Key::new("", pods::node_of(&pod)));
        if let Some(cause) = plan::cause(&pod, node.as_deref(), false) {
            self.end(&pod, Some(cause)).await?;
        }
        Ok(Next::OnChange)
    }
}
