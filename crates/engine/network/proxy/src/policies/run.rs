//! NetworkPolicy sync loop. It also notifies starting pods once their policies are enforced.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use engenho_client::{Selector, Watch};
use foundation::sync::run_blocking;
use tokio::sync::mpsc::{Receiver, Sender};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use super::state::{Change, LOST_POD_WAIT, Policies};
use crate::desired::Owner;
use crate::events::{self, Warning};
use crate::stats::SharedStats;
use crate::syncer::TableSyncer;
use crate::ticker::{ResyncTicker, Wakeup};
use crate::watch::Source;

/// Field selector for the pods whose IPs are subject to NetworkPolicies.
const PODS: &str = "spec.hostNetwork=false,status.phase!=Succeeded,status.phase!=Failed";

/// An input of the sync loop.
#[derive(Debug)]
pub(crate) enum Message {
    Change(Change),
    Waiting(Waiting),
}

/// A local pod whose containers wait until its policies are enforced.
#[derive(Debug)]
pub(crate) struct Waiting {
    /// `namespace/name`
    pub pod: Owner,
    /// The IPs that the pod was just assigned.
    pub addresses: Vec<IpAddr>,
    pub done: oneshot::Sender<()>,
}

/// The NetworkPolicy cache and the syncer of its table.
pub(crate) struct Worker {
    policies: Policies,
    syncer: TableSyncer,
    waiting: Vec<Waiting>,
    stats: Arc<SharedStats>,
    warnings: Sender<Warning>,
}

/// The Pod, Namespace and Node watches, which run only while there are NetworkPolicies.
pub(crate) struct PodWatches {
    source: Source,
    messages: Sender<Message>,
    running: Option<(u32, [AbortOnDropHandle<()>; 3])>,
}

/// Runs until `stop`. The rules stay in the kernel.
pub(crate) async fn run(
    mut worker: Worker,
    mut ticker: ResyncTicker,
    mut messages: Receiver<Message>,
    mut watches: PodWatches,
    stop: CancellationToken,
) {
    while let Some(wakeup) = ticker.next(&mut messages, &stop).await {
        let work = move || {
            worker.work(wakeup);
            worker
        };
        let Some(back) = run_blocking(work).await else { return };
        worker = back;
        watches.follow(worker.policies.watch_generation());
        // The table is not synced before the initial lists complete.
        ticker.check_in(worker.syncer.check_in().filter(|_| worker.policies.is_complete()));
        ticker.check_in(worker.policies.has_lost_pods().then_some(LOST_POD_WAIT));
    }
}

impl PodWatches {
    /// Starts no watch yet.
    pub(crate) fn new(source: Source, messages: Sender<Message>) -> Self {
        Self {
            source,
            messages,
            running: None,
        }
    }

    fn follow(&mut self, generation: Option<u32>) {
        if self.running.as_ref().map(|(generation, _)| *generation) == generation {
            return;
        }
        self.running = generation.map(|generation| {
            let Self { source, messages, .. } = &*self;
            let wrap = move |update| Message::Change(Change::Pod(generation, update));
            let watch = Watch::new(Selector::fields(PODS)).uncached();
            let pods = source.informer("NetworkPolicy Pod informer", watch, wrap, messages);
            let wrap = move |update| Message::Change(Change::Namespace(generation, update));
            let namespaces = source.informer("NetworkPolicy Namespace informer", Watch::all(), wrap, messages);
            let wrap = move |update| Message::Change(Change::Host(generation, update));
            let hosts = source.informer("NetworkPolicy Node informer", Watch::all(), wrap, messages);
            let handles = [pods.spawn(), namespaces.spawn(), hosts.spawn()];
            (generation, handles.map(AbortOnDropHandle::new))
        });
    }
}

impl Worker {
    /// Starts with an empty cache.
    pub(crate) fn new(syncer: TableSyncer, stats: Arc<SharedStats>, warnings: Sender<Warning>) -> Self {
        Self {
            policies: Policies::default(),
            syncer,
            waiting: Vec::new(),
            stats,
            warnings,
        }
    }

    /// Handles one wakeup. Blocking.
    fn work(&mut self, wakeup: Wakeup<Message>) {
        let check = matches!(wakeup, Wakeup::Resync);
        if check {
            self.policies.check(Instant::now());
        }
        if matches!(wakeup, Wakeup::Drift) {
            self.syncer.suspect_drift();
        }
        if let Wakeup::Changes(messages) = wakeup {
            for message in messages {
                let change = match message {
                    Message::Change(change) => change,
                    Message::Waiting(waiting) => {
                        let assigned = Change::AssignedIps(waiting.pod.clone(), waiting.addresses.clone());
                        self.waiting.push(waiting);
                        assigned
                    }
                };
                self.policies.apply(change, &mut self.syncer.desired);
            }
        }
        // Drop waiters that have given up.
        self.waiting.retain(|waiting| !waiting.done.is_closed());
        if self.policies.is_complete() {
            self.policies.claim(&mut self.syncer.desired);
            let done = self.syncer.reconcile(check);
            self.syncer.grown.clear();
            events::report(&self.warnings, self.policies.take_warnings());
            let table = self.syncer.stats;
            self.stats.change(|stats| {
                stats.policy_table = table;
                (stats.policies, stats.isolated_pods) = self.policies.len();
            });
            if !done {
                return;
            }
        }
        let policies = &self.policies;
        let settled = |waiting: &mut Waiting| policies.is_settled(&waiting.pod);
        for waiting in self.waiting.extract_if(.., settled) {
            // The waiter may have just given up.
            let _ = waiting.done.send(());
        }
    }
}
