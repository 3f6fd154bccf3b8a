//! Table tests of the garbage collector's rules, and property tests over event orderings.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::convert::Infallible;

use proptest::prelude::*;

use super::*;

/// Resolver for a test cluster with the single resource `k/things`.
struct Flat;

impl OwnerResolver for Flat {
    fn place(&self, namespace: &str, owner: &OwnerReference) -> OwnerLocation {
        match owner.kind.as_str() {
            "Unserved" => OwnerLocation::Unserved,
            "Namespaced" if namespace.is_empty() => OwnerLocation::InvalidScope,
            _ => OwnerLocation::At(place(&owner.name)),
        }
    }
}

fn place(name: &str) -> Id {
    format!("k/things/ns/{name}").into()
}

fn owner(name: &str, uid: u64, blocks: bool) -> OwnerReference {
    OwnerReference {
        api_version: "k/v1".into(),
        kind: "Thing".into(),
        name: name.into(),
        uid: format!("{name}-{uid}"),
        controller: None,
        block_owner_deletion: Some(blocks),
    }
}

fn thing(name: &str, owners: &[OwnerReference]) -> Meta {
    Meta {
        name: name.into(),
        namespace: "ns".into(),
        uid: format!("{name}-1"),
        resource_version: "1".into(),
        owner_references: owners.to_vec(),
        ..Meta::default()
    }
}

fn ending(meta: Meta, finalizer: &str) -> Meta {
    Meta {
        finalizers: vec!["x/y".into(), finalizer.into()],
        deletion_timestamp: Some("now".into()),
        ..meta
    }
}

/// Returns the action for the object `of`, given that `world` is stored and the objects in `gone` were deleted.
fn step(of: &str, world: &[Meta], gone: &[&str]) -> Step {
    let mut graph = Graph::default();
    for meta in world {
        graph.put(&place(&meta.name), meta, &Flat);
    }
    for name in gone {
        graph.put(&place(name), &thing(name, &[]), &Flat);
        graph.remove(&place(name));
    }
    let read = |id: &Id| Ok::<_, Infallible>(world.iter().find(|meta| place(&meta.name) == *id).cloned());
    let meta = world.iter().find(|meta| meta.name == of).expect("in the world");
    let Ok(step) = decide(&place(of), meta, &graph, &Flat, read);
    step
}

#[test]
fn new_dependent_is_queued_unless_its_owners_are_known_to_exist() {
    let mut graph = Graph::default();
    let is_queued = |graph: &mut Graph, name: &str, owners: &[OwnerReference]| {
        let queued = graph.put(&place(name), &thing(name, owners), &Flat);
        queued.contains(&place(name))
    };
    let a = [owner("a", 1, true)];
    assert!(is_queued(&mut graph, "first", &a));
    // The store may be ahead of the events, so a reconcile's finding does not count.
    graph.found_owners(&place("first"));
    assert!(is_queued(&mut graph, "second", &a));
    graph.put(&place("a"), &thing("a", &[]), &Flat);
    assert!(!is_queued(&mut graph, "skipped", &a));
    assert!(is_queued(&mut graph, "of-earlier", &[owner("a", 0, true)]));
    assert!(is_queued(&mut graph, "of-two", &[a[0].clone(), owner("b", 1, true)]));
    assert!(graph.remove(&place("a")).contains(&place("skipped")));
    assert!(is_queued(&mut graph, "of-deleted", &a));
    graph.put(&place("a"), &ending(thing("a", &[]), FOREGROUND), &Flat);
    assert!(is_queued(&mut graph, "of-waiting", &a));
}

#[test]
fn decide_returns_the_expected_action() {
    let delete = |propagation| Step::Delete {
        propagation,
        unblocked: None,
        never_seen: Vec::new(),
    };
    let (a, b) = (|| owner("a", 1, true), || owner("b", 1, true));
    let foreign = OwnerReference {
        kind: "Unserved".into(),
        ..owner("c", 1, false)
    };
    let with = |finalizer: &str, meta: Meta| Meta {
        finalizers: vec![finalizer.into()],
        ..meta
    };
    let cases: Vec<(&str, Vec<Meta>, Vec<&str>, Step)> = vec![
        ("nobody's", vec![thing("x", &[])], vec![], Step::Nothing),
        (
            "owned",
            vec![thing("x", &[a()]), thing("a", &[])],
            vec![],
            Step::Nothing,
        ),
        (
            "lost",
            vec![thing("x", &[a()])],
            vec!["a"],
            delete(Propagation::Background),
        ),
        (
            "lost, asks to orphan",
            vec![with(ORPHAN, thing("x", &[a()]))],
            vec!["a"],
            delete(Propagation::Orphan),
        ),
        (
            "lost, asks to wait",
            vec![with(FOREGROUND, thing("x", &[a()]))],
            vec!["a"],
            delete(Propagation::Foreground),
        ),
        (
            "of another with the name",
            vec![thing("x", &[owner("a", 0, true)]), thing("a", &[])],
            vec![],
            Step::Delete {
                propagation: Propagation::Background,
                unblocked: None,
                never_seen: vec![owner("a", 0, true)],
            },
        ),
        (
            "one owner is left",
            vec![thing("x", &[a(), b()]), thing("a", &[])],
            vec!["b"],
            Step::Keep(vec![a()]),
        ),
        (
            "one owner waits, one stays",
            vec![
                thing("x", &[a(), b()]),
                ending(thing("a", &[]), FOREGROUND),
                thing("b", &[]),
            ],
            vec![],
            Step::Keep(vec![b()]),
        ),
        (
            "the owner waits",
            vec![thing("x", &[a()]), ending(thing("a", &[]), FOREGROUND)],
            vec![],
            delete(Propagation::Background),
        ),
        (
            "the owner waits, and it has dependents",
            vec![
                thing("x", &[a()]),
                ending(thing("a", &[]), FOREGROUND),
                thing("y", &[owner("x", 1, true)]),
            ],
            vec![],
            delete(Propagation::Foreground),
        ),
        (
            "the owner waits, and is its dependent",
            vec![
                thing("x", &[a()]),
                ending(thing("a", &[owner("x", 1, true)]), FOREGROUND),
            ],
            vec![],
            Step::Delete {
                propagation: Propagation::Foreground,
                unblocked: Some(vec![owner("a", 1, false)]),
                never_seen: Vec::new(),
            },
        ),
        (
            "the owner ends by itself",
            vec![thing("x", &[a()]), ending(thing("a", &[]), "z")],
            vec![],
            Step::Nothing,
        ),
        (
            "a kind that is not served",
            vec![thing("x", &[foreign, a()])],
            vec!["a"],
            Step::Nothing,
        ),
        (
            "ending by itself",
            vec![ending(thing("x", &[a()]), "z")],
            vec!["a"],
            Step::Nothing,
        ),
        (
            "waits for nothing",
            vec![ending(thing("x", &[]), FOREGROUND)],
            vec![],
            Step::RemoveFinalizer(FOREGROUND),
        ),
        (
            "waits for nothing that blocks",
            vec![ending(thing("x", &[]), FOREGROUND), thing("y", &[owner("x", 1, false)])],
            vec![],
            Step::RemoveFinalizer(FOREGROUND),
        ),
        (
            "waits",
            vec![ending(thing("x", &[]), FOREGROUND), thing("y", &[owner("x", 1, true)])],
            vec![],
            Step::Nothing,
        ),
        (
            "waits for itself",
            vec![ending(thing("x", &[owner("x", 1, true)]), FOREGROUND)],
            vec![],
            Step::RemoveFinalizer(FOREGROUND),
        ),
        (
            "wait for each other",
            vec![
                ending(thing("x", &[owner("y", 1, true)]), FOREGROUND),
                ending(thing("y", &[owner("x", 1, true)]), FOREGROUND),
            ],
            vec![],
            Step::RemoveFinalizer(FOREGROUND),
        ),
        (
            "lets none go",
            vec![ending(thing("x", &[]), ORPHAN)],
            vec![],
            Step::RemoveFinalizer(ORPHAN),
        ),
        (
            "lets others go",
            vec![ending(thing("x", &[]), ORPHAN), thing("y", &[owner("x", 1, true)])],
            vec![],
            Step::Orphan(vec![place("y")]),
        ),
    ];
    for (what, world, gone, wanted) in cases {
        assert_eq!(step("x", &world, &gone), wanted, "{what}");
    }
}

/// Simulated store with a watch log, a collector, and actions that were planned but not yet applied.
#[derive(Default)]
struct World {
    stored: RefCell<BTreeMap<Id, Meta>>,
    log: VecDeque<(Id, Option<Meta>)>,
    graph: Graph,
    queue: BTreeSet<Id>,
    decided: Vec<(Id, Meta, Step)>,
    revision: u64,
}

#[derive(Debug, Clone)]
enum Event {
    Create(usize, Vec<(usize, bool)>),
    Own(usize, Vec<(usize, bool)>),
    Delete(usize, Propagation),
    Deliver,
    Decide(usize),
    Take(usize),
}

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

impl World {
    fn get(&self, id: &Id) -> Option<Meta> {
        self.stored.borrow().get(id).cloned()
    }

    fn write(&mut self, id: &Id, meta: Option<Meta>) {
        self.revision += 1;
        let meta = meta.filter(|meta| !meta.is_terminating() || !meta.finalizers.is_empty());
        let meta = meta.map(|meta| Meta {
            resource_version: self.revision.to_string(),
            ..meta
        });
        match &meta {
            Some(meta) => self.stored.get_mut().insert(id.clone(), meta.clone()),
            None => self.stored.get_mut().remove(id),
        };
        self.log.push_back((id.clone(), meta));
    }

    fn owners(&self, of: &[(usize, bool)]) -> Vec<OwnerReference> {
        let mut owners = Vec::new();
        for (which, blocks) in of {
            if let Some(found) = self.get(&place(NAMES[*which])) {
                owners.push(OwnerReference {
                    uid: found.uid,
                    ..owner(&found.name, 0, *blocks)
                });
            }
        }
        owners
    }

    /// Deletes an object as the API server does.
    fn delete(&mut self, id: &Id, propagation: Propagation) {
        let Some(mut meta) = self.get(id) else { return };
        meta.finalizers
            .retain(|finalizer| finalizer != ORPHAN && finalizer != FOREGROUND);
        match propagation {
            Propagation::Orphan => meta.finalizers.push(ORPHAN.into()),
            Propagation::Foreground => meta.finalizers.push(FOREGROUND.into()),
            Propagation::Background => {}
        }
        meta.deletion_timestamp = Some("now".into());
        self.write(id, Some(meta));
    }

    fn deliver(&mut self) -> bool {
        let Some((id, meta)) = self.log.pop_front() else {
            return false;
        };
        let requeue = match meta {
            Some(meta) => self.graph.put(&id, &meta, &Flat),
            None => self.graph.remove(&id),
        };
        self.queue.extend(requeue);
        true
    }

    /// Plans one queued object. As in a reconcile, all watch events are delivered first.
    fn decide(&mut self, nth: usize) {
        while self.deliver() {}
        let Some(id) = self.queue.iter().nth(nth % self.queue.len().max(1)).cloned() else {
            return;
        };
        self.queue.remove(&id);
        let Some(meta) = self.get(&id) else { return };
        let Ok(step) = decide(&id, &meta, &self.graph, &Flat, |id| Ok::<_, Infallible>(self.get(id)));
        if step != Step::Nothing {
            self.decided.push((id, meta, step));
        }
    }

    /// Applies an action that was planned earlier. It conflicts if the object has changed since.
    fn take(&mut self, nth: usize) {
        if self.decided.is_empty() {
            return;
        }
        let (id, meta, step) = self.decided.swap_remove(nth % self.decided.len());
        if let Step::Orphan(dependents) = step {
            for dependent in dependents {
                let Some(mut found) = self.get(&dependent) else {
                    continue;
                };
                if let Some(left) = without(&found.owner_references, &meta.uid) {
                    found.owner_references = left;
                    self.write(&dependent, Some(found));
                }
            }
            self.queue.insert(id);
            return;
        }
        if self
            .get(&id)
            .is_none_or(|now| now.resource_version != meta.resource_version)
        {
            self.queue.insert(id);
            return;
        }
        match step {
            Step::RemoveFinalizer(finalizer) => {
                let mut meta = meta;
                meta.finalizers.retain(|have| have != finalizer);
                self.write(&id, Some(meta));
            }
            Step::Keep(owner_references) => self.write(
                &id,
                Some(Meta {
                    owner_references,
                    ..meta
                }),
            ),
            Step::Delete {
                unblocked: Some(owner_references),
                ..
            } => {
                self.write(
                    &id,
                    Some(Meta {
                        owner_references,
                        ..meta
                    }),
                );
                self.queue.insert(id);
            }
            Step::Delete { propagation, .. } => {
                for reference in &meta.owner_references {
                    let owner = self
                        .get(&place(&reference.name))
                        .filter(|owner| owner.uid == reference.uid);
                    assert!(
                        owner.is_none_or(|owner| owner.is_waiting()),
                        "{id} is deleted and {} lives",
                        reference.name
                    );
                }
                self.delete(&id, propagation);
            }
            Step::Nothing | Step::Orphan(_) => {}
        }
    }

    /// Runs the collector until it is idle.
    fn rest(&mut self) {
        let mut steps = 0;
        while !(self.log.is_empty() && self.queue.is_empty() && self.decided.is_empty()) {
            self.decide(steps);
            self.take(steps);
            steps += 1;
            assert!(steps < 2000, "the collector never becomes idle");
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Create(which, owners) => {
                let id = place(NAMES[which]);
                if self.get(&id).is_none() {
                    let owners = self.owners(&owners);
                    let uid = format!("{}-{}", NAMES[which], self.revision + 1);
                    self.write(
                        &id,
                        Some(Meta {
                            uid,
                            ..thing(NAMES[which], &owners)
                        }),
                    );
                }
            }
            Event::Own(which, owners) => {
                let id = place(NAMES[which]);
                if let Some(meta) = self.get(&id) {
                    let owner_references = self.owners(&owners);
                    self.write(
                        &id,
                        Some(Meta {
                            owner_references,
                            ..meta
                        }),
                    );
                }
            }
            Event::Delete(which, propagation) => {
                let id = place(NAMES[which]);
                if self.get(&id).is_some_and(|meta| !meta.is_terminating()) {
                    self.delete(&id, propagation);
                }
            }
            Event::Deliver => {
                self.deliver();
            }
            Event::Decide(nth) => self.decide(nth),
            Event::Take(nth) => self.take(nth),
        }
    }
}

/// Deletes a from the ownership chain or cycle a, b, c, beside the unrelated d, and returns the remaining names.
fn left(propagation: Propagation, is_circle: bool) -> Vec<String> {
    let mut world = World::default();
    let (a, b, c, d) = (0, 1, 2, 3);
    for (which, owners) in [(a, vec![]), (b, vec![(a, true)]), (c, vec![(b, true)]), (d, vec![])] {
        world.happen(Event::Create(which, owners));
    }
    if is_circle {
        world.happen(Event::Own(a, vec![(c, true)]));
    }
    world.rest();
    assert_eq!(world.stored.borrow().len(), 4, "nothing is garbage yet");
    world.happen(Event::Delete(a, propagation));
    world.rest();
    let stored = world.stored.borrow();
    stored.values().map(|meta| meta.name.clone()).collect()
}

#[test]
fn a_deletion_reaches_all_dependents_or_none() {
    for is_circle in [false, true] {
        assert_eq!(left(Propagation::Background, is_circle), ["d"]);
        assert_eq!(left(Propagation::Foreground, is_circle), ["d"]);
        assert_eq!(left(Propagation::Orphan, is_circle), ["b", "c", "d"]);
    }
}

fn event() -> impl Strategy<Value = Event> {
    let owners = || prop::collection::vec((0..NAMES.len(), any::<bool>()), 0..3);
    let propagation = prop_oneof![
        Just(Propagation::Background),
        Just(Propagation::Foreground),
        Just(Propagation::Orphan)
    ];
    prop_oneof![
        4 => (0..NAMES.len(), owners()).prop_map(|(which, owners)| Event::Create(which, owners)),
        2 => (0..NAMES.len(), owners()).prop_map(|(which, owners)| Event::Own(which, owners)),
        3 => (0..NAMES.len(), propagation).prop_map(|(which, how)| Event::Delete(which, how)),
        2 => Just(Event::Deliver),
        4 => (0..8usize).prop_map(Event::Decide),
        4 => (0..8usize).prop_map(Event::Take),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, ..ProptestConfig::default() })]

    /// No object with a live owner is deleted, every deletion completes, and objects without live owners are collected.
    #[test]
    fn only_objects_without_live_owners_are_collected(events in prop::collection::vec(event(), 1..60)) {
        let mut world = World::default();
        for event in events {
            world.happen(event);
        }
        world.rest();
        for (id, meta) in world.stored.borrow().iter() {
            prop_assert!(!meta.is_terminating(), "{id} never ends");
            let lives = |of: &OwnerReference| world.get(&place(&of.name)).is_some_and(|owner| owner.uid == of.uid);
            prop_assert!(meta.owner_references.iter().all(lives), "{id} has owners that are gone");
        }
        prop_assert!(world.graph.is_empty_without(&world.stored.borrow().keys().cloned().collect()));
    }
}
