//! The pods of this machine: one worker each, and who gives them orders.

mod act;
pub(crate) mod backoff;
mod dra;
mod observe;
pub(crate) mod observed;
mod order;
mod parts;
pub(crate) mod plan;
mod publish;
mod resize;
mod start;
mod stop;
mod worker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use engenho_podspec::status::Failure;
use engenho_podspec::{Refusal, admit, is_critical, is_static, make_room};
use k8s_openapi::api::core::v1::{Container, Node, Pod};
use parking_lot::Mutex;
use tokio::sync::watch;

use self::order::{Order, Signal};
use self::plan::End;
pub(crate) use self::stop::grace_within;
use self::worker::Worker;
use crate::handle::PodView;
use crate::known::Record;
use crate::shared::Shared;

/// So long the first pods wait for the Node, whose labels and conditions they may need.
const NODE_TIMEOUT: Duration = Duration::from_secs(10);
/// A worker that failed begins anew after so long.
const FAULT_DELAY: Duration = Duration::from_secs(10);

/// Longest time that a deferred resize may hold up those of lower priority while its worker is busy.
const RESIZE_TURN: Duration = Duration::from_secs(1);

/// All workers.
pub(crate) struct Pods {
    shared: Arc<Shared>,
    workers: Mutex<BTreeMap<String, Entry>>,
    /// What was known of pods when the agent ended last, by uid, until they come back.
    records: Mutex<BTreeMap<String, Record>>,
    /// One pod after the other is taken: each sees what the others were granted.
    taking: tokio::sync::Mutex<()>,
    /// The Node was waited for in vain: no other pod waits for it.
    is_nodeless: AtomicBool,
}

struct Entry {
    order: watch::Sender<Order>,
    signal: Arc<Signal>,
    /// The same pod again, once nothing is left of this one. Only static pods come back.
    next: Option<Arc<Pod>>,
}

impl Pods {
    /// None yet. `records` is what was known of pods when the agent ended last.
    pub fn new(shared: Arc<Shared>, records: Vec<Record>) -> Arc<Self> {
        let uid = |record: &Record| record.pod.metadata.uid.clone().unwrap_or_default();
        Arc::new(Self {
            shared,
            workers: Mutex::default(),
            records: Mutex::new(records.into_iter().map(|record| (uid(&record), record)).collect()),
            taking: tokio::sync::Mutex::default(),
            is_nodeless: AtomicBool::new(false),
        })
    }

    /// What the workers share.
    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Brings back the pods that were known when the agent ended: they run on, or again after a reboot, without the API.
    /// Static ones come from their manifests.
    pub async fn restore(self: &Arc<Self>) {
        let mut pods = Vec::new();
        for (uid, record) in &*self.records.lock() {
            // What any of them has, no other pod can have.
            self.shared.devices.restore(uid, &record.devices);
            if let Some(range) = record.ids() {
                self.shared.ids.lock().insert(uid.clone(), range);
            }
            if !is_static(&record.pod) {
                pods.push(record.pod.clone());
            }
        }
        pods.sort_by(|one, other| one.metadata.creation_timestamp.cmp(&other.metadata.creation_timestamp));
        for pod in pods {
            self.apply(Arc::new(pod)).await;
        }
    }

    /// Uids of pods that were known and didn't come back.
    pub fn unclaimed(&self) -> Vec<String> {
        std::mem::take(&mut *self.records.lock()).into_keys().collect()
    }

    /// A pod as it is wanted now. One that is new is taken or refused.
    pub async fn apply(self: &Arc<Self>, pod: Arc<Pod>) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        if self.update(&uid, &pod) {
            return;
        }
        let _taking = self.taking.lock().await;
        let record = self.records.lock().remove(&uid);
        let has_run = record.is_some() || phase(&pod).is_some_and(|phase| phase != "Pending");
        let is_new = !has_run && pod.metadata.deletion_timestamp.is_none();
        let refusal = if is_new { self.judge(&pod).await.err() } else { None };
        self.begin(uid, pod, record, refusal, false);
    }

    /// Gives a worker the pod's newest state. `false` if there is none.
    fn update(&self, uid: &str, pod: &Arc<Pod>) -> bool {
        let mut workers = self.workers.lock();
        let Some(entry) = workers.get_mut(uid) else {
            return false;
        };
        if entry.order.borrow().is_gone {
            entry.next = Some(pod.clone());
        } else {
            entry.order.send_modify(|order| order.pod = pod.clone());
        }
        true
    }

    /// Whether the node takes a pod. Others make room for critical ones.
    async fn judge(&self, pod: &Arc<Pod>) -> Result<(), Refusal> {
        if self.shared.going_down.is_cancelled() {
            return Err(Refusal {
                reason: "NodeShutdown".to_owned(),
                message: "Pod was rejected as the node is shutting down.".to_owned(),
                shortages: Vec::new(),
            });
        }
        let Some(node) = self.node().await else {
            tracing::warn!("a pod is taken without a look at the Node, which the API doesn't tell");
            return Ok(());
        };
        let settings = self.shared.settings();
        let views = self.shared.table.active();
        let others: Vec<&Pod> = views.iter().map(|view| &*view.granted).collect();
        let mut admitted = admit(pod, &others, &node, &settings);
        // A rejection is final, and the watch of the Node may lag behind the labels or resources that the scheduler saw.
        if admitted.is_err()
            && let Some(node) = self.shared.objects.live_node(&settings.name).await
        {
            admitted = admit(pod, &others, &node, &settings);
        }
        let Err(refusal) = admitted else { return Ok(()) };
        if refusal.shortages.is_empty() || !is_critical(pod) {
            return Err(refusal);
        }
        let Some(victims) = make_room(pod, &others, &refusal.shortages) else {
            return Err(refusal);
        };
        for victim in victims {
            let message = "Preempted in order to admit critical pod";
            self.shared.recorder.warning(victim, "Preempting", message);
            let failure = Failure {
                reason: "Preempting".to_owned(),
                message: message.to_owned(),
                is_disruption: true,
            };
            let end = End {
                grace_s: None,
                failure: Some(failure),
            };
            self.end(victim.metadata.uid.as_deref().unwrap_or_default(), end);
        }
        Ok(())
    }

    /// The own Node. It is waited for once after the agent's start.
    async fn node(&self) -> Option<Arc<Node>> {
        let mut node = self.shared.objects.node();
        if let Some(node) = &*node.borrow() {
            return Some(node.clone());
        }
        if self.is_nodeless.load(Ordering::Relaxed) {
            return None;
        }
        let seen = tokio::time::timeout(NODE_TIMEOUT, node.wait_for(Option::is_some)).await;
        let seen = seen.ok().and_then(|seen| seen.ok()?.clone());
        self.is_nodeless.store(seen.is_none(), Ordering::Relaxed);
        seen
    }

    fn begin(
        self: &Arc<Self>,
        uid: String,
        pod: Arc<Pod>,
        record: Option<Record>,
        refusal: Option<Refusal>,
        is_gone: bool,
    ) {
        let (order, receiver) = watch::channel(Order {
            pod,
            end: None,
            is_gone,
            refusal,
        });
        let signal = Arc::new(Signal::default());
        let mut worker = Worker::new(self.shared.clone(), receiver, signal.clone(), record);
        worker.take_order(true);
        // Whoever asks next has to see it, also whoever is judged next.
        worker.publish();
        let entry = Entry {
            order,
            signal,
            next: None,
        };
        self.workers.lock().insert(uid.clone(), entry);
        let pods = self.clone();
        self.shared.tasks.spawn(async move {
            // In a task of its own, so that a fault in it ends neither the pod nor the agent.
            match tokio::spawn(worker.run()).await {
                Ok(()) => pods.ended(&uid).await,
                Err(error) => pods.failed(uid, &error).await,
            }
        });
    }

    /// The worker of a pod has a fault: another one looks after the pod, which runs on.
    async fn failed(self: &Arc<Self>, uid: String, error: &tokio::task::JoinError) {
        tracing::error!(uid, %error, "the worker of a pod failed, and begins anew");
        let stop = &self.shared.stop;
        if stop
            .run_until_cancelled(tokio::time::sleep(FAULT_DELAY))
            .await
            .is_none()
        {
            return;
        }
        let order = self.workers.lock().get(&uid).map(|entry| entry.order.borrow().clone());
        if let Some(order) = order {
            self.begin(uid, order.pod, None, order.refusal, order.is_gone);
        }
    }

    /// Has resizes that wait for room tried again whenever there is more, in upstream's order.
    pub async fn follow_room(self: Arc<Self>) {
        loop {
            self.shared.room.notified().await;
            let pending = |view: &Arc<PodView>| {
                let status = view.pod.status.as_ref();
                let mut conditions = status.into_iter().flat_map(|status| status.conditions.iter().flatten());
                let found = conditions.find(|one| one.type_ == "PodResizePending")?;
                let since = found.last_transition_time.as_ref().map_or(0, |time| time.0.as_second());
                let granted = engenho_podspec::resize::granted(&view.granted);
                let order = engenho_podspec::resize::order(&view.pod, &granted, since);
                Some((order, view.pod.metadata.uid.clone()?))
            };
            let mut waiting: Vec<_> = self.shared.table.all().iter().filter_map(pending).collect();
            waiting.sort();
            for (_, uid) in waiting {
                let signal = self.workers.lock().get(&uid).map(|entry| entry.signal.clone());
                let Some(signal) = signal else { continue };
                let evaluated = signal.evaluated.notified();
                signal.room();
                let _ = tokio::time::timeout(RESIZE_TURN, evaluated).await;
            }
        }
    }

    /// Nothing is left of a pod, or the agent ends.
    async fn ended(self: &Arc<Self>, uid: &str) {
        if self.shared.stop.is_cancelled() {
            return;
        }
        let next = self.workers.lock().remove(uid).and_then(|entry| entry.next);
        if let Some(next) = next {
            // Boxed, since this is a part of what it begins.
            Box::pin(self.apply(next)).await;
        }
    }

    /// Nobody wants a pod any more. `last` is its last state, with the grace period that it was deleted with.
    pub fn gone(&self, uid: &str, last: Option<Arc<Pod>>) {
        if let Some(entry) = self.workers.lock().get_mut(uid) {
            entry.next = None;
            entry.order.send_modify(|order| {
                order.is_gone = true;
                order.pod = last.unwrap_or_else(|| order.pod.clone());
            });
        }
        // The containers may still run, but the node has no access to the pod or to its volume sources any more.
        self.shared.statuses.forget(uid);
        self.shared.volumes.stop_refreshing(uid);
    }

    /// The runtime has something of a pod that nobody knows: it ends.
    pub fn orphan(self: &Arc<Self>, pod: Pod) {
        let Some(uid) = pod.metadata.uid.clone() else { return };
        if !self.workers.lock().contains_key(&uid) {
            tracing::info!(
                uid,
                name = pod.metadata.name,
                "the runtime has a pod that isn't wanted here any more"
            );
            self.begin(uid, Arc::new(pod), None, None, true);
        }
    }

    /// Ends a pod for the node's sake. `false` if it isn't here.
    pub fn end(&self, uid: &str, end: End) -> bool {
        let workers = self.workers.lock();
        let Some(entry) = workers.get(uid) else {
            return false;
        };
        entry.order.send_modify(|order| order.end = Some(end));
        true
    }

    /// The runtime has something new of a pod. `false` if nobody looks after it.
    pub fn changed(&self, uid: &str) -> bool {
        let workers = self.workers.lock();
        let Some(entry) = workers.get(uid) else {
            return false;
        };
        entry.signal.changed();
        true
    }

    /// The uids of all pods that have a worker and are wanted.
    pub fn wanted(&self) -> BTreeMap<String, Arc<Pod>> {
        let workers = self.workers.lock();
        let wanted = workers.iter().filter_map(|(uid, entry)| {
            let order = entry.order.borrow();
            (!order.is_gone).then(|| (uid.clone(), order.pod.clone()))
        });
        wanted.collect()
    }

    /// Ends all pods of one source but these.
    pub fn keep_only(&self, uids: &BTreeSet<String>, is_source: impl Fn(&Pod) -> bool) {
        for (uid, pod) in self.wanted() {
            if is_source(&pod) && !uids.contains(&uid) {
                self.gone(&uid, None);
            }
        }
    }
}

/// A container of a pod by name.
pub(crate) fn container(pod: &Pod, name: &str) -> Option<Arc<Container>> {
    parts::find(pod, name).map(|found| found.container)
}

fn phase(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.phase.as_deref()
}
