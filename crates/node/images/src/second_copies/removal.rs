//! The reach of `engenho image rm`: one member's copy of an imported image, or all of them.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::time::Duration;

use engenho_content::{ContentError, Digest, InventoryEntry, Purpose};
use engenho_member::api::member_name;
use revoada_core::MemberId;

use crate::{ImageService, ImageStore, others_with_images};

/// Time for which a member takes no second copy of an image that was removed from it.
const DECLINED_FOR: Duration = Duration::from_secs(600);

impl ImageService {
    /// Removes an image from this member, and returns false if it has none of that name.
    ///
    /// An imported image goes from the other members too, unless one of them imported it as well, or has a copy of its
    /// own that a workload needs. `warnings` then gets the names of those.
    pub(crate) async fn remove(
        &self,
        open: &ImageStore,
        name: &str,
        warnings: &mut Vec<String>,
    ) -> Result<bool, ContentError> {
        let id = open.images.find(name).map(|image| image.id.clone());
        let own = id.as_ref().and_then(|id| open.images.inventory().images.remove(id));
        let (Some(id), Some(own)) = (id, own) else {
            return open.images.remove(name).await;
        };
        let others = self.other_copies(open, &id).await;
        let is_importer = |member: &MemberId, entry: &InventoryEntry| entry.is_imported && self.is_trusted(member);
        let having = |is_meant: &dyn Fn(&MemberId, &InventoryEntry) -> bool| {
            let members = others.iter().filter(|(member, entry)| is_meant(member, entry));
            BTreeSet::from_iter(members.map(|(member, _)| member_name(&self.member, member)))
        };
        let mut staying = having(&is_importer);
        let users = having(&|_, entry| entry.purpose != Purpose::SecondCopy);
        if staying.is_empty() && !users.is_empty() {
            let needed = self.workloads.needed_among(own.references.clone()).await;
            if !needed.is_empty() {
                staying = users;
            }
        }
        let was_here = open.images.remove(name).await?;
        if staying.is_empty() && self.is_trusted(&self.member.id()) {
            // Without any lineage, the tombstone still keeps a cached copy from starting one.
            let lineages = others.values().chain([&own]).map(|entry| entry.lineage.unwrap_or(0));
            let lineages = BTreeSet::from_iter(lineages);
            open.images.add_tombstones(id, lineages).await?;
        } else {
            open.images.decline(id, DECLINED_FOR);
        }
        if !staying.is_empty() {
            let members = Vec::from_iter(staying).join(", ");
            warnings.push(format!(
                "the cluster keeps {name}, because {members} imported it or a workload needs it: remove it there too"
            ));
        }
        Ok(was_here)
    }

    /// Returns the other members' copies of an image. For one that does not answer, the last known inventory counts.
    async fn other_copies(&self, open: &ImageStore, id: &Digest) -> BTreeMap<MemberId, InventoryEntry> {
        let mut copies = BTreeMap::new();
        for (member, holder) in self.inventories.holders.lock().iter() {
            copies.extend(holder.inventory.images.get(id).map(|entry| (*member, entry.clone())));
        }
        copies.remove(&self.member.id());
        if let Some(exchange) = &open.exchange {
            let others = HashSet::from_iter(others_with_images(&self.member));
            for (member, mut inventory) in exchange.inventories(&others).await {
                copies.remove(&member);
                copies.extend(inventory.images.remove(id).map(|entry| (member, entry)));
            }
        }
        copies
    }
}
