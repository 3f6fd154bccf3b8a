//! Informers of the proxy: watch API objects and forward a compact form of each.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use engenho_client::{Client, Key, Kind, Watch, WatchEvent, skip_on_panic};
use foundation::task::{self, Task};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, Resource};
use tokio::sync::mpsc::Sender;
use tokio::sync::watch::Receiver;
use tokio_util::sync::CancellationToken;

use crate::desired::Owner;

/// A correction of watched objects, if they need one.
pub type Amendment<K> = Option<Arc<dyn Fn(&mut K) + Send + Sync>>;

/// The compact form of an API object, with only the fields that the proxy uses.
pub(crate) trait CompactObject: Sized + PartialEq {
    type Object: Kind;
    /// State shared between conversions, such as interners.
    type Shared: Default + Send;

    /// Converts an object for the node named `node`. Returns `None` if the object is irrelevant.
    fn new(object: Self::Object, node: &str, shared: &mut Self::Shared) -> Option<Self>;

    /// Returns the object to use in place of one that has never been decoded. By default it counts as absent.
    fn substitute(_metadata: &ObjectMeta) -> Option<Self::Object> {
        None
    }

    /// Returns `namespace/name`, or the name of a cluster-scoped object.
    fn name(&self) -> &Owner;
}

/// A change to the cached objects of one kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Update<T> {
    /// A complete list, which replaces the cache.
    All(Vec<T>),
    /// A complete list, and the names of objects that keep their state because they could not be decoded.
    AllBut(Vec<T>, Vec<Owner>),
    One(T),
    Gone(Owner),
}

impl<T: CompactObject> Update<T> {
    /// Returns whether the update is a complete list.
    pub(crate) fn is_list(&self) -> bool {
        matches!(self, Self::All(_) | Self::AllBut(..))
    }

    /// Applies the update to `known`. Calls `changed` with the old and new value of each object that differs.
    pub(crate) fn apply(self, known: &mut BTreeMap<Owner, T>, mut changed: impl FnMut(&Owner, Option<&T>, Option<&T>)) {
        let mut put = |known: &mut BTreeMap<Owner, T>, before: Option<T>, compact: T| {
            let name = compact.name().clone();
            if before.as_ref() != Some(&compact) {
                changed(&name, before.as_ref(), Some(&compact));
            }
            known.insert(name, compact);
        };
        match self {
            Self::All(objects) => {
                let mut before = std::mem::take(known);
                for compact in objects {
                    let before = before.remove(compact.name());
                    put(known, before, compact);
                }
                for (name, compact) in before {
                    changed(&name, Some(&compact), None);
                }
            }
            Self::AllBut(objects, kept) => {
                let kept = Vec::from_iter(kept.iter().filter_map(|name| known.remove_entry(name)));
                Self::All(objects).apply(known, changed);
                known.extend(kept);
            }
            Self::One(compact) => {
                let before = known.remove(compact.name());
                put(known, before, compact);
            }
            Self::Gone(name) => {
                if let Some(compact) = known.remove(&name) {
                    changed(&name, Some(&compact), None);
                }
            }
        }
    }
}

/// The API client and the node for which objects are converted.
#[derive(Clone)]
pub(crate) struct Source {
    pub client: Client,
    pub node: String,
    pub stop: CancellationToken,
}

impl Source {
    /// Returns a task that sends updates until `stop`. After a panic it starts again with a list.
    pub(crate) fn informer<T: CompactObject + Send + Sync + 'static, M: Send + 'static>(
        &self,
        name: &'static str,
        watch: Watch,
        wrap: impl Fn(Update<T>) -> M + Clone + Send + Sync + 'static,
        updates: &Sender<M>,
    ) -> Task<()> {
        self.amended_informer(name, watch, wrap, updates, tokio::sync::watch::channel(None).1)
    }

    /// Like [`Self::informer`], but corrects each object first, and lists again whenever the correction changes.
    pub(crate) fn amended_informer<T: CompactObject + Send + Sync + 'static, M: Send + 'static>(
        &self,
        name: &'static str,
        watch: Watch,
        wrap: impl Fn(Update<T>) -> M + Clone + Send + Sync + 'static,
        updates: &Sender<M>,
        amendments: Receiver<Amendment<T::Object>>,
    ) -> Task<()> {
        let source = self.clone();
        let updates = updates.clone();
        task::restarting_until(name, self.stop.clone(), move || {
            source
                .clone()
                .follow(watch.clone(), wrap.clone(), updates.clone(), amendments.clone())
        })
    }

    /// Sends updates until the receiver or the future is dropped. While the API server is unavailable nothing is sent,
    /// so caches keep their content.
    async fn follow<T: CompactObject, M>(
        self,
        watch: Watch,
        wrap: impl Fn(Update<T>) -> M,
        updates: Sender<M>,
        mut amendments: Receiver<Amendment<T::Object>>,
    ) {
        let mut events = self.client.all::<T::Object>().watch(watch.clone());
        let mut converter = Converter::<T>::new(self.node);
        converter.amendment = amendments.borrow_and_update().clone();
        let mut failing = false;
        loop {
            let event = tokio::select! {
                event = events.next() => event,
                Ok(()) = amendments.changed() => {
                    converter.amendment = amendments.borrow_and_update().clone();
                    // A streaming list could be older than the last event.
                    events = self.client.all::<T::Object>().watch(watch.clone().paged());
                    continue;
                }
            };
            let update = match event {
                WatchEvent::Listed(list) => {
                    failing = false;
                    converter.list(list.objects(), list.skipped())
                }
                WatchEvent::Applied(object) => match converter.applied(Arc::unwrap_or_clone(object)) {
                    Some(update) => update,
                    None => continue,
                },
                WatchEvent::Deleted(object) => {
                    let name = name_of(object.metadata());
                    converter.uids.remove(&name);
                    Update::Gone(name)
                }
                WatchEvent::Failed(error) => {
                    let kind = T::Object::KIND;
                    if std::mem::replace(&mut failing, true) {
                        tracing::debug!(kind, %error, "failed to watch resource again; retrying");
                    } else {
                        tracing::warn!(kind, %error, "failed to watch resource; keeping the current nftables rules");
                    }
                    continue;
                }
            };
            if updates.send(wrap(update)).await.is_err() {
                return;
            }
        }
    }
}

/// Converts objects, and remembers which ones were forwarded.
struct Converter<T: CompactObject> {
    node: String,
    shared: T::Shared,
    /// The [`uid_hash`] of each forwarded object.
    uids: BTreeMap<Owner, u64>,
    amendment: Amendment<T::Object>,
}

impl<T: CompactObject> Converter<T> {
    fn new(node: String) -> Self {
        Self {
            node,
            shared: T::Shared::default(),
            uids: BTreeMap::new(),
            amendment: None,
        }
    }

    fn convert(&mut self, mut object: T::Object) -> Option<T> {
        if let Some(amend) = &self.amendment {
            amend(&mut object);
        }
        let uid = uid_hash(object.metadata());
        let compact = T::new(object, &self.node, &mut self.shared)?;
        self.uids.insert(compact.name().clone(), uid);
        Some(compact)
    }

    /// Like [`Self::convert`], but returns the object's identity if the conversion panics.
    fn try_convert(&mut self, object: T::Object) -> Result<Option<T>, Box<ObjectMeta>> {
        let key = Key::of_metadata(object.metadata());
        let identity = ObjectMeta {
            name: object.metadata().name.clone(),
            namespace: object.metadata().namespace.clone(),
            uid: object.metadata().uid.clone(),
            ..ObjectMeta::default()
        };
        skip_on_panic(T::Object::KIND, &key, || self.convert(object)).ok_or_else(|| Box::new(identity))
    }

    /// Converts a created or changed object. Returns `None` if it keeps its earlier state, as a skipped one does.
    fn applied(&mut self, object: T::Object) -> Option<Update<T>> {
        let name = name_of(object.metadata());
        let before = self.uids.remove(&name);
        let compact = match self.try_convert(object) {
            Ok(compact) => compact,
            Err(metadata) if before == Some(uid_hash(&metadata)) => {
                self.uids.insert(name, uid_hash(&metadata));
                return None;
            }
            Err(metadata) => T::substitute(&metadata).and_then(|object| self.convert(object)),
        };
        Some(compact.map_or(Update::Gone(name), Update::One))
    }

    /// Converts a list. A skipped object keeps its earlier state, unless it was recreated.
    fn list(&mut self, objects: impl Iterator<Item = T::Object>, skipped: &[ObjectMeta]) -> Update<T> {
        let before = std::mem::take(&mut self.uids);
        let mut all = Vec::new();
        let mut panicked = Vec::new();
        for object in objects {
            match self.try_convert(object) {
                Ok(compact) => all.extend(compact),
                Err(metadata) => panicked.push(*metadata),
            }
        }
        let mut kept = Vec::new();
        for metadata in skipped.iter().chain(&panicked) {
            let name = name_of(metadata);
            let uid = uid_hash(metadata);
            if before.get(&name) == Some(&uid) {
                self.uids.insert(name.clone(), uid);
                kept.push(name);
            } else if let Some(object) = T::substitute(metadata) {
                all.extend(self.convert(object));
            }
        }
        Update::AllBut(all, kept)
    }
}

/// Returns a hash of the UID, which takes less memory for each pod of the cluster.
fn uid_hash(metadata: &ObjectMeta) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(&metadata.uid)
}

fn name_of(metadata: &ObjectMeta) -> Owner {
    Key::of_metadata(metadata).to_string().into()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::Namespace;
    use k8s_openapi::api::networking::v1::NetworkPolicy;

    use super::*;
    use crate::policies::info::PolicyInfo;

    #[derive(PartialEq)]
    struct Named(Owner);

    impl CompactObject for Named {
        type Object = Namespace;
        type Shared = ();

        fn new(object: Namespace, _: &str, (): &mut ()) -> Option<Self> {
            assert!(object.spec.is_none(), "a bug in the conversion");
            Some(Self(name_of(&object.metadata)))
        }

        fn name(&self) -> &Owner {
            &self.0
        }
    }

    fn metadata(name: &str, uid: &str) -> ObjectMeta {
        ObjectMeta {
            name: Some(name.into()),
            namespace: Some("n".into()),
            uid: Some(uid.into()),
            ..ObjectMeta::default()
        }
    }

    #[test]
    fn skipped_object_is_kept_only_with_the_same_uid() {
        let mut converter = Converter::<Named>::new(String::new());
        for name in ["a", "b"] {
            converter.convert(Namespace {
                metadata: metadata(name, "1"),
                ..Namespace::default()
            });
        }
        for _ in 0..2 {
            let update = converter.list(std::iter::empty(), &[metadata("a", "1"), metadata("b", "2")]);
            assert!(update == Update::AllBut(Vec::new(), vec!["n/a".into()]));
        }
    }

    #[test]
    fn object_whose_conversion_panics_is_skipped() {
        let object = |name: &str, panics: bool| Namespace {
            metadata: metadata(name, "1"),
            spec: panics.then(Default::default),
            ..Namespace::default()
        };
        let mut converter = Converter::<Named>::new(String::new());
        assert!(converter.applied(object("a", false)) == Some(Update::One(Named("n/a".into()))));
        assert!(converter.applied(object("a", true)).is_none());
        assert!(converter.applied(object("b", true)) == Some(Update::Gone("n/b".into())));
        let listed = [object("a", true), object("b", true), object("c", false)];
        let update = converter.list(listed.into_iter(), &[]);
        assert!(update == Update::AllBut(vec![Named("n/c".into())], vec!["n/a".into()]));
    }

    #[test]
    fn undecodable_policy_isolates_its_namespace() {
        let spec = serde_json::json!({"podSelector": {}, "policyTypes": ["Ingress", "Egress"]});
        let deny_all = NetworkPolicy {
            metadata: metadata("a", "1"),
            spec: serde_json::from_value(spec).unwrap(),
        };
        let expected = PolicyInfo::new(deny_all, "", &mut ()).unwrap();
        let update = Converter::new(String::new()).list(std::iter::empty(), &[metadata("a", "1")]);
        assert!(update == Update::AllBut(vec![expected], Vec::new()));
    }

    #[test]
    fn list_keeps_objects_that_could_not_be_decoded() {
        let mut known = BTreeMap::new();
        Update::All(vec![Named("a".into()), Named("b".into())]).apply(&mut known, |_, _, _| {});
        let mut changed = Vec::new();
        Update::AllBut(Vec::new(), vec!["a".into()]).apply(&mut known, |name, _, _| changed.push(name.clone()));
        assert_eq!(changed, [Owner::from("b")]);
        assert_eq!(Vec::from_iter(known.into_keys()), [Owner::from("a")]);
    }
}
