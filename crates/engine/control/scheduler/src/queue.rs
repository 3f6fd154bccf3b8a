//! Pods that wait for a decision.
//!
//! A pod is *active* when it can be decided, in *backoff* for a while after a failure, *unschedulable* until a change
//! can help it, and *gated* while its own spec says so or one of its ResourceClaims is missing.
//! Time comes in as an argument, in milliseconds of any clock that
//! does not go back.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;

use crate::cluster::key_of;
use crate::config::Config;
use crate::dra::claims;
use crate::framework::{Plugin, Point};
use crate::hints::{Change, Event};

/// After this long an unschedulable pod is tried again whatever happened.
const UNSCHEDULABLE_MAX_MS: u64 = 5 * 60 * 1_000;
/// Pods whose backoff ends within the same window are ordered by priority.
const WINDOW_MS: u64 = 1_000;

/// Where a pod is. The numbers are its place in the order there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Place {
    Gated,
    Active,
    /// Until a time; whether because something failed that has nothing to do with the pod.
    Backoff(u64, bool),
    /// Since a time.
    Unschedulable(u64),
    /// It is being decided or bound, since so many changes. Those that came later may concern it.
    Out(u64),
}

#[derive(Debug, Clone)]
struct Waiting {
    pod: Arc<Pod>,
    priority: i32,
    place: Place,
    /// Since when it waits to be decided.
    since_ms: u64,
    /// Times it was refused.
    refusals: u32,
    /// Times in a row that something failed.
    errors: u32,
    refused_by: BTreeSet<Plugin>,
}

/// Not a number of changes: the pod itself changed while it was out.
const CHANGED_ITSELF: u64 = u64::MAX;

/// The most important first, then who waits longest.
type Order = (Reverse<i32>, u64, String);

/// How many pods wait where.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// To be decided.
    pub active: usize,
    /// For a moment, after a failure.
    pub backoff: usize,
    /// For a change that can help.
    pub unschedulable: usize,
    /// For their gates.
    pub gated: usize,
}

/// Pods that wait for a decision.
#[derive(Debug, Clone)]
pub struct Queue {
    first_ms: u64,
    max_ms: u64,
    /// Names of schedulers that do not heed gates.
    ungated: BTreeSet<String>,
    pods: BTreeMap<String, Waiting>,
    active: BTreeSet<Order>,
    backoff: BTreeSet<(u64, Order)>,
    unschedulable: BTreeSet<(u64, String)>,
    gated: usize,
    /// The gated pods that wait for a ResourceClaim.
    awaiting_claims: BTreeSet<String>,
    /// Changes so far that any plugin asks for.
    changes: u64,
}

impl Queue {
    /// An empty queue.
    pub fn new(config: &Config) -> Self {
        let heeds = |profile: &&crate::profile::Profile| !profile.has(Point::PreEnqueue, Plugin::SchedulingGates);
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
        }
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

    /// Takes over a pod that has no node. One that changed what it asks for is tried again.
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
            let waiting = Waiting {
                pod,
                priority,
                place: Place::Gated,
                since_ms: now_ms,
                refusals: 0,
                errors: 0,
                refused_by: BTreeSet::new(),
            };
            self.gated += 1;
            self.pods.insert(key.clone(), waiting);
            if !gated {
                self.put(&key, Place::Active);
            }
            return;
        };
        let changed = known.pod.spec != pod.spec
            || known.pod.metadata.labels != pod.metadata.labels
            || !claims::names(&known.pod).eq(claims::names(&pod));
        let place = match known.place {
            Place::Gated if !gated => Place::Active,
            Place::Unschedulable(_) if changed => self.retry(known, now_ms),
            Place::Out(_) if changed => Place::Out(CHANGED_ITSELF),
            place => place,
        };
        if place == known.place && known.priority == priority {
            if let Some(known) = self.pods.get_mut(&key) {
                known.pod = pod;
            }
            return;
        }
        // Taken out of the order under its old priority first.
        self.put(&key, Place::Out(self.changes));
        if let Some(known) = self.pods.get_mut(&key) {
            (known.pod, known.priority) = (pod, priority);
        }
        self.put(&key, place);
    }

    /// Forgets a pod: it has a node, is gone, or is not ours.
    pub fn remove(&mut self, key: &str) {
        self.put(key, Place::Out(self.changes));
        self.pods.remove(key);
    }

    /// Moves a pod.
    fn put(&mut self, key: &str, place: Place) {
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        let order = |waiting: &Waiting| (Reverse(waiting.priority), waiting.since_ms, key.to_owned());
        match waiting.place {
            Place::Gated => {
                self.gated -= 1;
                self.awaiting_claims.remove(key);
            }
            Place::Active => _ = self.active.remove(&order(waiting)),
            Place::Backoff(until, _) => _ = self.backoff.remove(&(until, order(waiting))),
            Place::Unschedulable(since) => _ = self.unschedulable.remove(&(since, key.to_owned())),
            Place::Out(_) => {}
        }
        waiting.place = place;
        match place {
            Place::Gated => self.gated += 1,
            Place::Active => _ = self.active.insert(order(waiting)),
            Place::Backoff(until, _) => _ = self.backoff.insert((until, order(waiting))),
            Place::Unschedulable(since) => _ = self.unschedulable.insert((since, key.to_owned())),
            Place::Out(_) => {}
        }
    }

    /// How long a pod waits after the `failures`th failure.
    fn backoff_ms(&self, failures: u32) -> u64 {
        let doubled = 1_u64.checked_shl(failures.saturating_sub(1)).unwrap_or(u64::MAX);
        self.first_ms.saturating_mul(doubled).min(self.max_ms)
    }

    /// Where a refused pod goes that is worth another try: its backoff counts from when it was refused.
    fn retry(&self, waiting: &Waiting, now_ms: u64) -> Place {
        let since = match waiting.place {
            Place::Unschedulable(since) => since,
            _ => now_ms,
        };
        // Rounded up to a window, within which priority decides.
        let until = (since + self.backoff_ms(waiting.refusals)).next_multiple_of(WINDOW_MS);
        if until <= now_ms {
            Place::Active
        } else {
            Place::Backoff(until, false)
        }
    }

    /// The next pod to decide. It stays known until it is removed, refused or failed.
    pub fn pop(&mut self, now_ms: u64) -> Option<Arc<Pod>> {
        self.flush(now_ms);
        let key = match self.active.first() {
            Some((_, _, key)) => key.clone(),
            // With nothing else to do, a pod need not wait longer, unless something is failing.
            None => {
                let idle = self.backoff.iter().map(|(_, (_, _, key))| key);
                let fit =
                    |key: &&String| matches!(self.pods.get(*key).map(|w| w.place), Some(Place::Backoff(_, false)));
                idle.into_iter().find(fit)?.clone()
            }
        };
        self.put(&key, Place::Out(self.changes));
        self.pods.get(&key).map(|waiting| Arc::clone(&waiting.pod))
    }

    /// Moves on the pods whose time has come.
    fn flush(&mut self, now_ms: u64) {
        while let Some((until, (_, _, key))) = self.backoff.first() {
            if *until > now_ms {
                break;
            }
            let key = key.clone();
            self.put(&key, Place::Active);
        }
        while let Some((since, key)) = self.unschedulable.first() {
            if since + UNSCHEDULABLE_MAX_MS > now_ms {
                break;
            }
            let key = key.clone();
            self.put(&key, Place::Active);
        }
    }

    /// When a pod's time comes next, if nothing happens before.
    pub fn next_ms(&self) -> Option<u64> {
        let backoff = self.backoff.first().map(|(until, _)| *until);
        let unschedulable = self
            .unschedulable
            .first()
            .map(|(since, _)| since + UNSCHEDULABLE_MAX_MS);
        backoff.into_iter().chain(unschedulable).min()
    }

    /// Takes back a pod that no node took. It waits for a change that can help; without plugins it is tried again soon.
    pub fn refused(&mut self, key: &str, plugins: BTreeSet<Plugin>, now_ms: u64) {
        if plugins.is_empty() {
            return self.failed(key, now_ms);
        }
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        waiting.refusals += 1;
        (waiting.errors, waiting.since_ms, waiting.refused_by) = (0, now_ms, plugins);
        let changed = matches!(waiting.place, Place::Out(before) if before != self.changes);
        let waiting = &self.pods[key];
        let place = if changed {
            self.retry(waiting, now_ms)
        } else {
            Place::Unschedulable(now_ms)
        };
        self.put(key, place);
    }

    /// Takes back a popped pod that [awaits claims](crate::awaits_claims). It is gated until it or one of them changes.
    pub fn gate(&mut self, key: &str) {
        if self.has(key) {
            self.put(key, Place::Gated);
            self.awaiting_claims.insert(key.to_owned());
        }
    }

    /// Takes back a pod for which something else failed.
    pub fn failed(&mut self, key: &str, now_ms: u64) {
        let Some(waiting) = self.pods.get_mut(key) else {
            return;
        };
        waiting.errors += 1;
        (waiting.since_ms, waiting.refused_by) = (now_ms, BTreeSet::new());
        let errors = waiting.errors;
        let until = now_ms + self.backoff_ms(errors);
        self.put(key, Place::Backoff(until, true));
    }

    /// Brings back the pods that a change can help. Says how many.
    pub fn changed(&mut self, event: Event<'_>, now_ms: u64) -> usize {
        let Some(change) = Change::new(event) else {
            return 0;
        };
        let mut helped = Vec::new();
        for (_, key) in &self.unschedulable {
            let Some(waiting) = self.pods.get(key) else {
                continue;
            };
            if waiting
                .refused_by
                .iter()
                .any(|plugin| change.may_help(*plugin, &waiting.pod))
            {
                helped.push((key.clone(), self.retry(waiting, now_ms)));
            }
        }
        if matches!(change, Change::ResourceClaim(_)) {
            let uses = |waiting: &Waiting| change.may_help(Plugin::DynamicResources, &waiting.pod);
            let users = self
                .awaiting_claims
                .iter()
                .filter(|key| self.pods.get(*key).is_some_and(uses));
            helped.extend(users.map(|key| (key.clone(), Place::Active)));
        }
        for (key, place) in &helped {
            self.put(key, *place);
        }
        // Which plugins will refuse the pods that are out is not known yet: they are compared with this.
        self.changes += 1;
        helped.len()
    }

    /// Whether a pod is known.
    pub fn has(&self, key: &str) -> bool {
        self.pods.contains_key(key)
    }

    /// How many pods wait where.
    pub fn figures(&self) -> Figures {
        Figures {
            active: self.active.len(),
            backoff: self.backoff.len(),
            unschedulable: self.unschedulable.len(),
            gated: self.gated,
        }
    }
}
