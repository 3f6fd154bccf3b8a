//! Observers of the source of a pulled tag, which CRI cannot return with the pull.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{TagSource, parse_tag};
use crate::images::Images;
use crate::reference::Reference;

/// The observers of all running pulls.
#[derive(Default)]
pub(crate) struct TagObservers(Mutex<Vec<(Reference, Weak<Mutex<TagSource>>)>>);

impl TagObservers {
    /// Reports the result of a pull. Of concurrent results, an observer keeps the most doubtful.
    pub(crate) fn note(&self, reference: &Reference, source: TagSource) {
        if let TagSource::Fallback(reason) | TagSource::Unconfirmed(reason) = &source {
            tracing::warn!(%reference, reason, "failed to confirm that an image is the latest build of its tag");
        }
        for (tag, seen) in self.0.lock().iter() {
            if tag == reference
                && let Some(seen) = seen.upgrade()
            {
                let mut seen = seen.lock();
                if source > *seen {
                    *seen = source.clone();
                }
            }
        }
    }
}

/// The result of [`Images::observe_tag`].
pub struct TagObserver {
    seen: Arc<Mutex<TagSource>>,
    is_imported: bool,
}

impl TagObserver {
    /// Returns the source of the tag in the pulls that have ended since this observer was created.
    pub fn source(&self) -> TagSource {
        match self.seen.lock().clone() {
            TagSource::Unknown if self.is_imported => TagSource::Fallback(
                "the tag was imported, but the container runtime did not get it from this member's mirror".to_owned(),
            ),
            source => source,
        }
    }

    pub(crate) fn has_result(&self) -> bool {
        *self.seen.lock() != TagSource::Unknown
    }
}

impl Images {
    /// Observes the pulls of a tag from now on, also those through the [`Mirror`](crate::Mirror).
    pub fn observe_tag(&self, name: &str) -> TagObserver {
        let mut observer = TagObserver {
            seen: Arc::default(),
            is_imported: false,
        };
        if let Some(tag) = parse_tag(name) {
            let records = self.0.store.records();
            observer.is_imported = records
                .tags
                .get(&tag.to_string())
                .is_some_and(|record| record.change.is_import);
            let mut all = self.0.tag_observers.0.lock();
            all.retain(|(_, seen)| seen.strong_count() > 0);
            all.push((tag, Arc::downgrade(&observer.seen)));
        }
        observer
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ImagesOptions;

    #[test]
    fn source_is_unknown_before_a_pull_and_outlasts_other_pulls() {
        let dir = tempfile::tempdir().unwrap();
        let images = Images::open(ImagesOptions::new(dir.path())).unwrap();
        let note = |name: &str, source| images.0.tag_observers.note(&name.parse().unwrap(), source);
        note("app:0", TagSource::Registry);
        let observer = images.observe_tag("app:0");
        assert_eq!(observer.source(), TagSource::Unknown);
        let fallback = TagSource::Fallback("outage".to_owned());
        note("app:0", fallback.clone());
        for name in (0..1000).map(|number| format!("app:{number}")) {
            let other = images.observe_tag(&name);
            note(&name, TagSource::Import);
            assert_eq!(other.source(), TagSource::Import);
        }
        assert_eq!(observer.source(), fallback);
        assert_eq!(images.0.tag_observers.0.lock().len(), 2);
    }
}
