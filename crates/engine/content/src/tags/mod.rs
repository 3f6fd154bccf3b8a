//! The meaning of a tag in the cluster: the build that was last pushed or imported.
//!
//! Each member records the latest change of a tag that it knows of, as a last-writer-wins register. A change is
//! announced to all members, and a member surveys the others before it uses a tag. None of this needs a quorum.

mod observer;
mod plan;
mod registry;

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use foundation::task;
use futures_util::future::BoxFuture;

pub use self::observer::TagObserver;
pub(crate) use self::observer::TagObservers;
pub(crate) use self::plan::{Build, TagRecord};
use self::plan::{Change, Choice, Report};
pub use self::plan::{SurveyScope, TagSurvey};
use self::registry::RESOLVE_TIMEOUT;
pub(crate) use self::registry::resolve as resolve_at_registry;
use crate::blocking::blocking;
use crate::digest::Digest;
use crate::error::ContentError;
use crate::images::{Images, Inner};
use crate::peers::Peers;
use crate::program::EMPTY_IMAGE;
use crate::pull::{self, REGISTRY_HEAD_START};
use crate::reference::{Reference, Version};
use crate::source::{Source, SourceError};
use crate::store::now_secs;
use crate::store::records::{Image, Origin, Purpose};

/// Interval of surveys while a member that has just started waits for the others.
const SURVEY_INTERVAL: Duration = Duration::from_millis(250);

/// The source of a pulled tag's image. The known sources are ordered by increasing doubt.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TagSource {
    /// This store resolved no tag: the reference is a digest, or an external runtime pulled it by itself.
    #[default]
    Unknown,
    /// The registry.
    Registry,
    /// An import. The registry has nothing later.
    Import,
    /// An import of a tag that no registry is known to have. The text says why none answered.
    UncheckedImport(String),
    /// The image may not be the one that was last pushed or imported. The text says why.
    Fallback(String),
    /// Neither the registry nor an import vouches for the members' build: the registry lacks the tag, denies it or is
    /// down, or a later build is known. The pull policy `Always` must fail. The text says why.
    Unconfirmed(String),
}

/// The result of [`Images::refresh`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refreshed {
    /// ID of the later build that the tag now names in this store.
    pub replacement: Option<Digest>,
    /// The reason why the tag may still name an outdated build.
    pub warning: Option<String>,
}

/// The resolution of a pull's reference.
#[derive(Default)]
pub(crate) struct Resolution {
    pub choice: Choice,
    /// The namespaces of the chosen manifest, if the members have it as a restricted image.
    pub audience: Option<BTreeSet<String>>,
    /// The registry's answer, if it was asked.
    pub registry: Option<Digest>,
    latest: Option<TagRecord>,
    /// This member's record at that time.
    own: Option<TagRecord>,
    next_stamp: u64,
    /// The registry's digest that an import for another platform has replaced.
    replaced: Option<Digest>,
    /// The lineage of the image, if it is pulled as a second copy.
    lineage: Option<u64>,
}

impl Resolution {
    fn new(survey: &TagSurvey, manifest: Option<Digest>) -> Self {
        Self {
            audience: manifest.as_ref().and_then(|manifest| survey.audience(manifest)),
            choice: Choice {
                manifest,
                source: TagSource::Registry,
                is_latest: true,
            },
            registry: None,
            latest: survey.latest().filter(|_| !survey.is_ambiguous()).cloned(),
            own: survey.reports.last().and_then(|own| own.latest.clone()),
            next_stamp: survey.next_stamp(now_secs()),
            replaced: survey.foreign().and_then(|import| import.registry.clone()),
            lineage: None,
        }
    }

    /// Returns the source of the tag, if the pull got the manifest or index `top`.
    pub(crate) fn source(&self, top: &Digest) -> TagSource {
        match &self.choice.manifest {
            Some(manifest) if manifest != top => {
                TagSource::Fallback("the members failed to send their build, so the registry's is used".to_owned())
            }
            None if self.replaced.as_ref() == Some(top) => TagSource::Fallback(plan::FOREIGN.to_owned()),
            _ => self.choice.source.clone(),
        }
    }

    /// Returns the record of a pulled image, and the source of its tag. `top` is the digest of its manifest or index.
    fn outcome(&self, image: &Image, top: &Digest, is_private: bool) -> (Option<TagRecord>, TagSource) {
        let build = Build::of(image);
        let same = self.latest.as_ref().filter(|latest| latest.build.is(image));
        // An import and a push of the same image need no order, and the latest build is not unavailable once pulled.
        let is_confirmed = self.choice.manifest.is_none() && same.is_some() && self.replaced.as_ref() != Some(top);
        let source = if is_confirmed {
            TagSource::Registry
        } else {
            self.source(top)
        };
        match &self.choice.manifest {
            Some(_) => (self.latest.clone(), source),
            None if is_private => (
                self.latest.clone().map(|latest| TagRecord {
                    is_overridden: same.is_none(),
                    ..latest
                }),
                source,
            ),
            None if !self.choice.is_latest && same.is_none() => {
                let mut latest = self.latest.clone();
                if let Some(TagRecord { change, .. }) = &mut latest
                    && change.unordered.is_none()
                    && change.registry.as_ref() != Some(top)
                {
                    change.unordered = Some(top.clone());
                    change.stamp = self.next_stamp;
                }
                (latest, source)
            }
            None => {
                let known = same
                    .map(|same| &same.change)
                    .filter(|change| !change.is_untrusted && change.registry.as_ref() == Some(top));
                let pushed = Change {
                    stamp: self.next_stamp,
                    registry: Some(top.clone()),
                    generation: self.latest.as_ref().map_or(0, |latest| latest.change.generation),
                    ..Change::default()
                };
                (Some(TagRecord::new(build, known.cloned().unwrap_or(pushed))), source)
            }
        }
    }
}

impl Inner {
    pub(crate) fn peers(&self) -> Option<Arc<dyn Peers>> {
        self.peers.get().and_then(Weak::upgrade)
    }

    fn report(&self, tag: &Reference) -> Report {
        let name = &tag.to_string();
        let records = self.store.records();
        let latest = records.tags.get(name);
        let image = records.find(name);
        let shared = image.filter(|image| !image.private);
        let private = image.filter(|image| image.private).and_then(|image| {
            let is_pushed = |digest: &Digest| image.origins.get(&tag.at(digest).to_string()) == Some(&Origin::Registry);
            let overridden = latest.filter(|record| record.is_overridden);
            let stamp = overridden.map_or(0, |record| record.change.stamp).max(image.added_secs);
            Some((stamp, image.repository_digests(tag).into_iter().find(is_pushed)?))
        });
        let held = shared.map(|image| {
            let change = Change {
                stamp: image.added_secs,
                is_import: image.origins.get(name) == Some(&Origin::Import),
                ..Change::default()
            };
            TagRecord::new(Build::of(image), change)
        });
        Report {
            latest: latest.cloned(),
            held,
            digests: shared.map(|image| image.repository_digests(tag)).unwrap_or_default(),
            private,
            foreign: None,
            audience: shared.and_then(|image| image.audience()),
        }
    }

    pub(crate) async fn survey_once(&self, tag: &Reference, scope: SurveyScope) -> TagSurvey {
        let mut survey = match self.peers() {
            Some(peers) => {
                peers
                    .survey(tag, &format!("latest {} {tag}", self.options.platform), scope)
                    .await
            }
            None => TagSurvey::default(),
        };
        survey.add(self.report(tag), true);
        survey.is_isolated =
            tag.to_string() != EMPTY_IMAGE && self.has_other_members.get().is_some_and(|has_others| has_others());
        survey
    }

    /// Asks the members about a tag. Waits for those that are late if the result depends on them.
    async fn survey(&self, tag: &Reference, mut scope: SurveyScope) -> TagSurvey {
        let started = Instant::now();
        loop {
            let survey = self.survey_once(tag, scope).await;
            let missing = survey.latest().filter(|_| survey.latest_manifest().is_none());
            let lacks_import = missing.is_some_and(|latest| latest.change.is_import);
            let is_early = survey.is_starting && survey.silent > 0 && (lacks_import || !survey.has_majority());
            if scope == SurveyScope::Responsive && survey.silent > 0 && (missing.is_some() || is_early) {
                scope = SurveyScope::All;
            } else if is_early {
                tokio::time::sleep(SURVEY_INTERVAL).await;
            } else if lacks_import
                && let Some(peers) = self.peers()
                && peers.wait_for_slow_peers(started).await
            {
                return self.survey_once(tag, scope).await;
            } else {
                return survey;
            }
        }
    }

    /// Decides whether a pull takes its reference from the registry or from members.
    pub(crate) async fn resolve(&self, reference: &Reference, sources: &mut [Arc<dyn Source>]) -> Resolution {
        if let Version::Digest(_) = reference.version() {
            let mut resolution = Resolution::default();
            if let Some(peers) = self.peers() {
                let question = format!("holds {} {reference}", self.options.platform);
                let mut survey = peers.survey(reference, &question, SurveyScope::All).await;
                survey.add(Report::of_digest(self.offer(reference).as_deref()), true);
                resolution.choice.manifest = survey.held_manifest();
                resolution.audience = survey.held_manifest().and_then(|manifest| survey.audience(&manifest));
            }
            return resolution;
        }
        let scope = match self.store.records().find(&reference.to_string()) {
            Some(_) => SurveyScope::Responsive,
            None => SurveyScope::All,
        };
        let survey = self.survey(reference, scope).await;
        let mut resolution = Resolution::new(&survey, None);
        let import = survey.latest().filter(|latest| latest.change.is_import);
        if self.peers().is_some() && (survey.has_holder() || import.is_some()) {
            // An air-gapped cluster must not wait long for a registry that it has never reached.
            let silence_max =
                match import.is_some_and(|import| !import.change.is_checked && import.change.registry.is_none()) {
                    true => REGISTRY_HEAD_START,
                    false => RESOLVE_TIMEOUT,
                };
            let answer = registry::resolve(sources, reference.version(), silence_max).await;
            resolution.choice = survey.choose(&answer);
            let chosen = resolution.choice.manifest.as_ref();
            resolution.audience = chosen.and_then(|manifest| survey.audience(manifest));
            resolution.registry = answer.ok();
        } else if survey.is_isolated && import.is_some() {
            resolution.choice.source = TagSource::Fallback(plan::IMPORT_REPLACED.to_owned());
        }
        resolution
    }

    /// Resolves a reference among the members, for a second copy of the image `id`. Returns `None` if none has it, if no
    /// control member vouches that the tag means that image, or if the tag names a private image here.
    pub(crate) async fn resolve_second_copy(
        &self,
        reference: &Reference,
        id: &Digest,
        lineage: u64,
    ) -> Option<Resolution> {
        let mut resolution = match reference.version() {
            Version::Digest(_) => self.resolve(reference, &mut []).await,
            Version::Tag(_) => {
                let survey = self.survey(reference, SurveyScope::All).await;
                let latest = survey.latest().filter(|latest| !latest.change.is_untrusted)?;
                let is_private = self
                    .store
                    .records()
                    .find(&reference.to_string())
                    .is_some_and(|image| image.private);
                if is_private || survey.is_ambiguous() || latest.build.id.as_ref() != Some(id) {
                    return None;
                }
                Resolution::new(&survey, survey.latest_manifest())
            }
        };
        resolution.lineage = Some(lineage);
        resolution.choice.manifest.is_some().then_some(resolution)
    }

    /// Records a pulled image with the meaning of its tag, and announces a push that no member knew of.
    pub(crate) async fn keep_pulled(
        &self,
        mut image: Image,
        reference: &Reference,
        top: &Digest,
        resolution: &Resolution,
        is_private: bool,
    ) -> Result<Arc<Image>, ContentError> {
        // These apply only to an image that is new here.
        if resolution.lineage.is_some() {
            image.purpose = Purpose::SecondCopy;
            image.lineage = resolution.lineage;
        }
        if let Version::Digest(_) = reference.version() {
            return self.keep(image, Vec::new()).await;
        }
        let name = reference.to_string();
        let records = self.store.records();
        let (mut record, source) = resolution.outcome(&image, top, is_private);
        // An import during the download is later than this pull.
        if let Some(now) = records.tags.get(&name)
            && Some(now.rank())
                > resolution
                    .own
                    .iter()
                    .chain(&resolution.latest)
                    .map(TagRecord::rank)
                    .max()
            && !now.build.is(&image)
        {
            record = None;
            if records.find(&name).is_some_and(|tagged| now.build.is(tagged)) {
                image.names.remove(&name);
            }
        }
        let is_news = record
            .as_ref()
            .is_some_and(|record| record.change.stamp == resolution.next_stamp);
        let image = self
            .keep(image, Vec::from_iter(record.map(|record| (name.clone(), record))))
            .await?;
        self.tag_observers.note(reference, source);
        if is_news && let Some((peers, announcement)) = self.peers().zip(self.announcement(&name)) {
            task::isolated(
                "image tag announcement",
                async move { drop(peers.ask(&announcement).await) },
            )
            .spawn();
        }
        Ok(image)
    }

    /// Returns the record for the import of a tag. It holds what the registry has now, so that a later push is known
    /// to be later.
    pub(crate) async fn import_record(&self, tag: Reference, build: Build) -> (String, TagRecord) {
        let name = tag.to_string();
        let asking = async {
            self.peers().filter(|_| name != EMPTY_IMAGE)?;
            let mut sources = pull::sources(self, &tag, None).await.ok()?;
            match registry::resolve(&mut sources, tag.version(), REGISTRY_HEAD_START).await {
                Ok(digest) => Some(Some(digest)),
                Err(SourceError::NotFound(_)) => Some(None),
                Err(_) => None,
            }
        };
        let (survey, answer) = tokio::join!(self.survey(&tag, SurveyScope::All), asking);
        let before = survey.latest();
        let change = Change {
            stamp: survey.next_stamp(now_secs()),
            is_import: true,
            is_checked: answer.is_some(),
            registry: answer.unwrap_or_else(|| survey.last_pushed()),
            generation: survey.next_generation(&build),
            unordered: None,
            has_moved: before.is_some_and(|before| before.change.has_moved || !before.build.is_same(&build)),
            is_untrusted: false,
        };
        (name, TagRecord::new(build, change))
    }

    /// Returns the record for a tag that another runtime pulled as `top`, or the later one that the members know of.
    pub(crate) async fn carried_record(
        &self,
        tag: &Reference,
        build: Build,
        top: Digest,
        pulled_secs: u64,
    ) -> TagRecord {
        let survey = self.survey(tag, SurveyScope::All).await;
        let stamp = pulled_secs.min(now_secs());
        let later = survey.latest().filter(|latest| latest.change.stamp >= stamp);
        let stamp = match later {
            Some(later) if later.change.is_untrusted => stamp,
            Some(later) if later.build.is_same(&build) || survey.latest_manifest().is_some() || survey.silent > 0 => {
                return later.clone();
            }
            // The later build has been removed everywhere.
            Some(later) => later.change.stamp.saturating_add(1),
            None => stamp,
        };
        let change = Change {
            stamp,
            registry: Some(top),
            ..Change::default()
        };
        TagRecord::new(build, change)
    }

    fn announcement(&self, name: &str) -> Option<String> {
        let record = serde_json::to_string(self.store.records().tags.get(name)?).ok()?;
        Some(format!("moved {} {name} {record}", self.options.platform))
    }

    /// Answers a peer's question `PLATFORM TAG`.
    pub(crate) fn answer_survey(&self, question: &str, is_trusted: bool) -> Option<Vec<u8>> {
        let (platform, name) = question.split_once(' ')?;
        let mut report = self.report(&parse_tag(name)?);
        report.private = report.private.filter(|_| is_trusted);
        if platform != self.options.platform.to_string() {
            let import = report.latest.zip(report.held).filter(|(latest, held)| {
                latest.change.is_import
                    && !latest.change.is_untrusted
                    && latest.build.is_same(&held.build)
                    && name != EMPTY_IMAGE
            });
            report = Report {
                foreign: import.map(|(latest, _)| latest.change),
                ..Report::default()
            };
        }
        serde_json::to_vec(&report).ok()
    }

    /// Stores a trusted peer's announcement `PLATFORM TAG RECORD`. Answers only if it is now this member's latest.
    pub(crate) async fn accept_announcement(&self, announcement: &str) -> Option<Vec<u8>> {
        let (name, record) = announcement
            .strip_prefix(&format!("{} ", self.options.platform))?
            .split_once(' ')?;
        let name = parse_tag(name)?.to_string();
        let record: TagRecord = serde_json::from_str(record).ok()?;
        let store = self.store.clone();
        let stored = blocking(move |_| {
            store.change(|records| records.merge_tag(name, TagRecord::new(record.build, record.change)))
        });
        stored.await.ok()?.then(|| b"true".to_vec())
    }
}

fn parse_tag(name: &str) -> Option<Reference> {
    // An image ID also parses as a name with a tag.
    let is_tag =
        |reference: &Reference| matches!(reference.version(), Version::Tag(_)) && name.parse::<Digest>().is_err();
    name.parse().ok().filter(is_tag)
}

impl Images {
    /// Marks the store of a member that does not share images. Its imported tags get a warning while
    /// `has_other_members` returns true. Only the first call has an effect.
    pub fn isolate(&self, has_other_members: impl Fn() -> bool + Send + Sync + 'static) {
        let _ = self.0.has_other_members.set(Box::new(has_other_members));
    }

    /// Answers a peer's question `PLATFORM REFERENCE` about a repo digest.
    pub(crate) fn answer_holds(&self, question: &str) -> Option<Vec<u8>> {
        let (platform, reference) = question.split_once(' ')?;
        let image = self.offer(&reference.parse().ok()?);
        let image = image.filter(|_| platform == self.0.options.platform.to_string());
        serde_json::to_vec(&Report::of_digest(image.as_deref())).ok()
    }

    /// Checks that the image with the ID `cached` is the latest build of a tag that any member knows of, and fetches
    /// that build from the members otherwise. Never contacts a registry. If `cached` is empty or not in this store, only a
    /// control member's import is fetched.
    pub fn refresh<'a>(&'a self, name: &'a str, cached: &'a str) -> BoxFuture<'a, Refreshed> {
        Box::pin(async move {
            let Some(tag) = parse_tag(name) else {
                return Refreshed::default();
            };
            let survey = self.0.survey(&tag, SurveyScope::Responsive).await;
            let kept = |warning| Refreshed {
                replacement: None,
                warning,
            };
            if survey.is_ambiguous()
                || !survey
                    .latest()
                    .is_some_and(|latest| self.replaces(latest, &tag, cached))
            {
                return kept(survey.doubt().or_else(|| self.overridden_import(&tag)));
            }
            let Some(manifest) = survey.latest_manifest() else {
                return kept(Some(plan::UNAVAILABLE.to_owned()));
            };
            let fetched = match self.offer(&tag).filter(|stored| stored.manifest == manifest) {
                // Only an external runtime lacks the build.
                Some(stored) => Ok(stored),
                None => pull::from_members(self.0.clone(), tag, Resolution::new(&survey, Some(manifest))).await,
            };
            match fetched {
                Ok(image) => Refreshed {
                    replacement: Some(image.id.clone()).filter(|id| id.to_string() != cached),
                    warning: survey.doubt(),
                },
                Err(error) => kept(Some(format!("a member has a later build: {error}"))),
            }
        })
    }

    /// Returns a warning if a pull with a pod's credentials took the tag from an import that may be later.
    fn overridden_import(&self, tag: &Reference) -> Option<String> {
        let records = self.0.store.records();
        let own = records.tags.get(&tag.to_string())?;
        (own.is_overridden && own.change.is_import && !own.change.is_checked).then(|| plan::UNORDERED.to_owned())
    }

    fn replaces(&self, latest: &TagRecord, tag: &Reference, cached: &str) -> bool {
        let records = self.0.store.records();
        let own = records.tags.get(&tag.to_string());
        let is_trusted_import = latest.change.is_import && !latest.change.is_untrusted;
        match records.find(cached) {
            Some(image) if latest.build.is(image) => false,
            _ if own.is_some_and(|own| own.is_overridden && own.rank() >= latest.rank()) => false,
            Some(image) if !image.private => true,
            // Pulls with a pod's credentials and those of an external runtime are not recorded.
            Some(image) => is_trusted_import && (own.is_some() || latest.change.stamp >= image.added_secs),
            None => is_trusted_import && latest.build.id.as_ref().is_none_or(|id| id.to_string() != cached),
        }
    }

    /// Returns the question that tells members of the latest change of a fully qualified tag. Those that accept it
    /// [answer](Images::answer).
    pub fn tag_announcement(&self, name: &str) -> Option<String> {
        self.0.announcement(name)
    }

    /// Returns true if an import has replaced another build of a fully qualified tag.
    pub fn is_tag_replaced(&self, name: &str) -> bool {
        self.0
            .store
            .records()
            .tags
            .get(name)
            .is_some_and(|record| record.change.has_moved)
    }

    /// Returns a time in Unix seconds that orders the builds of a tag, or 0 if `image` is known to be outdated.
    pub fn tagged_secs(&self, tag: &Reference, image: &Image) -> u64 {
        match self.0.store.records().tags.get(&tag.to_string()) {
            Some(record) if record.build.is(image) => record.change.stamp,
            Some(_) => 0,
            None => image.added_secs,
        }
    }
}
