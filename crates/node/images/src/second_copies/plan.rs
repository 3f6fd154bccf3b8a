//! The choice of the two members that keep each imported image.
//!
//! Every member computes it from the inventories of all, and carries out its own part. That needs no leader or quorum.
//! Members whose views differ can make a surplus copy, which garbage collection may remove.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use engenho_content::{Digest, Inventory, InventoryEntry, Purpose};
use revoada_core::MemberId;

/// Number of members that keep an imported image.
const COPIES: usize = 2;

/// A member that shares images.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Holder {
    pub platform: String,
    /// False for the class node. Such a member can take a copy, but cannot cause or remove one elsewhere.
    pub is_trusted: bool,
    pub presence: Presence,
    pub inventory: Arc<Inventory>,
}

/// Whether a member's copies count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Presence {
    Alive,
    /// It may only be restarting. Its copies count, but it takes no new one.
    Away,
    Lost,
}

/// A copy to fetch from other members.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Fetch {
    pub id: Digest,
    pub references: BTreeSet<String>,
    /// Zero if only references are missing.
    pub bytes: u64,
    pub lineage: u64,
    /// False if only members of the class node offer it. They can invent any number of images.
    pub is_trusted: bool,
}

/// One member's part.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Plan {
    /// The images that garbage collection must keep.
    pub keep: BTreeSet<Digest>,
    /// The images that get a lineage: the given one, or else a new one.
    pub adopt: Vec<(Digest, Option<u64>)>,
    pub fetch: Vec<Fetch>,
    /// The copies of images that were removed from the cluster, with their lineages.
    pub remove: Vec<(Digest, u64)>,
}

/// One image in the inventories of the members with one platform.
struct Copies<'a> {
    id: &'a Digest,
    members: &'a BTreeMap<MemberId, &'a Holder>,
    /// The lineages that have a tombstone.
    removed: BTreeSet<u64>,
}

impl<'a> Copies<'a> {
    fn entries(&self) -> impl Iterator<Item = (&'a Holder, &'a InventoryEntry)> {
        let members = self.members.values().copied();
        let present = members.filter(|holder| holder.presence != Presence::Lost);
        present.filter_map(|holder| Some((holder, holder.inventory.images.get(self.id)?)))
    }

    fn live(&self, entry: &InventoryEntry) -> Option<u64> {
        entry.lineage.filter(|lineage| !self.removed.contains(lineage))
    }

    /// Returns the lineage for a further copy, or `None` if the image is to have none.
    fn lineage(&self) -> Option<u64> {
        let ranked = self.entries().filter_map(|(holder, entry)| {
            let lineage = self
                .live(entry)
                .filter(|_| holder.is_trusted || self.removed.is_empty())?;
            Some((holder.is_trusted, entry.is_imported, lineage))
        });
        ranked.max().map(|(_, _, lineage)| lineage)
    }

    /// Returns the members that keep the image: importers, then control members, then those that have it anyway.
    fn keepers(&self) -> Vec<MemberId> {
        let mut ranked = Vec::new();
        for (id, holder) in self.members {
            let entry = holder.inventory.images.get(self.id);
            let is_eligible = match entry {
                Some(_) => holder.presence != Presence::Lost,
                None => holder.presence == Presence::Alive && !holder.inventory.declined.contains(self.id),
            };
            if is_eligible {
                let is_importer = entry.is_some_and(|entry| entry.is_imported);
                let purpose = entry.map(|entry| entry.purpose == Purpose::SecondCopy);
                // Rendezvous hashing spreads the copies over the members.
                let hash = blake3::hash(&[&id.as_bytes()[..], self.id.hex().as_bytes()].concat());
                ranked.push((holder.is_trusted, is_importer, purpose, *hash.as_bytes(), *id));
            }
        }
        ranked.sort_unstable();
        ranked.iter().rev().take(COPIES).map(|rank| rank.4).collect()
    }

    /// Returns what a keeper with the copy `own` lacks, and a live member has.
    fn fetch(&self, own: Option<&InventoryEntry>, lineage: u64) -> Option<Fetch> {
        let sources = Vec::from_iter(self.entries().filter(|(holder, _)| holder.presence == Presence::Alive));
        let mut references = BTreeSet::new();
        for (holder, entry) in &sources {
            // The store takes a tag only if a control member's record vouches for it. A digest has no such record.
            let is_credible = |text: &&String| holder.is_trusted || own.is_none() && !text.contains('@');
            let is_missing = |text: &&String| own.is_none_or(|own| !own.references.contains(*text));
            references.extend(entry.references.iter().filter(is_credible).filter(is_missing).cloned());
        }
        let (holder, source) = sources.iter().max_by_key(|(holder, _)| holder.is_trusted)?;
        (!references.is_empty()).then(|| Fetch {
            id: self.id.clone(),
            references,
            bytes: if own.is_some() { 0 } else { source.bytes },
            lineage,
            is_trusted: holder.is_trusted,
        })
    }
}

/// Returns the part of the member `me`, which is one of `members`.
pub(super) fn plan(me: MemberId, members: &BTreeMap<MemberId, Holder>) -> Plan {
    let mut plan = Plan::default();
    let Some(own) = members.get(&me) else {
        return plan;
    };
    let peers = members.iter().filter(|(_, holder)| holder.platform == own.platform);
    let members = BTreeMap::from_iter(peers.map(|(id, holder)| (*id, holder)));
    let mut tombstones: BTreeMap<&Digest, BTreeSet<u64>> = BTreeMap::new();
    for holder in members.values().filter(|holder| holder.is_trusted) {
        for (id, lineage) in &holder.inventory.tombstones {
            tombstones.entry(id).or_default().insert(*lineage);
        }
    }
    for id in BTreeSet::from_iter(members.values().flat_map(|holder| holder.inventory.images.keys())) {
        let copies = Copies {
            id,
            members: &members,
            removed: tombstones.remove(id).unwrap_or_default(),
        };
        let entry = own.inventory.images.get(id);
        let lineage = copies.lineage();
        if let Some(entry) = entry.filter(|entry| copies.live(entry).is_none()) {
            let has_importer = copies.entries().any(|(holder, it)| holder.is_trusted && it.is_imported);
            let is_orphan = entry.is_vouched && !has_importer && copies.removed.is_empty();
            if lineage.is_some() || own.is_trusted && (entry.is_imported || is_orphan) {
                plan.adopt.push((id.clone(), lineage));
            } else if let Some(removed) = entry.lineage.filter(|_| !has_importer) {
                plan.remove.push((id.clone(), removed));
            }
        }
        if let Some(lineage) = lineage.filter(|_| copies.keepers().contains(&me)) {
            plan.keep.insert(id.clone());
            if !own.inventory.declined.contains(id) {
                plan.fetch.extend(copies.fetch(entry, lineage));
            }
        }
    }
    plan
}

#[cfg(test)]
#[path = "plan_tests.rs"]
mod tests;
