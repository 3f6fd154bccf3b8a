//! The order of a tag's builds, and the choice between the registry and the members. Pure.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::TagSource;
use crate::digest::Digest;
use crate::source::SourceError;
use crate::store::records::Image;

/// Greatest stamp that an untrusted member can claim, so that later stamps cannot overflow.
const UNTRUSTED_STAMP_MAX: u64 = 1 << 40;

/// The image behind a tag. One image has several manifests if its layers are compressed differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Build {
    pub manifest: Digest,
    /// Unknown if an older release or an untrusted member reports the build.
    pub id: Option<Digest>,
}

impl Build {
    pub(crate) fn of(image: &Image) -> Self {
        Self {
            manifest: image.manifest.clone(),
            id: Some(image.id.clone()),
        }
    }

    pub(crate) fn is(&self, image: &Image) -> bool {
        self.id.as_ref() == Some(&image.id) || image.documents.contains_key(&self.manifest)
    }

    pub(crate) fn is_same(&self, other: &Self) -> bool {
        self.manifest == other.manifest || self.id.is_some() && self.id == other.id
    }
}

/// An import of a tag, or the first pull after a push.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Change {
    /// Hybrid logical clock: Unix time in seconds, but greater than every earlier stamp of the tag.
    pub stamp: u64,
    pub is_import: bool,
    /// The digest that the registry was last known to have. Another one there means a later push.
    pub registry: Option<Digest>,
    /// True if the registry answered at the time of the import.
    pub is_checked: bool,
    /// The digest that a pull found after an unchecked import. It may be older than the import, but any other is later.
    pub unordered: Option<Digest>,
    /// True if the import replaced another build.
    pub has_moved: bool,
    /// Number of the imported build, for comparison between platforms. Stamps cannot serve, because the builds of one
    /// release are imported one after the other. An import catches up with the greatest number of any platform.
    pub generation: u64,
    /// True if only a member of the class node vouches for the change.
    pub is_untrusted: bool,
}

/// The latest change of a tag that a member knows of. It need not have the image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TagRecord {
    pub build: Build,
    pub change: Change,
    /// True if this member has since pulled another build with a pod's credentials, which it does not share.
    #[serde(default)]
    pub is_overridden: bool,
}

impl TagRecord {
    pub(crate) fn new(build: Build, change: Change) -> Self {
        Self {
            build,
            change,
            is_overridden: false,
        }
    }

    /// The greatest rank wins. An untrusted member must not replace the images of other nodes.
    pub(crate) fn rank(&self) -> (bool, u64, &Digest) {
        (!self.change.is_untrusted, self.change.stamp, &self.build.manifest)
    }
}

/// One member's records of a tag.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Report {
    pub latest: Option<TagRecord>,
    /// The image that it shares under the tag, stamped with the time of its arrival.
    pub held: Option<TagRecord>,
    /// The digests of that image in the tag's repository, an index first.
    #[serde(default)]
    pub digests: Vec<Digest>,
    /// The stamp and the registry's digest of the tag's image, if that was pulled with a pod's credentials.
    pub private: Option<(u64, Digest)>,
    /// The tag's import, in the answer to a member of another platform.
    pub foreign: Option<Change>,
    /// The namespaces that may use the held image, if that is restricted.
    pub audience: Option<BTreeSet<String>>,
}

impl Report {
    /// Returns the report on a repo digest, for the image that this member offers under it.
    pub(crate) fn of_digest(image: Option<&Image>) -> Self {
        Self {
            held: image.map(|image| TagRecord::new(Build::of(image), Change::default())),
            audience: image.and_then(Image::audience),
            ..Self::default()
        }
    }
}

/// The members that a [survey](crate::Peers::survey) waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SurveyScope {
    /// All members that appear alive.
    All,
    /// The members that respond promptly, so that a hung one does not delay every container.
    Responsive,
}

/// The members' answers about one tag. See [`Peers::survey`](crate::Peers::survey).
#[derive(Debug, Clone, Default)]
pub struct TagSurvey {
    /// This member's own report is the last.
    pub(super) reports: Vec<Report>,
    /// Number of members that are down or did not answer.
    pub silent: usize,
    /// True for a few seconds after this member's start, while it may not have heard from the others yet.
    pub is_starting: bool,
    /// True if there are other members, but image sharing is off on this one.
    pub(super) is_isolated: bool,
}

/// The result of resolving a tag.
#[derive(Debug, Clone, Default)]
pub(crate) struct Choice {
    /// The manifest to take from members, or `None` to pull from the registry.
    pub manifest: Option<Digest>,
    pub source: TagSource,
    /// False if the result must not become the tag's meaning on other members.
    pub is_latest: bool,
}

impl TagSurvey {
    /// Adds a member's [answer](crate::Images::answer).
    pub fn add_answer(&mut self, answer: &[u8], is_trusted: bool) {
        match serde_json::from_slice(answer) {
            Ok(report) => self.add(report, is_trusted),
            Err(_) => self.silent += 1,
        }
    }

    /// Adds a member of a release without tag records, with the manifest of its image and the Unix time of its arrival.
    pub fn add_older_release(&mut self, image: Option<(Digest, u64)>, is_trusted: bool) {
        let held = image.map(|(manifest, stamp)| {
            TagRecord::new(
                Build { manifest, id: None },
                Change {
                    stamp,
                    ..Change::default()
                },
            )
        });
        self.add(
            Report {
                held,
                ..Report::default()
            },
            is_trusted,
        );
    }

    pub(super) fn add(&mut self, mut report: Report, is_trusted: bool) {
        for record in report.latest.iter_mut().chain(&mut report.held) {
            record.is_overridden = false;
            if !is_trusted {
                // The ID would let it pass off any manifest as the latest build.
                record.build.id = None;
                record.change.is_untrusted = true;
                record.change.generation = 0;
                record.change.stamp = record.change.stamp.min(UNTRUSTED_STAMP_MAX);
            }
        }
        if !is_trusted {
            report = Report {
                latest: report.latest,
                held: report.held,
                audience: report.audience,
                ..Report::default()
            };
        }
        self.reports.push(report);
    }

    fn recorded(&self) -> impl Iterator<Item = &TagRecord> {
        self.reports.iter().filter_map(|report| report.latest.as_ref())
    }

    /// Returns the images that an older release stored.
    fn unrecorded(&self) -> impl Iterator<Item = &TagRecord> {
        self.reports
            .iter()
            .filter(|report| report.latest.is_none())
            .filter_map(|report| report.held.as_ref())
    }

    fn held(&self) -> impl Iterator<Item = &TagRecord> {
        self.reports.iter().rev().filter_map(|report| report.held.as_ref())
    }

    /// Returns the latest change. An image without a record counts from its first arrival in the cluster.
    pub(crate) fn latest(&self) -> Option<&TagRecord> {
        let is_first = |one: &&TagRecord| {
            let earlier = self.unrecorded().filter(|other| other.change.stamp < one.change.stamp);
            !self
                .recorded()
                .chain(earlier)
                .any(|other| other.build.is_same(&one.build) && (one.change.is_untrusted || !other.change.is_untrusted))
        };
        self.recorded()
            .chain(self.unrecorded().filter(is_first))
            .max_by_key(|record| record.rank())
    }

    pub(super) fn next_stamp(&self, now_secs: u64) -> u64 {
        self.recorded()
            .chain(self.unrecorded())
            .map(|record| &record.change)
            .chain(self.foreign())
            .map(|change| change.stamp.saturating_add(1))
            .fold(now_secs, u64::max)
    }

    /// Returns a manifest of the latest build that a member has.
    pub(super) fn latest_manifest(&self) -> Option<Digest> {
        let latest = self.latest()?;
        let held = self.held().find(|held| held.build.is_same(&latest.build))?;
        Some(held.build.manifest.clone())
    }

    /// Returns the manifest of any member's image, this member's first.
    pub(super) fn held_manifest(&self) -> Option<Digest> {
        self.held().next().map(|held| held.build.manifest.clone())
    }

    /// Returns the namespaces that may use the members' image, or `None` if one of them has it for everybody.
    pub(super) fn audience(&self, manifest: &Digest) -> Option<BTreeSet<String>> {
        let mut namespaces = BTreeSet::new();
        for report in &self.reports {
            if report
                .held
                .as_ref()
                .is_some_and(|held| held.build.manifest == *manifest)
            {
                namespaces.extend(report.audience.clone()?);
            }
        }
        Some(namespaces)
    }

    /// Returns the digests under which trusted members have the latest build.
    pub(crate) fn latest_digests(&self) -> Vec<Digest> {
        let latest = self.latest();
        let has_latest = |report: &&Report| {
            report
                .held
                .as_ref()
                .zip(latest)
                .is_some_and(|(held, latest)| held.build.is_same(&latest.build))
        };
        let mut digests = Vec::new();
        for digest in self
            .reports
            .iter()
            .filter(has_latest)
            .flat_map(|report| &report.digests)
        {
            if !digests.contains(digest) {
                digests.push(digest.clone());
            }
        }
        digests
    }

    /// Returns the digest that a member last saw at the registry, with or without a pod's credentials.
    pub(super) fn last_pushed(&self) -> Option<Digest> {
        let public = self.latest().and_then(|TagRecord { change, .. }| {
            Some((
                change.stamp,
                change.unordered.clone().or_else(|| change.registry.clone())?,
            ))
        });
        let private = self.reports.iter().filter_map(|report| report.private.clone());
        Some(public.into_iter().chain(private).max_by_key(|(stamp, _)| *stamp)?.1)
    }

    /// Returns the latest import for another platform.
    pub(super) fn foreign(&self) -> Option<&Change> {
        let imports = self.reports.iter().filter_map(|report| report.foreign.as_ref());
        imports.max_by_key(|import| (import.generation, import.stamp))
    }

    /// Returns the [generation](Change::generation) for an import of `build`.
    pub(super) fn next_generation(&self, build: &Build) -> u64 {
        let own = self
            .latest()
            .filter(|latest| !latest.change.is_untrusted)
            .map_or(1, |latest| {
                latest
                    .change
                    .generation
                    .saturating_add((!latest.build.is_same(build)).into())
            });
        own.max(self.foreign().map_or(0, |import| import.generation))
    }

    /// Returns true if another platform has an import that is later than this platform's build.
    fn is_behind_foreign(&self) -> bool {
        self.foreign()
            .is_some_and(|import| match self.latest().map(|latest| &latest.change) {
                Some(own) if own.is_import => import.generation > own.generation,
                Some(own) => import.stamp > own.stamp || (own.registry.is_some() && import.registry == own.registry),
                None => true,
            })
    }

    pub(super) fn has_holder(&self) -> bool {
        self.held().next().is_some()
    }

    /// An import is announced to all members, so one of any majority normally knows of it.
    pub(super) fn has_majority(&self) -> bool {
        self.silent < self.reports.len()
    }

    /// Returns true if members have different builds, and only their times of arrival order them. An older release did not
    /// renew that time when a build was imported again.
    pub(super) fn is_ambiguous(&self) -> bool {
        self.latest().is_some_and(|latest| {
            let is_rival = |held: &TagRecord| !held.change.is_untrusted && !held.build.is_same(&latest.build);
            !self.recorded().any(|record| record == latest) && self.held().any(is_rival)
        })
    }

    /// Returns the reason why a build may have been imported after the latest one.
    pub(super) fn doubt(&self) -> Option<String> {
        if self.is_behind_foreign() {
            return Some(FOREIGN.to_owned());
        }
        let latest = self.latest()?;
        if self.is_isolated && latest.change.is_import {
            return Some(ISOLATED.to_owned());
        }
        if self.is_ambiguous() {
            return Some(AMBIGUOUS.to_owned());
        }
        if latest.change.unordered.is_some() {
            return Some(UNORDERED.to_owned());
        }
        let is_later = |other: &TagRecord| {
            other.change.is_import && other.change.stamp > latest.change.stamp && !other.build.is_same(&latest.build)
        };
        if self.recorded().any(is_later) {
            return Some(
                "a member of the class node has imported another build; import it on a control member".to_owned(),
            );
        }
        (latest.change.is_import && !self.has_majority()).then(|| {
            let silent = self.silent;
            let all = silent + self.reports.len();
            format!("{silent} of {all} members did not answer, and may have imported a later build")
        })
    }

    /// Chooses the source of a tag, given the registry's answer.
    pub(crate) fn choose(&self, registry: &Result<Digest, SourceError>) -> Choice {
        let from_registry = |source, is_latest| Choice {
            manifest: None,
            source,
            is_latest,
        };
        let Some(TagRecord { change, build, .. }) = self.latest() else {
            return from_registry(TagSource::Registry, true);
        };
        let manifest = self.latest_manifest();
        let unavailable = || TagSource::Fallback(UNAVAILABLE.to_owned());
        let source = match registry {
            Ok(_) if !change.is_import || change.is_untrusted => return from_registry(TagSource::Registry, true),
            Ok(digest) if change.registry.as_ref() != Some(digest) => {
                let is_pushed = change.is_checked || change.unordered.as_ref().is_some_and(|seen| seen != digest);
                return match is_pushed || manifest.as_ref().is_none_or(|manifest| manifest == digest) {
                    true => from_registry(TagSource::Registry, true),
                    false => from_registry(TagSource::Fallback(UNORDERED.to_owned()), false),
                };
            }
            // The import has been removed everywhere.
            Ok(_) if manifest.is_none() && self.silent == 0 => return from_registry(TagSource::Registry, true),
            Ok(_) if manifest.is_none() => return from_registry(unavailable(), false),
            Err(_) if manifest.is_none() => {
                let held = self.held().max_by_key(|held| held.rank());
                return Choice {
                    manifest: held.map(|held| held.build.manifest.clone()),
                    source: held.map_or_else(unavailable, |_| TagSource::Unconfirmed(UNAVAILABLE.to_owned())),
                    is_latest: false,
                };
            }
            Err(error) if !change.is_import || change.registry.is_some() => {
                let reason = format!("the registry did not resolve the tag ({error})");
                // An image from another cluster's runtime stands in for a registry that has yet to start in this one.
                let is_carried = self
                    .held()
                    .any(|held| held.change.is_import && held.build.is_same(build));
                match change.is_import || is_carried && matches!(error, SourceError::Failed(_)) {
                    true => TagSource::Fallback(reason),
                    false => TagSource::Unconfirmed(reason),
                }
            }
            Err(SourceError::Failed(error)) => self
                .doubt()
                .map_or_else(|| TagSource::UncheckedImport(error.clone()), TagSource::Fallback),
            Ok(_) | Err(_) => self.doubt().map_or(TagSource::Import, TagSource::Fallback),
        };
        Choice {
            manifest,
            source,
            is_latest: true,
        }
    }
}

pub(super) const UNAVAILABLE: &str =
    "no reachable member has the latest build: it was removed, or its member is down; import or pull the tag again";
pub(super) const FOREIGN: &str =
    "a later build was imported for another architecture; import the tag on a member of this one too";
const ISOLATED: &str =
    "this member has --content off, so it cannot check for a later import; name the image by its digest";
pub(super) const IMPORT_REPLACED: &str =
    "this member has --content off, so the registry's build replaced an import that may be later";
const AMBIGUOUS: &str = "members have different builds from an older release; import or pull the tag again";
pub(super) const UNORDERED: &str = "a build was imported while the registry did not answer or wanted credentials, \
    and the registry has another; push the right build, or import it again";

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn import(build: u8, stamp: u64) -> Report {
        let build = Build {
            manifest: Digest::of(&[build]),
            id: Some(Digest::of(&[build; 2])),
        };
        let record = TagRecord::new(
            build,
            Change {
                stamp,
                is_import: true,
                ..Change::default()
            },
        );
        Report {
            latest: Some(record.clone()),
            held: Some(record),
            ..Report::default()
        }
    }

    fn survey(reports: &[Report]) -> TagSurvey {
        TagSurvey {
            reports: reports.to_vec(),
            ..TagSurvey::default()
        }
    }

    proptest! {
        #[test]
        fn last_import_wins_whatever_the_clocks_say(
            imports in prop::collection::vec((0..4_usize, 0..3_u8, any::<u32>()), 1..20),
        ) {
            let mut members = vec![Report::default(); 4];
            for (member, build, clock) in imports {
                members[member] = import(build, survey(&members).next_stamp(clock.into()));
                prop_assert_eq!(survey(&members).latest_manifest(), Some(Digest::of(&[build])));
            }
        }

        #[test]
        fn untrusted_answer_never_changes_a_trusted_tag(
            stamp: u64,
            at: prop::sample::Index,
            flip in prop::option::of(any::<u8>()),
        ) {
            let mut forged = import(1, stamp);
            for record in forged.latest.iter_mut().chain(&mut forged.held) {
                record.build.manifest = Digest::of(b"forged");
            }
            let mut answer = serde_json::to_vec(&forged).unwrap();
            *at.get_mut(&mut answer) ^= flip.unwrap_or(0);
            let mut survey = survey(&[import(1, 5)]);
            survey.add_answer(&answer, false);
            prop_assert_eq!(survey.latest_manifest(), Some(Digest::of(&[1])));
            prop_assert!(survey.next_stamp(0) <= UNTRUSTED_STAMP_MAX + 1);
        }
    }

    #[test]
    fn only_an_import_stands_in_for_a_registry_that_does_not_resolve_the_tag() {
        let errors = [SourceError::Failed, SourceError::NotFound, SourceError::Unauthorized];
        for (is_latest_imported, is_held_imported, expected) in [
            (true, true, [true; 3]),
            (false, true, [true, false, false]),
            (false, false, [false; 3]),
        ] {
            let mut report = import(1, 5);
            report.latest.as_mut().unwrap().change.is_import = is_latest_imported;
            report.held.as_mut().unwrap().change.is_import = is_held_imported;
            let survey = survey(&[report]);
            let sources = errors.map(|error| survey.choose(&Err(error(String::new()))).source);
            assert_eq!(
                sources.map(|source| !matches!(source, TagSource::Unconfirmed(_))),
                expected
            );
        }
    }

    #[test]
    fn different_builds_of_an_older_release_are_ambiguous_until_an_import() {
        let mut survey = survey(&[]);
        for (build, is_ambiguous) in [(1, false), (1, false), (2, true)] {
            survey.add_older_release(Some((Digest::of(&[build]), build.into())), true);
            assert_eq!(survey.is_ambiguous(), is_ambiguous);
        }
        assert_eq!(survey.doubt().as_deref(), Some(AMBIGUOUS));
        survey.add(import(1, survey.next_stamp(0)), true);
        assert_eq!(survey.doubt(), None);
    }

    #[test]
    fn image_of_an_older_release_counts_from_its_first_arrival() {
        let mut survey = survey(&[import(1, 20)]);
        for (build, arrival, expected) in [(2, 10, 1), (2, 30, 1), (3, 25, 3), (1, 40, 3)] {
            survey.add_older_release(Some((Digest::of(&[build]), arrival)), true);
            assert_eq!(survey.latest_manifest(), Some(Digest::of(&[expected])));
        }
        assert_eq!(survey.next_stamp(0), 41);
    }
}
