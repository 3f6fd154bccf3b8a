//! Property test of the PV binder with concurrent and interrupted reconciles: no volume is bound to two claims, and
//! bindings are stable.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use proptest::prelude::*;
use serde_json::json;

use super::matching::best;
use super::plan;
use super::testing::{are_bound, claim, volume};
use crate::step::Step;
use crate::storage::{claim_ref, name, referred, uid, volume_name};

/// One step of a random history.
#[derive(Debug, Clone)]
enum Event {
    /// A user creates a claim, which may name a volume.
    Claim(u8, Option<u8>),
    /// A user creates a volume of this size, which may be pre-bound to a claim.
    Volume(u8, u8, Option<u8>),
    DeleteClaim(u8),
    /// A reconcile reads the current state and plans.
    PlanClaim(u8),
    PlanVolume(u8),
    /// A running reconcile performs this many steps. If the flag is set, a leader change drops the rest.
    Go(usize, usize, bool),
}

fn event() -> impl Strategy<Value = Event> {
    let some = || prop::option::weighted(0.2, 0_u8..4);
    prop_oneof![
        2 => (0_u8..4, some()).prop_map(|(claim, volume)| Event::Claim(claim, volume)),
        2 => (0_u8..4, 5_u8..7, some()).prop_map(|(volume, size, claim)| Event::Volume(volume, size, claim)),
        1 => (0_u8..4).prop_map(Event::DeleteClaim),
        5 => (0_u8..4).prop_map(Event::PlanClaim),
        5 => (0_u8..4).prop_map(Event::PlanVolume),
        9 => (0_usize..4, 1_usize..5, any::<bool>()).prop_map(|(pass, steps, ends)| Event::Go(pass, steps, ends)),
    ]
}

/// Simulated store that rejects writes with a stale resourceVersion.
#[derive(Default)]
struct World {
    claims: BTreeMap<String, PersistentVolumeClaim>,
    volumes: BTreeMap<String, PersistentVolume>,
    version: u64,
    reconciles: Vec<Reconcile>,
}

struct Reconcile {
    steps: Vec<Step>,
    /// Latest resourceVersions of the objects that this reconcile wrote, by UID.
    versions: BTreeMap<String, String>,
}

impl World {
    fn next(&mut self) -> String {
        self.version += 1;
        self.version.to_string()
    }

    fn happen(&mut self, event: &Event) {
        match event {
            Event::Claim(n, volume) => {
                let (version, name) = (self.next(), format!("c{n}"));
                let volume = volume.map(|volume| format!("v{volume}"));
                self.claims.entry(name.clone()).or_insert_with(|| {
                    claim(&json!({"spec": {"volumeName": volume},
                        "metadata": {"name": name, "uid": format!("uid{version}"), "resourceVersion": version}}))
                });
            }
            Event::Volume(n, size, kept) => {
                let (version, name) = (self.next(), format!("v{n}"));
                let kept = kept.map(|claim| json!({"namespace": "n", "name": format!("c{claim}")}));
                self.volumes.entry(name.clone()).or_insert_with(|| {
                    volume(
                        &name,
                        &json!({"metadata": {"uid": format!("uid{version}"), "resourceVersion": version},
                        "spec": {"capacity": {"storage": format!("{size}Gi")}, "claimRef": kept}}),
                    )
                });
            }
            Event::DeleteClaim(n) => drop(self.claims.remove(&format!("c{n}"))),
            Event::PlanClaim(n) => {
                if let Some(claim) = self.claims.get(&format!("c{n}")) {
                    let steps = self.plan_claim(claim);
                    self.begin(steps);
                }
            }
            Event::PlanVolume(n) => {
                if let Some(volume) = self.volumes.get(&format!("v{n}")) {
                    let steps = self.plan_volume(volume);
                    self.begin(steps);
                }
            }
            Event::Go(pass, steps, ends) => {
                if self.reconciles.is_empty() {
                    return;
                }
                let at = pass % self.reconciles.len();
                let mut pass = self.reconciles.remove(at);
                let count = (*steps).min(pass.steps.len());
                let done: Vec<Step> = pass.steps.drain(..count).collect();
                let is_refused = done.into_iter().any(|step| !self.write(step, &mut pass.versions));
                if !is_refused && !ends && !pass.steps.is_empty() {
                    self.reconciles.push(pass);
                }
            }
        }
    }

    fn plan_claim(&self, claim: &PersistentVolumeClaim) -> Vec<Step> {
        let volumes: Vec<Arc<PersistentVolume>> = self.volumes.values().cloned().map(Arc::new).collect();
        let view = plan::View {
            named: self.volumes.get(volume_name(claim)),
            found: if volume_name(claim).is_empty() {
                best(claim, &volumes, false)
            } else {
                None
            },
            ..plan::View::default()
        };
        plan::claim(claim, &view, 0)
    }

    fn plan_volume(&self, volume: &PersistentVolume) -> Vec<Step> {
        let claim = claim_ref(volume).and_then(|reference| {
            let claim = self.claims.get(&*referred(reference).name)?;
            (reference.uid.as_deref() == Some(uid(&claim.metadata))).then_some(claim)
        });
        plan::volume(volume, claim, 0)
    }

    fn begin(&mut self, steps: Vec<Step>) {
        if !steps.is_empty() {
            self.reconciles.push(Reconcile {
                steps,
                versions: BTreeMap::new(),
            });
        }
    }

    /// Applies a step as the API server would. Returns whether it was accepted.
    fn write(&mut self, step: Step, versions: &mut BTreeMap<String, String>) -> bool {
        let version = self.next();
        let mut accept = |given: &mut ObjectMeta, stored: Option<&ObjectMeta>| {
            let wanted = versions.get(uid(given)).cloned().or(given.resource_version.clone());
            let is_same = stored.is_some_and(|stored| stored.uid == given.uid && stored.resource_version == wanted);
            given.resource_version = Some(version.clone());
            versions.insert(uid(given).to_owned(), version.clone());
            is_same
        };
        match step {
            Step::Volume(mut new) => {
                let Some(stored) = self.volumes.get_mut(name(&new.metadata)) else {
                    return false;
                };
                let is_accepted = accept(&mut new.metadata, Some(&stored.metadata));
                if is_accepted {
                    new.status.clone_from(&stored.status);
                    *stored = *new;
                }
                is_accepted
            }
            Step::VolumeStatus(mut new) => {
                let Some(stored) = self.volumes.get_mut(name(&new.metadata)) else {
                    return false;
                };
                let is_accepted = accept(&mut new.metadata, Some(&stored.metadata));
                if is_accepted {
                    stored.status = new.status;
                    stored.metadata.resource_version = new.metadata.resource_version;
                }
                is_accepted
            }
            Step::Claim(mut new) => {
                let Some(stored) = self.claims.get_mut(name(&new.metadata)) else {
                    return false;
                };
                let is_accepted = accept(&mut new.metadata, Some(&stored.metadata));
                if is_accepted {
                    new.status.clone_from(&stored.status);
                    *stored = *new;
                }
                is_accepted
            }
            Step::ClaimStatus(mut new) => {
                let Some(stored) = self.claims.get_mut(name(&new.metadata)) else {
                    return false;
                };
                let is_accepted = accept(&mut new.metadata, Some(&stored.metadata));
                if is_accepted {
                    stored.status = new.status;
                    stored.metadata.resource_version = new.metadata.resource_version;
                }
                is_accepted
            }
            Step::Event(_) | Step::CreateVolume(_) | Step::DeleteVolume(..) => true,
        }
    }

    /// Returns the mutually bound pairs, as volume UID and claim UID.
    fn pairs(&self) -> Vec<(String, String)> {
        let pairs = self.volumes.values().flat_map(|volume| {
            let bound = self.claims.values().filter(|claim| are_bound(volume, claim));
            bound.map(|claim| (uid(&volume.metadata).to_owned(), uid(&claim.metadata).to_owned()))
        });
        pairs.collect()
    }

    /// Reconciles everything serially. Returns whether the state converged.
    fn settle(&mut self) -> bool {
        self.reconciles.clear();
        for _ in 0..40 {
            let claims: Vec<_> = self.claims.keys().cloned().collect();
            let volumes: Vec<_> = self.volumes.keys().cloned().collect();
            let mut is_at_rest = true;
            for name in claims {
                let steps = self.plan_claim(&self.claims[&name]);
                is_at_rest &= self.finish(steps);
            }
            for name in volumes {
                let steps = self.plan_volume(&self.volumes[&name]);
                is_at_rest &= self.finish(steps);
            }
            if is_at_rest {
                return true;
            }
        }
        false
    }

    /// Applies all steps. Returns `true` if none was a write.
    fn finish(&mut self, steps: Vec<Step>) -> bool {
        let mut versions = BTreeMap::new();
        let is_at_rest = steps.iter().all(|step| matches!(step, Step::Event(_)));
        for step in steps {
            assert!(self.write(step, &mut versions), "there is no concurrent writer");
        }
        is_at_rest
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    #[test]
    fn a_volume_has_one_claim_and_keeps_it(events in prop::collection::vec(event(), 1..60)) {
        let mut world = World::default();
        let mut before: Vec<(String, String)> = Vec::new();
        for event in &events {
            world.happen(event);
            let pairs = world.pairs();
            let claims: Vec<String> = world.claims.values().map(|claim| uid(&claim.metadata).to_owned()).collect();
            for (at, pair) in pairs.iter().enumerate() {
                prop_assert!(pairs[at + 1..].iter().all(|other| other.0 != pair.0 && other.1 != pair.1));
            }
            for pair in before.iter().filter(|pair| claims.contains(&pair.1)) {
                prop_assert!(pairs.contains(pair), "{pair:?} separated by {event:?}");
            }
            before = pairs;
        }
        let kept = before;
        prop_assert!(world.settle(), "the reconciles do not converge");
        let pairs = world.pairs();
        prop_assert!(kept.iter().all(|pair| pairs.contains(pair)));
        // No claim stays pending while a suitable volume is available.
        let is_free = world.volumes.values().any(|volume| claim_ref(volume).is_none());
        let is_waiting = world.claims.values().any(|claim| volume_name(claim).is_empty());
        prop_assert!(!(is_free && is_waiting));
    }
}
