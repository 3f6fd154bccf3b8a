//! The search for last copies of images before `leave`, `expel` and `image rm`.
//!
//! A copy is the last if a workload names the image, and neither another member nor a registry has that build.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result};
use engenho_content::{Digest, Reference};
use engenho_peers::SecondCopies;
use futures_util::future::{BoxFuture, join_all};
use revoada_core::MemberId;
use tokio::time::timeout;

use crate::{ImageService, ImageStore, others_with_images};

/// Number of images for which members and registries are asked at once.
const CONCURRENT_QUERIES: usize = 16;
/// Maximum time for all those queries.
const QUERIES_TIMEOUT: Duration = Duration::from_secs(40);

impl ImageService {
    /// Returns the images that the cluster would lose with a member, or `None` if that member cannot be asked.
    pub fn last_copies_of(&self, member: MemberId) -> BoxFuture<'_, Result<Option<Vec<String>>>> {
        Box::pin(async move {
            let (is_own, others) = (member == self.member.id(), others_with_images(&self.member));
            if others.is_empty() || !is_own && !others.contains(&member) {
                return Ok(Some(Vec::new()));
            }
            // A member that shares no images is no source for the others, and cannot ask them.
            let Some((open, exchange)) = self.opened().and_then(|open| Some((open, open.exchange.as_ref()?))) else {
                return Ok(is_own.then(Vec::new));
            };
            let candidates = match is_own {
                true => Some(open.images.irreplaceable(None)),
                false => exchange.irreplaceable_at(member).await,
            };
            match candidates {
                Some(candidates) => self
                    .last_copies(open, member, candidates, SecondCopies::Stay)
                    .await
                    .map(Some),
                None => Ok(None),
            }
        })
    }

    /// Returns the references that the cluster would lose with this member's copy of an image.
    pub fn last_copies_in<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Vec<String>>> {
        Box::pin(async move {
            let open = self.open().await?;
            let image = open.images.find(name);
            let candidates = image.map(|image| open.images.irreplaceable(Some(&*image)));
            let me = self.member.id();
            let second_copies = if self.is_trusted(&me) {
                SecondCopies::Go
            } else {
                SecondCopies::Stay
            };
            self.last_copies(open, me, candidates.unwrap_or_default(), second_copies)
                .await
        })
    }

    /// Returns those of `holder`'s `candidates` that are last copies. If there is none, their removal from this member
    /// stays announced.
    async fn last_copies(
        &self,
        open: &ImageStore,
        holder: MemberId,
        candidates: BTreeSet<String>,
        second_copies: SecondCopies,
    ) -> Result<Vec<String>> {
        if candidates.is_empty() {
            return Ok(Vec::new());
        }
        let needed = self.workloads.needed_among(candidates).await;
        let needed: Vec<Reference> = needed.iter().filter_map(|text| text.parse().ok()).collect();
        let own: &[Reference] = if holder == self.member.id() { &needed } else { &[] };
        for reference in own {
            open.images.announce_removal(reference);
        }
        let found = timeout(QUERIES_TIMEOUT, find_last(open, holder, &needed, second_copies)).await;
        if !found.as_ref().is_ok_and(Vec::is_empty) {
            for reference in own {
                open.images.withdraw_removal(reference);
            }
        }
        found.context("members or registries did not answer in time")
    }
}

async fn find_last(
    open: &ImageStore,
    holder: MemberId,
    references: &[Reference],
    second_copies: SecondCopies,
) -> Vec<String> {
    let mut found = Vec::new();
    for batch in references.chunks(CONCURRENT_QUERIES) {
        let mut queries = Vec::new();
        for reference in batch {
            queries.push(if_last(open, holder, reference, second_copies));
        }
        let answers = join_all(queries).await;
        found.extend(answers.into_iter().flatten());
    }
    found
}

/// Returns the reference as text, if `holder` has the last copy.
async fn if_last(
    open: &ImageStore,
    holder: MemberId,
    reference: &Reference,
    second_copies: SecondCopies,
) -> Option<String> {
    let blobs: Vec<Digest> = match &open.exchange {
        Some(exchange) => exchange.only_copy(holder, reference, second_copies).await?,
        None => {
            let image = open.images.offer(reference)?;
            Vec::from_iter(image.blobs().map(|(blob, _)| blob.clone()))
        }
    };
    let is_in_registry = open.images.is_in_registry(reference, &blobs).await;
    (!is_in_registry).then(|| reference.to_string())
}
