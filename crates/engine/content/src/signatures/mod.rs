//! cosign signatures and attestations: their download, import, storage and exchange between members.
//!
//! Nothing here verifies them. They are kept by the digest that they claim to sign, apart from the images, because the
//! member that admits a pod may not have its image.

mod files;
pub(crate) mod layout;
mod registry;
mod tags;

use std::collections::BTreeMap;

use foundation::task;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub(crate) use self::files::remove_unused;
use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::Images;

/// Maximum number of signatures of one image.
const SIGNATURES_MAX: usize = 64;
/// Maximum size of all signatures of one image. An attestation can hold an SBOM.
const BYTES_MAX: usize = 16 << 20;
/// Maximum size of the signatures that a member sends to a peer: they must fit in one frame.
const SHARED_BYTES_MAX: usize = 500 << 10;
/// The media types of legacy signatures and attestations.
const SIMPLE_SIGNING: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
const ENVELOPE: &str = "application/vnd.dsse.envelope.v1+json";

/// The encoding of a signature.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SignatureFormat {
    /// A Sigstore bundle, as cosign 3 writes it.
    Bundle,
    /// A legacy signature: the content is the signed payload, and the signature is an annotation.
    SimpleSigning,
    /// A legacy attestation: a DSSE envelope.
    Envelope,
}

/// One unverified signature or attestation: a layer of a cosign manifest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signature {
    /// The encoding, from the layer's media type.
    pub format: SignatureFormat,
    /// The layer's annotations.
    pub annotations: BTreeMap<String, String>,
    /// The layer, which is JSON in every format.
    pub content: String,
}

/// The fields of a manifest or index that lead to signatures.
#[derive(Default, Deserialize)]
struct Document {
    manifests: Option<Vec<Entry>>,
    layers: Option<Vec<Entry>>,
    subject: Option<Entry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    media_type: String,
    digest: Digest,
    size: usize,
    annotations: Option<BTreeMap<String, String>>,
}

impl Document {
    /// Returns an empty document for anything but a manifest or index.
    fn parse(content: &[u8]) -> Self {
        serde_json::from_slice(content).unwrap_or_default()
    }

    fn signature_layers(&self) -> Vec<&Entry> {
        let layers = self.layers.iter().flatten().filter(|layer| layer.format().is_some());
        // cosign appends, so the newest are last.
        layers.rev().take(SIGNATURES_MAX).collect()
    }
}

impl Entry {
    fn format(&self) -> Option<SignatureFormat> {
        match self.media_type.as_str() {
            SIMPLE_SIGNING => Some(SignatureFormat::SimpleSigning),
            ENVELOPE => Some(SignatureFormat::Envelope),
            other => other
                .starts_with("application/vnd.dev.sigstore.bundle")
                .then_some(SignatureFormat::Bundle),
        }
    }

    fn signature(&self, content: Vec<u8>) -> Option<Signature> {
        Some(Signature {
            format: self.format()?,
            annotations: self.annotations.clone().unwrap_or_default(),
            content: String::from_utf8(content).ok()?,
        })
    }
}

/// Drops duplicates, and the signatures that exceed a limit. Earlier ones have precedence.
fn bounded(all: impl IntoIterator<Item = Signature>, mut room: usize) -> Vec<Signature> {
    let mut kept = Vec::new();
    for signature in all {
        let bytes = serde_json::to_vec(&signature).map_or(usize::MAX, |json| json.len());
        if kept.len() < SIGNATURES_MAX && bytes <= room && !kept.contains(&signature) {
            room -= bytes;
            kept.push(signature);
        }
    }
    kept
}

impl Images {
    /// Returns the stored signatures of a manifest or index.
    pub async fn signatures(&self, subject: &Digest) -> Vec<Signature> {
        let path = files::of_subject(&self.0.store, subject);
        blocking(move |_| Ok(files::read(&path).unwrap_or_default()))
            .await
            .unwrap_or_default()
    }

    /// Stores signatures, ahead of those that are stored already.
    pub async fn keep_signatures(&self, subject: &Digest, new: Vec<Signature>) -> Result<(), ContentError> {
        let _guard = self.0.signing.lock(subject.clone()).await;
        let stored = self.signatures(subject).await;
        if new.iter().all(|signature| stored.contains(signature)) {
            return Ok(());
        }
        let path = files::of_subject(&self.0.store, subject);
        blocking(move |_| files::write(&path, &bounded(new.into_iter().chain(stored), BYTES_MAX))).await
    }

    /// Returns the signatures that other members have.
    pub async fn peer_signatures(&self, subject: &Digest) -> Vec<Signature> {
        let answers: Vec<Vec<Signature>> = self.ask_peers(&format!("signatures {subject}")).await;
        // One from each member in turn, so that none can crowd out the others.
        let by_turns = (0..SIGNATURES_MAX).flat_map(|at| answers.iter().filter_map(move |answer| answer.get(at)));
        bounded(by_turns.cloned(), BYTES_MAX)
    }

    /// Copies the signatures of a pulled image from other members, in the background.
    pub(crate) fn copy_signatures(&self, subject: Digest) {
        if self.0.peers.get().is_none() {
            return;
        }
        let images = self.clone();
        task::isolated("image signature copy", async move {
            let all = [
                images.signatures(&subject).await,
                images.peer_signatures(&subject).await,
            ]
            .concat();
            if let Err(error) = images.keep_signatures(&subject, all).await {
                tracing::warn!(%subject, %error, "failed to store the signatures of a pulled image");
            }
        })
        .spawn();
    }

    pub(crate) async fn ask_peers<T: DeserializeOwned>(&self, question: &str) -> Vec<T> {
        let Some(peers) = self.0.peers() else {
            return Vec::new();
        };
        let answers = peers.ask(question).await;
        answers
            .iter()
            .filter_map(|answer| serde_json::from_slice(answer).ok())
            .collect()
    }

    /// Answers [`Peers::ask`](crate::Peers::ask). An untrusted member gets only the signatures of public images.
    pub async fn answer(&self, question: &str, is_trusted: bool) -> Option<Vec<u8>> {
        match question.split_once(' ')? {
            ("signatures", subject) => {
                let subject = subject
                    .parse()
                    .ok()
                    .filter(|subject| is_trusted || self.is_public(subject))?;
                serde_json::to_vec(&bounded(self.signatures(&subject).await, SHARED_BYTES_MAX)).ok()
            }
            ("tag", reference) if is_trusted => {
                serde_json::to_vec(&self.known_tag(&reference.parse().ok()?).await?).ok()
            }
            ("latest", tag) => self.0.answer_survey(tag, is_trusted),
            ("holds", reference) => self.answer_holds(reference),
            ("restricted", digests) => Some(crate::private_layers::answer_restricted(&self.0, digests)),
            ("moved", announcement) if is_trusted => self.0.accept_announcement(announcement).await,
            ("keeps", image) => serde_json::to_vec(&self.keeps(image)?).ok(),
            ("irreplaceable", "images") => Some(self.answer_irreplaceable()),
            ("inventory", "images") => serde_json::to_vec(&self.inventory()).ok(),
            ("second-copy", reference) => self.is_second_copy(&reference.parse().ok()?).then(Vec::new),
            ("removes", reference) => self.is_removal_announced(&reference.parse().ok()?).then(Vec::new),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_attestation_does_not_displace_signatures() {
        let [small, large, other] = ["a".to_owned(), "b".repeat(2_000), "c".to_owned()].map(|content| Signature {
            format: SignatureFormat::Bundle,
            annotations: BTreeMap::new(),
            content,
        });
        assert_eq!(
            bounded([&small, &large, &small, &other].map(Clone::clone), 1_000),
            [small, other]
        );
    }
}
