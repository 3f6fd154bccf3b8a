//! The watch loop: lists, watches from the list's resourceVersion, and starts again after errors.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use foundation::Backoff;
use http::{HeaderValue, Method, header};
use http_body_util::BodyExt;
use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::{Instant, timeout};

use super::cache::{Cache, Entry};
use super::lines::Lines;
use super::{Decoder, Object, Watch, panics};
use crate::client::build;
use crate::collection::Collection;
use crate::error::{Error, Result, Status};
use crate::typed::{Key, ObjectMeta, without_managed_fields};

/// The server ends a watch after this time.
const WATCH_SECONDS: &str = "290";
/// A connection that is silent for longer than a watch lasts is dead.
const IDLE_MAX: Duration = Duration::from_secs(295);
const PAGE_OBJECTS: &str = "500";
/// Maximum size of an event, well above the largest object.
const EVENT_BYTES_MAX: usize = 64 << 20;
/// A watch that ends sooner and without an event achieved nothing.
const SHORT_WATCH: Duration = Duration::from_secs(1);
/// Number of such watches in a row that are followed by another at once.
const SHORT_WATCHES_MAX: u32 = 3;
/// A watch that lasts this long resets the backoff, as an event does.
const STABLE_WATCH: Duration = Duration::from_secs(30);
/// Annotation of the bookmark that ends a streaming list.
const LIST_END: &str = "k8s.io/initial-events-end";

#[derive(Deserialize)]
struct Event<'a> {
    #[serde(rename = "type")]
    change: Change,
    #[serde(borrow)]
    object: &'a RawValue,
}

#[derive(Deserialize, PartialEq)]
#[serde(rename_all = "UPPERCASE")]
enum Change {
    Added,
    Modified,
    Deleted,
    Bookmark,
    Error,
}

/// How a list was read.
#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Stream,
    /// Pages that were read without a quorum are not confirmed.
    Pages {
        is_confirmed: bool,
    },
}

pub(super) struct Reflector {
    collection: Collection,
    watch: Watch,
    decoder: Decoder,
    cache: Arc<Mutex<Cache>>,
    backoff: Backoff,
    /// The resourceVersion of the state that subscribers have.
    version: String,
    /// A watch can resume from `version`.
    can_resume: bool,
    /// The last list was older than `version`, so the next must be a consistent one.
    is_behind: bool,
    short_watches: u32,
}

impl Reflector {
    pub(crate) fn new(collection: Collection, watch: Watch, decoder: Decoder, cache: Arc<Mutex<Cache>>) -> Self {
        Self {
            backoff: watch.backoff.clone(),
            collection,
            watch,
            decoder,
            cache,
            version: String::new(),
            can_resume: false,
            is_behind: false,
            short_watches: 0,
        }
    }

    /// Keeps the cache current. Never returns.
    pub(crate) async fn run(mut self) {
        let mut restarts = self.collection.client.group.0.subscribe();
        let interrupt = self.cache.lock().interrupt();
        loop {
            tokio::select! {
                biased;
                _ = restarts.changed() => {}
                () = interrupt.notified() => {}
                () = self.attempt() => {}
            }
        }
    }

    /// Runs one list or watch, and waits if it failed.
    async fn attempt(&mut self) {
        self.can_resume &= !self.cache.lock().lacks_pages();
        let is_paged = self.cache.lock().wants_pages() || self.is_behind;
        let outcome = if !self.can_resume && is_paged {
            self.list().await
        } else {
            self.follow().await
        };
        let Err(error) = outcome else { return };
        tracing::debug!(path = self.collection.path, %error, "failed to watch resource; retrying");
        // 410: the server no longer has the changes since that version.
        self.can_resume &= error.code() != Some(410);
        self.cache.lock().fail(error);
        // Jitter, so that the nodes do not all return at once.
        let percent = 100 + RandomState::new().hash_one(()) % 50;
        tokio::time::sleep(self.backoff.next_delay().mul_f64(percent as f64 / 100.0)).await;
    }

    async fn list(&mut self) -> Result<()> {
        let mut listed = BTreeMap::new();
        let mut token = String::new();
        let mut is_confirmed = true;
        loop {
            let parameters = [("limit", PAGE_OBJECTS), ("continue", token.as_str())];
            let parameters = &parameters[..if token.is_empty() { 1 } else { 2 }];
            let page = timeout(IDLE_MAX, self.collection.list(&self.watch.selector, parameters)).await;
            let page = page.map_err(|_| Error::Watch("the list timed out"))??;
            is_confirmed &= !page.is_stale;
            for item in &page.items {
                self.add(&mut listed, item, metadata(item)?);
            }
            token = page.metadata.continue_.unwrap_or_default();
            if token.is_empty() {
                return self.finish_list(listed, page.metadata.resource_version, Origin::Pages { is_confirmed });
            }
        }
    }

    fn add(&self, listed: &mut BTreeMap<Key, Entry>, json: &[u8], metadata: ObjectMeta) {
        let key = Key::of_metadata(&metadata);
        let json = without_managed_fields(json);
        let entry = match self.decode(&key, &json) {
            Some(_) => Entry::Json(Arc::from(&*json)),
            None => Entry::Skipped(Box::new(metadata)),
        };
        listed.insert(key, entry);
    }

    /// Publishes a complete list, unless it is older than the known state. An older list is accepted if a quorum has
    /// confirmed it, because then the cluster was restored.
    fn finish_list(&mut self, listed: BTreeMap<Key, Entry>, version: Option<String>, origin: Origin) -> Result<()> {
        let version = required(version)?;
        let is_older =
            matches!((version.parse::<u64>(), self.version.parse::<u64>()), (Ok(new), Ok(known)) if new < known);
        self.is_behind = is_older && origin != Origin::Pages { is_confirmed: true };
        if self.is_behind {
            return Err(Error::Stale);
        }
        self.version = version;
        self.can_resume = true;
        self.cache.lock().replace(listed, origin != Origin::Stream);
        Ok(())
    }

    /// Runs one watch. It begins with a streaming list, unless it resumes.
    async fn follow(&mut self) -> Result<()> {
        let started = Instant::now();
        let events = self.read_events().await;
        if started.elapsed() >= STABLE_WATCH {
            self.backoff.reset();
        }
        if events? > 0 || started.elapsed() >= SHORT_WATCH {
            self.short_watches = 0;
        } else if self.short_watches < SHORT_WATCHES_MAX {
            self.short_watches += 1;
        } else {
            return Err(Error::Watch("the server ends the watch at once"));
        }
        Ok(())
    }

    /// Handles the events of one response, and returns the number of those after the list.
    async fn read_events(&mut self) -> Result<u64> {
        let mut listed = (!self.can_resume).then(BTreeMap::new);
        let mut parameters = vec![
            ("watch", "true"),
            ("timeoutSeconds", WATCH_SECONDS),
            ("allowWatchBookmarks", "true"),
        ];
        if listed.is_some() {
            parameters.extend([("sendInitialEvents", "true"), ("resourceVersionMatch", "NotOlderThan")]);
        }
        parameters.push(("resourceVersion", if listed.is_some() { "0" } else { &self.version }));
        let mut request = build(
            Method::GET,
            &self.collection.query(&self.watch.selector, &parameters),
            None,
        )?;
        // A compressor would hold events back.
        let identity = HeaderValue::from_static("identity");
        request.headers_mut().insert(header::ACCEPT_ENCODING, identity);
        let Ok(response) = timeout(IDLE_MAX, self.collection.client.open(request)).await else {
            return Ok(0);
        };
        let mut body = response?.into_body();
        if listed.is_none() {
            self.cache.lock().recover();
        }
        let mut lines = Lines::new(EVENT_BYTES_MAX);
        let mut events = 0;
        // An incomplete last line is dropped. The next watch resumes before it.
        while let Ok(Some(frame)) = timeout(IDLE_MAX, body.frame()).await {
            lines.push(frame.map_err(Error::Transport)?.into_data().unwrap_or_default());
            while let Some(line) = lines.next_line()? {
                if line.trim_ascii().is_empty() {
                    continue;
                }
                let is_change = listed.is_none();
                self.handle(&line, &mut listed)?;
                if is_change {
                    events += 1;
                    self.backoff.reset();
                    if !self.can_resume {
                        return Ok(events);
                    }
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        Ok(events)
    }

    /// Handles one event. `listed` has the objects of a streaming list that is in progress.
    fn handle(&mut self, line: &[u8], listed: &mut Option<BTreeMap<Key, Entry>>) -> Result<()> {
        // A watch that resumed would get the same malformed event again.
        let could_resume = std::mem::take(&mut self.can_resume);
        let event: Event<'_> = serde_json::from_slice(line).map_err(Error::Decode)?;
        let json = event.object.get().as_bytes();
        if event.change == Change::Error {
            self.can_resume = could_resume;
            return Err(Status::from_event(json).into());
        }
        let mut metadata = metadata(json)?;
        let key = Key::of_metadata(&metadata);
        if let Some(objects) = listed {
            match event.change {
                Change::Deleted => drop(objects.remove(&key)),
                Change::Bookmark
                    if metadata
                        .annotations
                        .as_ref()
                        .is_some_and(|all| all.contains_key(LIST_END)) =>
                {
                    self.finish_list(
                        listed.take().unwrap_or_default(),
                        metadata.resource_version,
                        Origin::Stream,
                    )?;
                }
                Change::Bookmark => {}
                _ => self.add(objects, json, metadata),
            }
            return Ok(());
        }
        self.version = required(metadata.resource_version.take())?;
        if event.change != Change::Bookmark {
            let json = without_managed_fields(json);
            let object = self.decode(&key, &json);
            let mut cache = self.cache.lock();
            match (event.change, object) {
                (Change::Deleted, last) => cache.delete(&key, last.as_ref()),
                (_, Some(object)) => cache.apply(key, &json, &object),
                (Change::Added, None) => cache.skip_new(key, metadata),
                (_, None) => cache.skip(key, metadata),
            }
        }
        self.can_resume = !self.cache.lock().needs_relist();
        Ok(())
    }

    /// Decodes an object, or reports why it cannot be decoded.
    fn decode(&self, key: &Key, json: &[u8]) -> Option<Object> {
        let cause = match panics::in_decoder(|| (self.decoder)(json)) {
            Ok(object) => return Some(object),
            Err(cause) => cause,
        };
        tracing::warn!(path = self.collection.path, %key, error = %cause, "failed to decode a watched object; skipping it");
        let key = key.clone();
        self.cache.lock().report(&Arc::new(Error::Undecodable { key, cause }));
        None
    }
}

fn metadata(json: &[u8]) -> Result<ObjectMeta> {
    crate::typed::metadata(json).map_err(Error::Decode)
}

fn required(version: Option<String>) -> Result<String> {
    let version = version.filter(|version| !version.is_empty());
    version.ok_or(Error::Watch("no metadata.resourceVersion in the response"))
}
