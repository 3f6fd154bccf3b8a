//! The file `point.json`, which lists the parts of a recovery point.

use std::collections::BTreeSet;

use engenho_admin::snapshot::Manifest;
use engenho_volume_backup::ClaimName;
use foundation::versioned::Format;
use serde::{Deserialize, Serialize};

pub(crate) const FORMAT: Format = Format { version: 1 };
/// The files in the restic snapshot of a point.
pub(crate) const POINT_FILE: &str = "point.json";
pub(crate) const STATE_FILE: &str = "cluster.snapshot";

/// A recovery point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Point {
    /// ID of its restic snapshot. The stored file has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub id: String,
    /// True if the schedule made it, so that retention may delete it.
    pub scheduled: bool,
    /// The manifest of the cluster's state, whose time is that of the point.
    pub state: Manifest,
    /// Time at which its last part was stored, in milliseconds since the Unix epoch.
    pub finished_ms: u64,
    /// The claims that had a volume.
    pub claims: Vec<ClaimPart>,
    /// The images that no registry can supply.
    pub images: Vec<ImagePart>,
    /// The members whose images were not known.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub members_without_inventory: Vec<String>,
}

/// A claim in a recovery point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ClaimPart {
    /// The claim.
    pub claim: ClaimName,
    /// UID of the claim.
    pub uid: String,
    /// Its data.
    pub content: Content,
}

/// An image in a recovery point.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ImagePart {
    /// The image ID.
    pub id: String,
    /// Its fully qualified tags and repo digests.
    pub references: BTreeSet<String>,
    /// Its platform, such as `linux/amd64`.
    pub platform: String,
    /// Its OCI image layout.
    pub content: Content,
    /// True if no member had it any more, so that its content is that of the previous point.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_lost: bool,
}

/// The data of a part, or the reason why the point has none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Content {
    /// It is in the point's repository.
    Stored(Stored),
    /// It is left out on purpose, for this reason.
    Excluded(String),
    /// It could not be stored, for this reason.
    Missing(String),
}

/// The restic snapshot of a part.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Stored {
    /// Full ID of the snapshot.
    pub id: String,
    /// Start of its backup, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Total size of its files.
    pub bytes: u64,
    /// The reason why it is less than the point should have, such as an earlier backup of a claim whose node was down.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shortfall: Option<String>,
}

impl Content {
    /// Returns the snapshot, if there is one.
    pub fn stored(&self) -> Option<&Stored> {
        match self {
            Self::Stored(stored) => Some(stored),
            Self::Excluded(_) | Self::Missing(_) => None,
        }
    }
}

impl ImagePart {
    /// Returns a tag if the image has one, and else a repo digest or its ID.
    pub fn name(&self) -> &str {
        let tag = self.references.iter().find(|reference| !reference.contains('@'));
        tag.or(self.references.first()).unwrap_or(&self.id)
    }
}

impl Point {
    /// Returns the time of the cluster's state, in milliseconds since the Unix epoch.
    pub fn time_ms(&self) -> u64 {
        self.state.created_ms
    }

    /// Returns the entry of a claim.
    pub fn claim(&self, claim: &ClaimName) -> Option<&ClaimPart> {
        self.claims.iter().find(|part| part.claim == *claim)
    }

    /// Returns each part's kind and name, such as `claim shop/data`, with its content.
    pub fn parts(&self) -> impl Iterator<Item = (String, &Content)> {
        let claims = self.claims.iter();
        let images = self.images.iter();
        claims
            .map(|part| (format!("claim {}", part.claim), &part.content))
            .chain(images.map(|part| (format!("image {}", part.name()), &part.content)))
    }

    /// Returns the images that only the repository has, each as `NAME in snapshot ID`.
    pub(crate) fn lost_images(&self) -> Vec<String> {
        let lost = self.images.iter().filter(|image| image.is_lost);
        let describe = |image: &ImagePart| {
            Some(format!(
                "{} in snapshot {:.8}",
                image.name(),
                image.content.stored()?.id
            ))
        };
        lost.filter_map(describe).collect()
    }

    /// Returns the parts that are missing although they did not opt out, each as `PART: REASON`.
    pub fn lacks(&self) -> Vec<String> {
        let parts = self.parts().filter_map(|(name, content)| match content {
            Content::Missing(reason) => Some(format!("{name}: {reason}")),
            Content::Stored(stored) => Some(format!("{name}: {}", stored.shortfall.as_ref()?)),
            Content::Excluded(_) => None,
        });
        let members = self.members_without_inventory.iter();
        let members = members.map(|name| format!("images of member {name}: the member did not list them"));
        parts.chain(members).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    const FIXTURE: &str = include_str!("../fixtures/point-1.json");

    pub(crate) fn point() -> Point {
        FORMAT.decode(POINT_FILE.as_ref(), FIXTURE.as_bytes()).unwrap()
    }

    #[test]
    fn stored_point_is_read_in_full() {
        FORMAT.assert_fixture::<Point>(FIXTURE);
    }

    #[test]
    fn excluded_claim_is_not_lacking() {
        let expected = [
            "claim shop/logs: node m2 is not ready",
            "images of member m2: the member did not list them",
        ];
        assert_eq!(point().lacks(), expected);
    }
}
