//! Copies of pulled images from the store of a running member into a new store, for restore drills.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::digest::Digest;
use crate::error::ContentError;
use crate::store::records::{Image, Origin, Records};
use crate::store::{Store, index};

/// The images of a store that a registry or a peer supplied, as they were at one moment. The store is only read.
pub struct PulledImages {
    dir: PathBuf,
    records: Records,
}

impl PulledImages {
    /// Reads the records of the store in `dir`, which may be open or missing. Blocks.
    pub fn read(dir: &Path) -> Result<Self, ContentError> {
        let mut records = index::peek(dir)?;
        let is_imported = |image: &Image| image.origins.values().any(|origin| *origin == Origin::Import);
        records.images.retain(|_, image| !is_imported(image));
        Ok(Self {
            dir: dir.to_owned(),
            records,
        })
    }

    /// Returns the image with this name.
    pub fn find(&self, name: &str) -> Option<&Image> {
        self.records.find(name).map(|image| &**image)
    }

    /// Adds the named images to the store in `dir`, where any pod may use them. Unknown names are skipped. Blocks.
    pub fn copy<'a>(&self, names: impl Iterator<Item = &'a str>, dir: &Path) -> Result<(), ContentError> {
        let images: BTreeMap<&Digest, &Image> = names
            .filter_map(|name| self.find(name))
            .map(|it| (&it.id, it))
            .collect();
        let store = Store::open(dir)?;
        for (digest, _) in images.values().flat_map(|image| image.blobs()) {
            let from = self.dir.join("blobs").join(digest.algorithm()).join(digest.hex());
            let to = store.blobs.path(digest);
            // A blob is never changed in place, so both stores can share it.
            if !to.exists() && fs::hard_link(&from, &to).is_err() {
                fs::copy(&from, &to).map_err(|error| ContentError::io("failed to copy", &from, error))?;
            }
        }
        store.change(|records| {
            for image in images.values() {
                records.add(Image {
                    private: false,
                    restricted: false,
                    lineage: None,
                    ..(*image).clone()
                });
            }
        })
    }
}
