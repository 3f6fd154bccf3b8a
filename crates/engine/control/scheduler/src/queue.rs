//! The scheduling queue.
//!
//! A pod is *active* when it is ready to be scheduled, in *backoff* after a failure, *unschedulable* until a cluster
//! event may help it, and *gated* while it has scheduling gates or one of its ResourceClaims is missing. Times are
//! arguments, in milliseconds of any monotonic clock.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_features::{Feature, Features};
use k8s_openapi::api::core::v1::Pod;

use crate::cluster::key_of;
use crate::config::Config;
use crate::dra::claims;
use crate::framework::{ExtensionPoint, Plugin};
use crate::queueing_hints::{Change, Event};

/// Maximum time in the unschedulable set, after which a pod is retried without an event.
const UNSCHEDULABLE_MAX_MS: u64 = 5 * 60 * 1_000;
/// Pods whose backoff ends within the same window are ordered by priority.
const WINDOW_MS: u64 = 1_000;

/// The sub-queue that holds a pod. The values locate its entry there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Location {
    Gated,
    Active,
    /// In backoff until this time. The flag is set if the cause was an error rather than a rejection.
    Backoff(u64, bool),
    /// Unschedulable since this time.
    Unschedulable(u64),
    /// Being scheduled or bound. The value is the event count at the pop; later events may affect the pod.
    InFlight(u64),
}

#[derive(Debug, Clone)]
struct QueuedPod {
    pod: Arc<Pod>,
    priority: i32,
    location: Location,
    /// Time at which the pod was last queued.
    since_ms: u64,
    /// Number of unschedulable attempts.
    refusals: u32,
    /// Number of consecutive errors.
    errors: u32,
    refused_by: BTreeSet<Plugin>,
}

/// Sentinel event count: the pod itself was updated while in flight.
const CHANGED_ITSELF: u64 = u64::MAX;

/// Queue order: highest priority first, then earliest queued.
type Order = (Reverse<i32>, u64, String);

/// Number of pods in each sub-queue.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct QueueStats {
    /// Pods ready to be scheduled.
    pub active: usize,
    /// Pods in backoff.
    pub backoff: usize,
    /// Pods waiting for a cluster event.
    pub unschedulable: usize,
    /// Pods blocked by scheduling gates or missing ResourceClaims.
    pub gated: usize,
}

/// Priority queue of pending pods.
#[derive(Debug, Clone)]
pub struct SchedulingQueue {
    first_ms: u64,
    max_ms: u64,
    /// Names of the profiles that disable SchedulingGates.
    ungated: BTreeSet<String>,
    pods: BTreeMap<String, QueuedPod>,
    active: BTreeSet<Order>,
    backoff: BTreeSet<(u64, Order)>,
    unschedulable: BTreeSet<(u64, String)>,
    gated: usize,
    /// The gated pods that wait for a ResourceClaim.
    awaiting_claims: BTreeSet<String>,
    /// Number of relevant cluster events so far.
    changes: u64,
    /// Set if DRA can provide extended resources.
    dra_extended: bool,
}

impl SchedulingQueue {
    /// Creates an empty queue.
    pub fn new(config: &Config) -> Self {
        let heeds =
            |profile: &&crate::profile::Profile| !profile.has(ExtensionPoint::PreEnqueue, Plugin::SchedulingGates);
        Self {
            first_ms: config.backoff_first_ms,
            max_ms: config.backoff_max_ms,
            ungated: config
                .profiles
                .iter()
                .filter(heeds)
                .map(|profile| profile.name.clone())
                .collect(),
            pods: BTreeMap::new(),
            active: BTreeSet::new(),
            backoff: BTreeSet::new(),
            unschedulable: BTreeSet::new(),
            gated: 0,
            awaiting_claims: BTreeSet::new(),
            changes: 0,
            dra_extended: false,
        }
    }

    /// Enables the queueing hints of these feature gates.
    #[must_use]
    pub fn with_features(mut self, features: Features) -> Self {
        self.dra_extended = features.enabled(Feature::DRAExtendedResource);
        self
    }

    fn is_gated(&self, pod: &Pod) -> bool {
        let Some(spec) = &pod.spec else {
            return false;
        };
        spec.scheduling_gates.as_ref().is_some_and(|gates| !gates.is_empty())
            && !spec
                .scheduler_name
                .as_ref()
                .is_some_and(|name| self.ungated.contains(name))
    }

    /// Adds or updates a pending pod. An unschedulable pod whose spec, labels or claims changed is retried.
    pub fn upsert(&mut self, pod: Arc<Pod>, now_ms: u64) {
        let key = key_of(&pod);
        let gated = self.is_gated(&pod);
        let priority = pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0);
        let known = self
            .pods
            .get(&key)
            .filter(|known| known.pod.metadata.uid == pod.metadata.uid);
        let Some(known) = known else {
            self.remove(&key);
            let waiting = QueuedPod {
                pod,
                priority,
                location: Location::Gated,
                since_ms: now_ms,
                refusals: 0,
                errors: 0,
                refused_by: BTreeSet::new(),
            };
            self.gated += 1;
            self.pods.insert(key.clone(), waiting);
            if !gated {
                self.put(&key, Location::Active);
            }
            return;
        };
        let changed = known.pod.spec != pod.spec
            || known.pod.metadata.labels != pod.metadata.labels
            || !claims::names(&known.pod).eq(claims::names(&pod));
        let location = match known.location {
            Location::Gated if !gated => Location::Active,
            Location::Unschedulable(_) if changed => self.retry(known, now_ms),
            Location::InFlight(_) if changed => Location::InFlight(CHANGED_ITSELF),
            location => location,
        };
        if location == known.location && known.priority == priority {
            if let Some(known) = self.pods.get_mut(&key) {
                known.pod = pod;
            }
            return;
        }
        // Remove the entry under its old priority first.
        self.put(&key, Location::InFlight(self.changes));
        if let Some(known) = self.pods.get_mut(&key) {
            (known.pod, known.priority) = (pod, priority);
        }
        self.put(&key, location);
    }

    /// Removes a pod that was bound, was deleted, or belongs to another scheduler.
    pub fn remove(&mut self, key: &str) {
        self.put(key, Location::InFlight(self.changes));
        self.pods.remove(key);
    }

    /// Moves a pod to another sub-queue.
    fn put(&mut self, key: &str, location: Location) {
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        let order = |waiting: &QueuedPod| (Reverse(waiting.priority), waiting.since_ms, key.to_owned());
        match waiting.location {
            Location::Gated => {
                self.gated -= 1;
                self.awaiting_claims.remove(key);
            }
            Location::Active => _ = self.active.remove(&order(waiting)),
            Location::Backoff(until, _) => _ = self.backoff.remove(&(until, order(waiting))),
            Location::Unschedulable(since) => _ = self.unschedulable.remove(&(since, key.to_owned())),
            Location::InFlight(_) => {}
        }
        waiting.location = location;
        match location {
            Location::Gated => self.gated += 1,
            Location::Active => _ = self.active.insert(order(waiting)),
            Location::Backoff(until, _) => _ = self.backoff.insert((until, order(waiting))),
            Location::Unschedulable(since) => _ = self.unschedulable.insert((since, key.to_owned())),
            Location::InFlight(_) => {}
        }
    }

    /// Returns the backoff after this number of failures.
    fn backoff_ms(&self, failures: u32) -> u64 {
        let doubled = 1_u64.checked_shl(failures.saturating_sub(1)).unwrap_or(u64::MAX);
        self.first_ms.saturating_mul(doubled).min(self.max_ms)
    }

    /// Returns the sub-queue for an unschedulable pod that should be retried. Its backoff counts from the rejection.
    fn retry(&self, waiting: &QueuedPod, now_ms: u64) -> Location {
        let since = match waiting.location {
            Location::Unschedulable(since) => since,
            _ => now_ms,
        };
        // Round up to a window, within which pods are ordered by priority.
        let until = (since + self.backoff_ms(waiting.refusals)).next_multiple_of(WINDOW_MS);
        if until <= now_ms {
            Location::Active
        } else {
            Location::Backoff(until, false)
        }
    }

    /// Pops the next pod. It stays in flight until it is removed, or returned by `refused`, `failed` or `gate`.
    pub fn pop(&mut self, now_ms: u64) -> Option<Arc<Pod>> {
        self.flush(now_ms);
        let key = match self.active.first() {
            Some((_, _, key)) => key.clone(),
            // If the active queue is empty, pop from the backoff queue early, except for pods in error backoff.
            None => {
                let idle = self.backoff.iter().map(|(_, (_, _, key))| key);
                let fit = |key: &&String| {
                    matches!(
                        self.pods.get(*key).map(|w| w.location),
                        Some(Location::Backoff(_, false))
                    )
                };
                idle.into_iter().find(fit)?.clone()
            }
        };
        self.put(&key, Location::InFlight(self.changes));
        self.pods.get(&key).map(|waiting| Arc::clone(&waiting.pod))
    }

    /// Activates the pods whose backoff or unschedulable timeout has expired.
    fn flush(&mut self, now_ms: u64) {
        while let Some((until, (_, _, key))) = self.backoff.first() {
            if *until > now_ms {
                break;
            }
            let key = key.clone();
            self.put(&key, Location::Active);
        }
        while let Some((since, key)) = self.unschedulable.first() {
            if since + UNSCHEDULABLE_MAX_MS > now_ms {
                break;
            }
            let key = key.clone();
            self.put(&key, Location::Active);
        }
    }

    /// Returns the next time at which a backoff or unschedulable timeout expires.
    pub fn next_ms(&self) -> Option<u64> {
        let backoff = self.backoff.first().map(|(until, _)| *until);
        let unschedulable = self
            .unschedulable
            .first()
            .map(|(since, _)| since + UNSCHEDULABLE_MAX_MS);
        backoff.into_iter().chain(unschedulable).min()
    }

    /// Requeues a pod as unschedulable until an event may help it. Without rejecting plugins, it goes into error
    /// backoff.
    pub fn refused(&mut self, key: &str, plugins: BTreeSet<Plugin>, now_ms: u64) {
        if plugins.is_empty() {
            return self.failed(key, now_ms);
        }
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        waiting.refusals += 1;
        (waiting.errors, waiting.since_ms, waiting.refused_by) = (0, now_ms, plugins);
        let changed = matches!(waiting.location, Location::InFlight(before) if before != self.changes);
        let waiting = &self.pods[key];
        let location = if changed {
            self.retry(waiting, now_ms)
        } else {
            Location::Unschedulable(now_ms)
        };
        self.put(key, location);
    }

    /// Requeues a popped pod that [awaits claims](crate::awaits_claims). It is gated until it or one of the claims
    /// changes.
    pub fn gate(&mut self, key: &str) {
        if self.has(key) {
            self.put(key, Location::Gated);
            self.awaiting_claims.insert(key.to_owned());
        }
    }

    /// Requeues a pod with backoff after an error.
    pub fn failed(&mut self, key: &str, now_ms: u64) {
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        waiting.errors += 1;
        (waiting.since_ms, waiting.refused_by) = (now_ms, BTreeSet::new());
        let errors = waiting.errors;
        let until = now_ms + self.backoff_ms(errors);
        self.put(key, Location::Backoff(until, true));
    }

    /// Requeues the pods that an event may help, and returns their number.
    pub fn changed(&mut self, event: Event<'_>, now_ms: u64) -> usize {
        if self.unschedulable.is_empty() && matches!(event, Event::PodPlaced(_) | Event::PodLeft(_)) {
            self.changes += 1;
            return 0;
        }
        let Some(change) = Change::new(event) else {
            return 0;
        };
        let mut helped = Vec::new();
        for (_, key) in &self.unschedulable {
            let Some(waiting) = self.pods.get(key) else {
                continue;
            };
            if waiting.refused_by.iter().any(|plugin| {
                change.may_help(*plugin, &waiting.pod)
                    || (self.dra_extended && change.may_provide_extended(*plugin, &waiting.pod))
            }) {
                helped.push((key.clone(), self.retry(waiting, now_ms)));
            }
        }
        if matches!(change, Change::ResourceClaim(_)) {
            let uses = |waiting: &QueuedPod| change.may_help(Plugin::DynamicResources, &waiting.pod);
            let users = self
                .awaiting_claims
                .iter()
                .filter(|key| self.pods.get(*key).is_some_and(uses));
            helped.extend(users.map(|key| (key.clone(), Location::Active)));
        }
        for (key, location) in &helped {
            self.put(key, *location);
        }
        // In-flight pods have no rejecting plugins yet. They compare this counter when they are requeued.
        self.changes += 1;
        helped.len()
    }

    /// Returns whether a pod is queued or in flight.
    pub fn has(&self, key: &str) -> bool {
        self.pods.contains_key(key)
    }

    /// Number of pods in each sub-queue.
    pub fn stats(&self) -> QueueStats {
        QueueStats {
            active: self.active.len(),
            backoff: self.backoff.len(),
            unschedulable: self.unschedulable.len(),
            gated: self.gated,
        }
    }
}
