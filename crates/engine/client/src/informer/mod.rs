//! Shared informers: one watch and one cache for each type, namespace and selector.

mod cache;
mod lines;
mod panics;
mod reflector;

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use foundation::{Backoff, task};
use k8s_openapi::Metadata;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::{CancellationToken, DropGuard};

use self::cache::{Cache, Delivery, Snapshot};
pub use self::panics::skip_on_panic;
use self::reflector::Reflector;
use crate::api::Decode;
use crate::collection::{Collection, Consistency, Selector};
use crate::error::Error;
use crate::typed::{Key, ObjectMeta};

/// A decoded object of the informer's type.
type Object = Arc<dyn Any + Send + Sync>;
type Decoder = Arc<dyn Fn(&[u8]) -> serde_json::Result<Object> + Send + Sync>;

/// client-go's delays.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(800), Duration::from_secs(30));

/// Options of a watch. The first subscriber of a shared informer decides how it retries.
#[derive(Debug, Clone)]
pub struct Watch {
    selector: Selector,
    is_paged: bool,
    is_cached: bool,
    backoff: Backoff,
}

impl Watch {
    /// Watches every object.
    pub fn all() -> Self {
        Self::new(Selector::all())
    }

    /// Watches the selected objects, beginning with a streaming list.
    pub fn new(selector: Selector) -> Self {
        Self {
            selector,
            is_paged: false,
            is_cached: true,
            backoff: BACKOFF,
        }
    }

    /// Begins with a consistent list in pages, or with a replica's last known state while there is no quorum.
    ///
    /// A streaming list may come from a replica that is behind at any time, so a shared informer that began with one
    /// lists again.
    #[must_use]
    pub fn paged(self) -> Self {
        Self { is_paged: true, ..self }
    }

    /// Uses an informer that is not shared and keeps no objects, for the only reader of bulky or secret ones.
    #[must_use]
    pub fn uncached(self) -> Self {
        Self {
            is_cached: false,
            ..self
        }
    }

    /// Sets the delays after errors.
    #[must_use]
    pub fn retrying(self, backoff: Backoff) -> Self {
        Self { backoff, ..self }
    }
}

/// An event of a [`Subscription`].
#[derive(Debug)]
pub enum WatchEvent<T> {
    /// All objects. This precedes the first change, and comes again after a relist or the creation of an object that
    /// cannot be decoded. An object that was deleted while the watch was down is only missing here.
    Listed(Listed<T>),
    /// An object was created or changed.
    Applied(Arc<T>),
    /// An object was deleted, in this final state.
    Deleted(Arc<T>),
    /// The watch failed and will be retried, or an object could not be decoded. The known state stays valid.
    Failed(Arc<Error>),
}

impl<T: Metadata<Ty = ObjectMeta>> WatchEvent<T> {
    /// Updates a map of whole objects. An object that cannot be decoded keeps its earlier state.
    ///
    /// # Errors
    /// Returns the error of [`WatchEvent::Failed`].
    pub fn apply_to(self, known: &mut BTreeMap<Key, Arc<T>>) -> Result<(), Arc<Error>> {
        let key = |object: &T| Key::of_metadata(object.metadata());
        match self {
            Self::Listed(list) => {
                let skipped = Vec::from_iter(list.skipped().iter().map(|one| (Key::of_metadata(one), &one.uid)));
                known.retain(|key, object| skipped.contains(&(key.clone(), &object.metadata().uid)));
                known.extend(list.objects().map(|object| (key(&object), Arc::new(object))));
            }
            Self::Applied(object) => drop(known.insert(key(&object), object)),
            Self::Deleted(object) => drop(known.remove(&key(&object))),
            Self::Failed(error) => return Err(error),
        }
        Ok(())
    }
}

/// All objects of a watch at one time.
pub struct Listed<T> {
    snapshot: Snapshot,
    decode: Decode<T>,
}

impl<T> Listed<T> {
    /// Decodes the objects one at a time, in the order of their keys.
    pub fn objects(&self) -> impl Iterator<Item = T> {
        // The cache holds only JSON that has been decoded before.
        self.snapshot.objects.iter().filter_map(|json| (self.decode)(json).ok())
    }

    /// Returns the objects that exist, but are not among [`objects`](Self::objects) because they cannot be decoded.
    pub fn skipped(&self) -> &[ObjectMeta] {
        &self.snapshot.skipped
    }
}

impl<T> std::fmt::Debug for Listed<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} objects", self.snapshot.objects.len())
    }
}

/// The events of an informer. The informer stops when its last subscription is dropped.
///
/// A subscriber that is behind holds up no other. It gets only the latest state of each object, and every deletion.
/// After thousands of deletions that it has not taken, it gets a list in place of the rest.
pub struct Subscription<T> {
    subscriber: Subscriber,
    decode: Decode<T>,
}

impl<T: Send + Sync + 'static> Subscription<T> {
    pub(crate) fn new(collection: &Collection, watch: Watch, decode: Decode<T>) -> Self {
        let decoder: Decoder = Arc::new(move |json| Ok(Arc::new(decode(json)?) as Object));
        Self {
            subscriber: Subscriber::new(collection, TypeId::of::<T>(), watch, decoder),
            decode,
        }
    }

    /// Waits for the next event. Cancel safe.
    pub async fn next(&mut self) -> WatchEvent<T> {
        let typed = |object: Object| object.downcast::<T>().expect("an informer has objects of one type");
        loop {
            return match self.subscriber.take() {
                Some(Delivery::Listed(snapshot)) => WatchEvent::Listed(Listed {
                    snapshot,
                    decode: self.decode,
                }),
                Some(Delivery::Applied(object)) => WatchEvent::Applied(typed(object)),
                Some(Delivery::Deleted(object)) => WatchEvent::Deleted(typed(object)),
                Some(Delivery::Failed(error)) => WatchEvent::Failed(error),
                None => {
                    self.subscriber.wake.notified().await;
                    continue;
                }
            };
        }
    }
}

/// The running informers of a client, by type, path and selector.
#[derive(Default)]
pub(crate) struct Informers(Mutex<HashMap<(TypeId, String, Selector), Weak<Informer>>>);

struct Informer {
    cache: Arc<Mutex<Cache>>,
    _stop: DropGuard,
}

impl Informer {
    fn start(collection: Collection, watch: Watch, decoder: Decoder) -> Arc<Self> {
        let cache = Arc::new(Mutex::new(Cache::new(&watch)));
        let stop = CancellationToken::new();
        let shared = Arc::clone(&cache);
        let run = move || Reflector::new(collection.clone(), watch.clone(), decoder.clone(), shared.clone()).run();
        task::restarting_until("shared informer", stop.clone(), run).spawn();
        Arc::new(Self {
            cache,
            _stop: stop.drop_guard(),
        })
    }
}

/// The untyped part of a [`Subscription`].
struct Subscriber {
    informer: Arc<Informer>,
    id: u64,
    wake: Arc<Notify>,
}

impl Subscriber {
    fn new(collection: &Collection, of: TypeId, watch: Watch, decoder: Decoder) -> Self {
        let client = collection.client.watcher_of(of);
        let key = (of, collection.path.clone(), watch.selector.clone());
        let is_paged = watch.is_paged;
        let collection = Collection {
            client: client.clone(),
            consistency: Consistency::OrStale,
            ..collection.clone()
        };
        let informer = if watch.is_cached {
            let mut running = client.informers.0.lock();
            running.retain(|_, informer| informer.strong_count() > 0);
            let known = running.get(&key).and_then(Weak::upgrade);
            let informer = known.unwrap_or_else(|| Informer::start(collection, watch, decoder));
            running.insert(key, Arc::downgrade(&informer));
            informer
        } else {
            Informer::start(collection, watch, decoder)
        };
        let wake = Arc::new(Notify::new());
        let id = informer.cache.lock().subscribe(Arc::clone(&wake), is_paged);
        Self { informer, id, wake }
    }

    fn take(&self) -> Option<Delivery> {
        self.informer.cache.lock().take(self.id)
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        self.informer.cache.lock().unsubscribe(self.id);
    }
}
