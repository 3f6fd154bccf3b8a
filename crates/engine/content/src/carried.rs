//! Images that come from another runtime's store, with their history in the annotations of an OCI layout.

use std::collections::{BTreeMap, BTreeSet};

use oci_spec::image::Descriptor;

use crate::reference::Reference;

/// Holds the name in place of the usual annotations, so that a release that would ignore the history moves no tag.
const NAME: &str = "io.engenho.carried.name";
const PULLED: &str = "io.engenho.carried.pulled";
const NAMESPACES: &str = "io.engenho.carried.namespaces";

/// The history of an image in another runtime's store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Carried {
    /// The image's name.
    pub name: Reference,
    /// Unix time in seconds at which that runtime pulled it from a registry. Its tag then counts as pulled at that
    /// time, and not as imported, so it never hides the registry's build.
    pub pulled_secs: Option<u64>,
    /// The namespaces whose workloads name it. That runtime does not record whether it took credentials, so others must
    /// show that they may pull it.
    pub namespaces: BTreeSet<String>,
}

impl Carried {
    /// Returns the history of an image that was built or loaded there.
    pub fn new(name: Reference) -> Self {
        Self {
            name,
            pulled_secs: None,
            namespaces: BTreeSet::new(),
        }
    }

    /// Returns the annotations of the image's entry in `index.json`.
    pub fn annotations(&self) -> BTreeMap<&'static str, String> {
        let mut annotations = BTreeMap::from([(NAME, self.name.to_string())]);
        annotations.extend(self.pulled_secs.map(|secs| (PULLED, secs.to_string())));
        annotations.insert(NAMESPACES, Vec::from_iter(self.namespaces.iter().cloned()).join(","));
        annotations
    }

    pub(crate) fn of(entry: &Descriptor) -> Option<Self> {
        let annotations = entry.annotations().as_ref()?;
        let secs = |key: &str| annotations.get(key).and_then(|text| text.parse().ok());
        let listed = annotations.get(NAMESPACES).into_iter().flat_map(|list| list.split(','));
        Some(Self {
            namespaces: listed.filter(|name| !name.is_empty()).map(str::to_owned).collect(),
            name: annotations.get(NAME)?.parse().ok()?,
            pulled_secs: secs(PULLED),
        })
    }
}
