//! Tests of the choice of keepers, on clusters in which every member carries out its plan.

use revoada_core::key::SecretKey;

use super::*;

const TAG: &str = "example.org/app:1";

struct Cluster {
    ids: Vec<MemberId>,
    members: BTreeMap<MemberId, Holder>,
    lineages: u64,
}

fn image() -> Digest {
    Digest::of(b"app")
}

impl Cluster {
    fn new(size: u8) -> Self {
        let ids = Vec::from_iter((1..=size).map(|seed| SecretKey::from_bytes(&[seed; 32]).member_id()));
        let holder = Holder {
            platform: "linux/amd64".to_owned(),
            is_trusted: true,
            presence: Presence::Alive,
            inventory: Arc::default(),
        };
        Self {
            members: ids.iter().map(|id| (*id, holder.clone())).collect(),
            ids,
            lineages: 0,
        }
    }

    fn member(&mut self, at: usize) -> &mut Holder {
        self.members.get_mut(&self.ids[at]).unwrap()
    }

    fn inventory(&mut self, at: usize) -> &mut Inventory {
        Arc::make_mut(&mut self.member(at).inventory)
    }

    fn entry(&mut self, at: usize) -> &mut InventoryEntry {
        let entry = self.inventory(at).images.entry(image()).or_default();
        entry.references.insert(TAG.to_owned());
        entry
    }

    fn import(&mut self, at: usize) -> Vec<usize> {
        self.entry(at).is_imported = true;
        self.settle()
    }

    fn remove(&mut self, at: usize) -> Vec<usize> {
        let lineage = self.inventory(at).images.remove(&image()).unwrap().lineage.unwrap();
        self.inventory(at).tombstones.insert((image(), lineage));
        self.settle()
    }

    fn set(&mut self, at: usize, presence: Presence) -> Vec<usize> {
        self.member(at).presence = presence;
        self.settle()
    }

    /// Runs the live members until none has work, and returns those that have the image.
    fn settle(&mut self) -> Vec<usize> {
        let alive = Vec::from_iter((0..self.ids.len()).filter(|at| self.member(*at).presence == Presence::Alive));
        for _ in 0..5 {
            let plans = Vec::from_iter(alive.iter().map(|at| (*at, plan(self.ids[*at], &self.members))));
            let is_idle = |plan: &Plan| plan.adopt.is_empty() && plan.fetch.is_empty() && plan.remove.is_empty();
            if plans.iter().all(|(_, plan)| is_idle(plan)) {
                let has_image = |at: &usize| self.inventory(*at).images.contains_key(&image());
                return alive.into_iter().filter(has_image).collect();
            }
            for (at, plan) in plans {
                for (_, lineage) in plan.adopt {
                    self.lineages += 1;
                    self.entry(at).lineage = lineage.or(Some(self.lineages));
                }
                for fetch in plan.fetch {
                    let entry = self.entry(at);
                    entry.references.extend(fetch.references);
                    entry.purpose = Purpose::SecondCopy;
                    entry.lineage = Some(fetch.lineage);
                }
                for (id, _) in plan.remove {
                    self.inventory(at).images.remove(&id);
                }
            }
        }
        panic!("the members do not settle");
    }

    fn keeps(&self, at: usize) -> bool {
        plan(self.ids[at], &self.members).keep.contains(&image())
    }
}

#[test]
fn import_gets_one_further_copy_which_is_made_again_after_a_loss() {
    let mut cluster = Cluster::new(5);
    let [0, second] = cluster.import(0)[..] else { panic!() };
    assert!(cluster.keeps(second));
    assert_eq!(cluster.set(0, Presence::Away), [second]);
    let holders = cluster.set(0, Presence::Lost);
    assert!(holders.len() == 2 && holders.iter().all(|at| cluster.keeps(*at)));
    // The surplus copy is left to garbage collection.
    let holders = cluster.set(0, Presence::Alive);
    assert_eq!(holders.iter().filter(|at| cluster.keeps(**at)).count(), 2);
}

#[test]
fn cached_copy_serves_as_the_second_and_gets_further_tags() {
    let mut cluster = Cluster::new(4);
    cluster.entry(3);
    assert_eq!(cluster.import(0), [0, 3]);
    assert!(cluster.keeps(3));
    cluster.entry(0).references.insert("example.org/app:2".to_owned());
    cluster.settle();
    assert_eq!(cluster.entry(3).references.len(), 2);
}

#[test]
fn copy_goes_to_a_control_member_of_the_platform_that_does_not_decline() {
    let mut cluster = Cluster::new(4);
    cluster.member(1).platform = "linux/arm64".to_owned();
    cluster.member(2).is_trusted = false;
    cluster.inventory(3).declined.insert(image());
    assert_eq!(cluster.import(0), [0, 2]);
    cluster.inventory(3).declined.clear();
    assert_eq!(cluster.settle(), [0, 2, 3]);
    assert!(cluster.keeps(3) && !cluster.keeps(2));
}

#[test]
fn removal_reaches_a_member_that_was_down_and_spares_a_later_import() {
    let mut cluster = Cluster::new(3);
    let second = cluster.import(0)[1];
    cluster.set(second, Presence::Lost);
    assert!(cluster.remove(0).is_empty());
    assert!(cluster.set(second, Presence::Alive).is_empty());
    assert_eq!(cluster.import(0), [0, second]);
    assert_eq!(cluster.set(0, Presence::Lost), [1, 2]);
}

#[test]
fn importer_that_missed_a_removal_keeps_the_image_and_gets_a_second_copy() {
    let mut cluster = Cluster::new(2);
    cluster.import(0);
    cluster.set(0, Presence::Lost);
    assert!(cluster.remove(1).is_empty());
    assert_eq!(cluster.set(0, Presence::Alive), [0, 1]);
}

#[test]
fn member_of_the_class_node_neither_spreads_nor_removes_an_image() {
    let mut cluster = Cluster::new(3);
    cluster.member(2).is_trusted = false;
    assert_eq!(cluster.import(2), [2]);
    assert_eq!(cluster.import(0), [0, 1, 2]);
    cluster.member(0).presence = Presence::Lost;
    assert_eq!(cluster.remove(2), [1, 2]);
}

#[test]
fn copy_whose_importer_left_earlier_gets_a_second() {
    let mut cluster = Cluster::new(2);
    cluster.entry(1).is_vouched = true;
    assert_eq!(cluster.settle(), [0, 1]);
}
