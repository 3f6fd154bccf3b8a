//! The images of a recovery point, from the members' lists, and the index of each one's OCI layout. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};

use engenho_content::{Carried, Digest, Reference, Signature, Version};
use revoada_core::MemberId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{Content, ImagePart};

/// A restore imports on a control member, which would give the tag an authority that it does not have now.
const UNVOUCHED: &str = "its tag is left out, because only a member of the class node has imported it: import it on a \
                         control member";
const NOWHERE: &str = "no member and no backup has it any more: import it again";

/// An imported image on one member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Held {
    pub id: Digest,
    pub manifest: Digest,
    /// Its fully qualified tags and repo digests.
    pub references: BTreeSet<String>,
    pub platform: String,
    /// The namespaces whose pods may use it; `None` if all may.
    pub namespaces: Option<BTreeSet<String>>,
    /// Its manifests, configuration and layers, with their sizes.
    pub blobs: BTreeMap<Digest, u64>,
    /// True if it was imported on that member.
    pub is_imported: bool,
    /// True if that member knows that a control member has imported it.
    pub is_vouched: bool,
}

/// A member's image, and whether that is a control member.
pub(crate) struct Offer {
    pub member: MemberId,
    pub is_control: bool,
    pub held: Held,
}

impl Offer {
    fn is_trusted(&self) -> bool {
        self.is_control && (self.held.is_imported || self.held.is_vouched)
    }
}

/// An image that a point should have.
#[derive(Clone)]
pub(crate) struct Wanted {
    /// It has only the references that a restore may give to it.
    pub held: Held,
    pub holders: Vec<MemberId>,
    pub shortfall: Option<String>,
    /// True if a control member has listed its blobs, so that any index among them leads to this image.
    is_trusted: bool,
    /// The unverified signatures of its [subjects](Self::subjects), in a stable order.
    pub signatures: BTreeMap<Digest, Vec<Signature>>,
}

fn digest_of(reference: &str) -> Option<Digest> {
    reference.split_once('@')?.1.parse().ok()
}

/// `is_vouched` says whether this member knows that a control member has imported an image under a tag.
pub(crate) fn merge(mut offers: Vec<Offer>, is_vouched: impl Fn(&str, &Digest) -> bool) -> Vec<Wanted> {
    offers.sort_by_key(|offer| (!offer.is_trusted(), !offer.held.is_imported, offer.member));
    let trusted = offers.iter().filter(|offer| offer.is_trusted());
    let taken = BTreeSet::from_iter(trusted.flat_map(|offer| &offer.held.references));
    let mut images = BTreeMap::<_, Wanted>::new();
    for offer in &offers {
        let Held { id, platform, .. } = &offer.held;
        let image = images.entry((id, platform)).or_insert_with(|| Wanted {
            held: Held {
                references: BTreeSet::new(),
                ..offer.held.clone()
            },
            holders: Vec::new(),
            shortfall: None,
            is_trusted: offer.is_trusted(),
            signatures: BTreeMap::new(),
        });
        image.holders.push(offer.member);
        if offer.is_trusted() {
            let both = image.held.namespaces.take().zip(offer.held.namespaces.as_ref());
            image.held.namespaces = both.map(|(known, more)| &known | more);
        }
        for reference in &offer.held.references {
            let is_kept = match digest_of(reference) {
                Some(digest) => image.held.blobs.contains_key(&digest),
                None => offer.is_trusted() || is_vouched(reference, id),
            };
            if is_kept {
                image.held.references.insert(reference.clone());
            } else if !reference.contains('@') && !taken.contains(reference) {
                image.shortfall = Some(UNVOUCHED.to_owned());
                let pinned = reference
                    .parse()
                    .ok()
                    .map(|tag: Reference| tag.at(&image.held.manifest));
                image.held.references.extend(pinned.map(|pinned| pinned.to_string()));
            }
        }
    }
    let named = images.into_values().filter(|image| !image.held.references.is_empty());
    named.collect()
}

/// Returns the images of the previous point that would otherwise expire with it, because no member lists them.
///
/// An image ends if it was removed, or if another has taken one of its names, which a restore would give back to it.
/// `is_certain` is false while a member has not answered.
pub(crate) fn carried_forward(
    previous: &[ImagePart],
    present: &[ImagePart],
    removed: &BTreeSet<String>,
    is_certain: bool,
) -> Vec<ImagePart> {
    let is_superseded = |old: &ImagePart| {
        let mut rivals = present.iter().filter(|new| new.platform == old.platform);
        rivals.any(|new| new.id == old.id || !new.references.is_disjoint(&old.references))
    };
    let is_owed = |old: &ImagePart| match &old.content {
        // A node's own image has no tag in a point, and its removal leaves no tombstone.
        Content::Stored(stored) => stored.shortfall.is_none(),
        // One point says that it is gone, so that later ones can be complete.
        Content::Missing(_) => !old.is_lost,
        Content::Excluded(_) => false,
    };
    let lost = previous
        .iter()
        .filter(|old| is_owed(old) && !removed.contains(&old.id) && !is_superseded(old));
    let carry = |old: &ImagePart| ImagePart {
        is_lost: old.is_lost || is_certain,
        content: match &old.content {
            Content::Missing(_) if is_certain => Content::Missing(NOWHERE.to_owned()),
            content => content.clone(),
        },
        ..old.clone()
    };
    lost.map(carry).collect()
}

impl Wanted {
    /// Returns a text that is equal for equal layouts.
    pub(crate) fn key(&self) -> String {
        let held = &self.held;
        let content = json!([
            held.id,
            held.manifest,
            held.references,
            held.namespaces,
            self.signatures
        ]);
        blake3::hash(content.to_string().as_bytes()).to_hex()[..32].to_owned()
    }

    /// Returns the manifests and indexes that a signature can cover.
    pub(crate) fn subjects(&self) -> BTreeSet<Digest> {
        let named = self.held.references.iter().filter_map(|reference| digest_of(reference));
        named.chain([self.held.manifest.clone()]).collect()
    }

    /// Returns the manifest or index that each reference names, with the annotations of its entry in `index.json`.
    pub(crate) fn entries(&self) -> Vec<(Digest, Value)> {
        let held = &self.held;
        let references = held.references.iter().filter_map(|text| text.parse::<Reference>().ok());
        let entry = |name: Reference| {
            // Admission resolves a tag to the top of its entry, which for a multi-platform image is the signed index.
            let is_top = |signed: &&Digest| self.is_trusted && held.references.contains(&name.at(signed).to_string());
            let digest = match name.version() {
                Version::Digest(digest) => digest.clone(),
                Version::Tag(_) => self.signatures.keys().find(is_top).unwrap_or(&held.manifest).clone(),
            };
            let annotations = match held.namespaces.clone() {
                Some(namespaces) => json!(
                    Carried {
                        namespaces,
                        ..Carried::new(name)
                    }
                    .annotations()
                ),
                None => json!({"io.containerd.image.name": name.to_string()}),
            };
            (digest, annotations)
        };
        references.map(entry).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TAG: &str = "docker.io/library/shop:1";

    fn offer(member: u8, is_control: bool, id: &str, namespace: Option<&str>) -> Offer {
        let manifest = Digest::of(format!("manifest of {id}").as_bytes());
        Offer {
            member: MemberId([member; 32]),
            is_control,
            held: Held {
                id: Digest::of(id.as_bytes()),
                blobs: BTreeMap::from([(manifest.clone(), 1)]),
                manifest,
                references: BTreeSet::from([TAG.to_owned()]),
                platform: "linux/amd64".to_owned(),
                namespaces: namespace.map(|name| BTreeSet::from([name.to_owned()])),
                is_imported: true,
                is_vouched: true,
            },
        }
    }

    #[test]
    fn node_gives_an_image_no_tag_and_opens_none() {
        let alone = merge(vec![offer(1, false, "a", None)], |_, _| false);
        let pinned = format!("docker.io/library/shop@{}", alone[0].held.manifest);
        assert_eq!(alone[0].held.references, BTreeSet::from([pinned]));
        assert!(alone[0].shortfall.is_some());

        let vouched = merge(vec![offer(1, false, "a", None)], |_, _| true);
        assert!(vouched[0].held.references.contains(TAG) && vouched[0].shortfall.is_none());

        let offers = vec![
            offer(1, false, "rival", None),
            offer(1, false, "a", None),
            offer(2, true, "a", Some("shop")),
            offer(3, true, "a", Some("bank")),
        ];
        let [image] = &merge(offers, |_, _| false)[..] else {
            panic!("the rival must be left out");
        };
        assert_eq!((image.holders.len(), &image.shortfall), (3, &None));
        assert_eq!(image.entries()[0].1["io.engenho.carried.namespaces"], "bank,shop");
    }

    #[test]
    fn new_signature_makes_a_new_layout_whose_tag_names_the_signed_index() {
        let index = Digest::of(b"index");
        for is_control in [true, false] {
            let mut offer = offer(1, is_control, "a", None);
            offer.held.blobs.insert(index.clone(), 1);
            offer.held.references.insert(format!("docker.io/library/shop@{index}"));
            let mut image = merge(vec![offer], |_, _| true).remove(0);
            assert!(image.subjects().contains(&index));
            let unsigned = image.key();
            let signature = Signature {
                format: engenho_content::SignatureFormat::Bundle,
                annotations: BTreeMap::new(),
                content: "{}".to_owned(),
            };
            image.signatures.insert(index.clone(), vec![signature]);
            assert_ne!(image.key(), unsigned);
            let (top, annotations) = image.entries().remove(0);
            assert_eq!(annotations["io.containerd.image.name"], TAG);
            assert_eq!(top == index, is_control, "a node's index may lead to another image");
        }
    }

    #[test]
    fn lost_image_stays_until_it_is_removed_or_superseded() {
        let previous = crate::point::tests::point().images;
        let none = BTreeSet::new();
        let carried = carried_forward(&previous, &[], &none, true);
        assert_eq!((&carried[0].content, carried[0].is_lost), (&previous[0].content, true));
        assert_eq!(carried_forward(&carried, &[], &none, true), carried);
        assert_eq!(carried_forward(&previous, &[], &none, false), previous);

        let successor = ImagePart {
            id: "other".to_owned(),
            ..previous[0].clone()
        };
        assert_eq!(carried_forward(&carried, &previous, &none, true), []);
        assert_eq!(carried_forward(&carried, &[successor], &none, true), []);
        assert_eq!(
            carried_forward(&carried, &[], &[previous[0].id.clone()].into(), true),
            []
        );
    }

    #[test]
    fn lost_image_without_a_copy_is_missing_from_one_point() {
        let mut previous = crate::point::tests::point().images;
        previous[0].content = Content::Missing("the disk is full".to_owned());
        let next = carried_forward(&previous, &[], &BTreeSet::new(), true);
        assert_eq!(next[0].content, Content::Missing(NOWHERE.to_owned()));
        assert_eq!(carried_forward(&next, &[], &BTreeSet::new(), true), []);
    }
}
