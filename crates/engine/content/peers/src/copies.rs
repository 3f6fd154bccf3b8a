//! Queries for the members' copies of images.

use std::collections::{BTreeSet, HashSet};

use engenho_content::{Digest, Inventory, Reference};
use futures_util::future::BoxFuture;
use revoada_core::MemberId;

use crate::exchange::Exchange;
use crate::wire::{ImageInfo, Request};

/// The fate of an image's second copies when one member's copy is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SecondCopies {
    /// They remain, as when the member leaves.
    Stay,
    /// They are removed with it, and so do not count.
    Go,
}

impl Exchange {
    /// Returns the inventories of those of the members that answer.
    pub fn inventories<'a>(&'a self, members: &'a HashSet<MemberId>) -> BoxFuture<'a, Vec<(MemberId, Inventory)>> {
        Box::pin(async move {
            let mut others: HashSet<MemberId> = self.members.peers().iter().map(|peer| peer.id).collect();
            others.retain(|id| !members.contains(id));
            let request = crate::tags::question_request("inventory images");
            let answers = self.query_all::<Option<Vec<u8>>>(&request, &others).await;
            let decode = |(id, answer): (MemberId, Option<Vec<u8>>)| Some((id, Inventory::decode(&answer?)?));
            answers.into_iter().filter_map(decode).collect()
        })
    }

    /// Returns another member's references that a registry may lack. Returns `None` if it does not answer.
    pub fn irreplaceable_at(&self, member: MemberId) -> BoxFuture<'_, Option<BTreeSet<String>>> {
        Box::pin(async move {
            let mut others: HashSet<MemberId> = self.members.peers().iter().map(|peer| peer.id).collect();
            if !others.remove(&member) {
                return None;
            }
            let request = crate::tags::question_request("irreplaceable images");
            let answers = self.query_all::<Option<Vec<u8>>>(&request, &others).await;
            let answer = answers.into_iter().find(|(id, _)| *id == member)?.1?;
            Some(String::from_utf8_lossy(&answer).lines().map(str::to_owned).collect())
        })
    }

    /// Returns the blobs of `holder`'s image, if no other member confirms that it has that build and keeps it.
    pub fn only_copy<'a>(
        &'a self,
        holder: MemberId,
        reference: &'a Reference,
        second_copies: SecondCopies,
    ) -> BoxFuture<'a, Option<Vec<Digest>>> {
        Box::pin(async move {
            // The order matters: an announcement ends when its image is removed.
            let removals = self.answers(&format!("removes {reference}")).await;
            let request = Request::Name {
                reference: reference.to_string(),
            };
            let mut copies = self.query_all::<Option<ImageInfo>>(&request, &HashSet::new()).await;
            copies.push((self.me(), self.offer(reference)));

            let staying = removals.into_iter().filter(|(_, removal)| removal.is_none());
            let mut staying: HashSet<MemberId> = staying.map(|(id, _)| id).collect();
            if second_copies == SecondCopies::Go {
                // Asked last, because a second copy may have arrived meanwhile.
                let answers = self.answers(&format!("second-copy {reference}")).await;
                staying.retain(|id| answers.contains(&(*id, None)));
            }
            staying.extend((!self.images.is_removal_announced(reference)).then(|| self.me()));
            staying.remove(&holder);
            let held = copies.iter().find(|(id, _)| *id == holder)?.1.as_ref()?;
            let is_same = |copy: &ImageInfo| copy.blobs.iter().any(|(blob, _)| *blob == held.manifest);
            let has_other = copies
                .iter()
                .any(|(id, copy)| staying.contains(id) && copy.as_ref().is_some_and(is_same));
            (!has_other).then(|| held.blobs.iter().map(|(blob, _)| blob.clone()).collect())
        })
    }
}
