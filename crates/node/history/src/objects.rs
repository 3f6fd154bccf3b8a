//! Objects as they were: the store's current ones, with all later changes undone.
//!
//! The store is read before the history, so every change that the read has seen is found and undone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_apimachinery::token_secret;
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::storage::{Storage, parse_stored};
use engenho_apiserver::{Identity, Status};
use engenho_store::{KeyRange, RangeRequest};
use foundation::sync::Slot;

use crate::access::Access;
use crate::api::{At, ObjectsQuery, Past, PastObject, PastObjects, Unavailable, Verb};
use crate::churn;
use crate::entries::verb;
use crate::log::View;
use crate::plan::{self, Cut};
use crate::read::{Loader, Place, blocking, scan, unreadable};
use crate::recorder::Recorder;
use crate::request::{Selection, Stored, bad_token};
use crate::segment::{Mark, Op, Owner, Row};

/// Maximum number of keys that one page considers.
const PAGE_KEYS: usize = 10_000;
/// Size at which a page ends.
const PAGE_BYTES: usize = 4 << 20;

/// A revision, and the time that stands for it.
type Moment = (u64, u64);

/// Returns a page of past objects.
pub(crate) async fn page(
    server: &Loopback,
    user: &Identity,
    recorder: &Recorder,
    query: ObjectsQuery,
    permit: &Arc<Slot>,
) -> Result<Past, Status> {
    let selection = Selection::new(&query.selector, &server.catalog());
    let target = target(server, &selection, query.at)?;
    let (pinned, after_key) = match &query.next {
        Some(token) => parse_token(token)
            .map(|(moment, key)| (Some(moment), key))
            .ok_or_else(bad_token)?,
        None => (None, String::new()),
    };
    let mut rights = Rights::new(Access::new(server, user), &selection);
    let served = served(server, &selection);
    rights.add(&served).await;
    if rights.floors.is_empty() {
        let resource = selection
            .resource
            .clone()
            .unwrap_or_else(|| Stored::new("", "namespaces"));
        let name = if selection.resource.is_some() {
            &selection.name
        } else {
            &selection.namespace
        };
        return Err(rights.access.forbidden(&resource, name.as_deref().unwrap_or_default()));
    }
    // The namespace's creation, if a right reaches no further.
    let floor = rights.floors.values().copied().max().unwrap_or(0);

    let mut state = State {
        after_key,
        last_key: None,
        keys: BTreeMap::new(),
    };
    for resource in rights.floors.keys() {
        state.add_current(server.storage(), resource, &selection)?;
    }
    let search = Search {
        view: recorder.view().await.map_err(unreadable)?,
        selection: selection.clone(),
        floor,
        now_ms: server.now_unix_ms(),
    };
    let (mut loader, at) = (Loader::new(server.storage().clone()), query.at);
    let found = blocking(permit, move || {
        let moment = match search.moment(pinned, at, target.as_deref(), &mut loader)? {
            Ok(moment) => moment,
            Err(unavailable) => return Ok(Err(unavailable)),
        };
        let mut resources = BTreeSet::new();
        search.scan_after(moment.0, |row, _| {
            resources.extend(storage_key::parse(&row.key).map(|key| Stored::of(&key)))
        })?;
        Ok(Ok((moment, resources, search, loader)))
    });
    let ((revision, time_ms), resources, search, mut loader) = match found.await? {
        Ok(found) => found,
        Err(unavailable) => return Ok(Past::Unavailable(unavailable)),
    };
    rights.add(&resources).await;
    let Rights {
        mut floors,
        mut withheld,
        access,
        ..
    } = rights;
    // Only a resource that is no longer served can have a higher floor than the others.
    withheld.extend(
        floors
            .extract_if(.., |_, floor| *floor > revision)
            .map(|(resource, _)| resource),
    );

    let named = selection.resource.zip(selection.name);
    let (items, last_key, lacks_token) = blocking(permit, move || {
        search.scan_after(revision, |row, place| {
            if storage_key::parse(&row.key).is_some_and(|key| floors.contains_key(&Stored::of(&key))) {
                state.undo(row, place);
            }
        })?;
        state.into_items(&floors, &mut loader)
    })
    .await?;
    if lacks_token && let Some((resource, name)) = named {
        return Err(access.forbidden(&resource, &name));
    }
    Ok(Past::Found(PastObjects {
        revision,
        time_ms,
        items,
        withheld: withheld.iter().map(Stored::name).collect(),
        next: last_key.map(|key| format!("{revision}.{time_ms}.{key}")),
    }))
}

fn parse_token(token: &str) -> Option<(Moment, String)> {
    let mut parts = token.splitn(3, '.');
    let moment = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
    Some((moment, parts.next()?.to_owned()))
}

/// Checks the selection, and returns the key of the object or namespace whose deletion a request can mean.
fn target(server: &Loopback, selection: &Selection, at: At) -> Result<Option<String>, Status> {
    let namespace = selection.namespace.as_deref().filter(|namespace| !namespace.is_empty());
    match (&selection.resource, &selection.name, namespace) {
        (None, _, None) => Err(Status::bad_request("give a namespace or a resource")),
        (Some(resource), Some(name), _) => {
            let served = server
                .catalog()
                .preferred(resource.api_group(), &resource.plural)
                .cloned();
            if namespace.is_none() && served.is_some_and(|served| served.namespaced) {
                return Err(Status::bad_request(format!("{} needs a namespace", resource.name())));
            }
            let namespace = namespace.filter(|_| !resource.is_namespaces());
            Ok(Some(storage_key::object(
                &resource.group,
                &resource.plural,
                namespace,
                name,
            )))
        }
        (_, _, Some(namespace)) => Ok(Some(storage_key::cluster_scoped(storage_key::NAMESPACES, namespace))),
        _ if at == At::BeforeDeletion => Err(Status::bad_request("beforeDeletion needs a namespace or a name")),
        _ => Ok(None),
    }
}

/// Returns the selected resources that may have objects now.
fn served(server: &Loopback, selection: &Selection) -> BTreeSet<Stored> {
    if let Some(resource) = &selection.resource {
        return [resource.clone()].into();
    }
    let catalog = server.catalog();
    let namespaced = catalog
        .resources()
        .filter(|resource| resource.namespaced && resource.is_stored());
    let stored = namespaced.map(|resource| Stored::new(resource.storage_group_version().0, &resource.plural));
    let is_kept = |resource: &Stored| {
        let key = storage_key::object(&resource.group, &resource.plural, None, "name");
        churn::kept_key(key.as_bytes()).is_some_and(|key| !churn::is_event(&key))
    };
    stored.filter(is_kept).chain([Stored::new("", "namespaces")]).collect()
}

/// The user's rights to the selected resources.
struct Rights<'a> {
    access: Access<'a>,
    namespace: String,
    name: String,
    /// See [`Access::floor`].
    floors: BTreeMap<Stored, u64>,
    withheld: BTreeSet<Stored>,
}

impl<'a> Rights<'a> {
    fn new(access: Access<'a>, selection: &Selection) -> Self {
        Self {
            access,
            namespace: selection.namespace.clone().unwrap_or_default(),
            name: selection.name.clone().unwrap_or_default(),
            floors: BTreeMap::new(),
            withheld: BTreeSet::new(),
        }
    }

    async fn add(&mut self, resources: &BTreeSet<Stored>) {
        for resource in resources {
            let name = if resource.is_namespaces() {
                &self.namespace
            } else {
                &self.name
            };
            match self.access.floor(resource, &self.namespace, name).await {
                Some(floor) => _ = self.floors.insert(resource.clone(), floor),
                None => _ = self.withheld.insert(resource.clone()),
            }
        }
    }
}

/// The search for a moment in the history.
struct Search {
    view: View,
    selection: Selection,
    /// The user sees nothing before this revision.
    floor: u64,
    now_ms: u64,
}

impl Search {
    /// Visits the selected changes after a revision. Those of each key come in order.
    fn scan_after(&self, revision: u64, mut visit: impl FnMut(Row, Place)) -> Result<(), Status> {
        let is_wanted = |owner: &Owner| !owner.is_event && self.selection.has_namespace(&owner.namespace);
        for segment in self.view.run().iter().filter(|segment| segment.through() > revision) {
            let mut changes = Vec::new();
            scan(segment, is_wanted, |row, place| {
                if row.revision > revision && storage_key::parse(&row.key).is_some_and(|key| self.selection.has(&key)) {
                    changes.push((row, place));
                }
            })?;
            changes.sort_by_key(|(row, _)| row.revision);
            changes.into_iter().for_each(|(row, place)| visit(row, place));
        }
        Ok(())
    }

    /// Returns the first change of any object between two revisions whose time is at least `since_ms`.
    fn first(&self, after: u64, before: u64, since_ms: u64) -> Result<Option<Moment>, Status> {
        for segment in self.view.run() {
            let mut first: Option<Moment> = None;
            if segment.through() > after && segment.after() < before && segment.latest_ms >= since_ms {
                scan(
                    segment,
                    |owner| !owner.is_event,
                    |row, _| {
                        let is_timely = row.unix_ms >= since_ms && plan::is_plausible(row.unix_ms, self.now_ms);
                        if is_timely && after < row.revision && row.revision < first.map_or(before, |(first, _)| first)
                        {
                            first = Some((row.revision, row.unix_ms));
                        }
                    },
                )?;
            }
            if first.is_some() {
                return Ok(first);
            }
        }
        Ok(None)
    }

    /// Returns the start of what the user can get.
    fn start(&self) -> Result<Option<Mark>, Status> {
        let start = self
            .view
            .complete(|namespace| self.selection.has_namespace(namespace), self.now_ms);
        if start.is_none_or(|start| start.revision >= self.floor) {
            return Ok(start);
        }
        let created = self.first(self.floor - 1, u64::MAX, 0)?;
        Ok(created.map(|(_, unix_ms)| Mark {
            revision: self.floor,
            since_ms: unix_ms + 1,
        }))
    }

    fn moment(
        &self,
        pinned: Option<Moment>,
        at: At,
        target: Option<&str>,
        loader: &mut Loader,
    ) -> Result<Result<Moment, Unavailable>, Status> {
        let Some(start) = self.start()? else {
            return Ok(Err(Unavailable::NotCovered { since_ms: None }));
        };
        let since_ms = Some(start.since_ms);
        let moment = match (pinned, at) {
            (Some(pinned), _) => Some(pinned),
            (None, At::Revision(revision)) => Some((revision, 0)),
            (None, At::Time(at_ms)) if at_ms < start.since_ms => None,
            (None, At::Time(at_ms)) => match self.revision_at(start.revision, at_ms)? {
                Some(revision) => Some((revision, at_ms)),
                None => return Ok(Err(Unavailable::AmbiguousTime)),
            },
            (None, At::BeforeDeletion) => match self.deletion(start.revision, target, loader)? {
                Some((revision, unix_ms)) => Some((revision - 1, unix_ms)),
                None => return Ok(Err(Unavailable::NoDeletion { since_ms })),
            },
        };
        let is_covered = |(revision, _): &Moment| (start.revision..=self.view.revision).contains(revision);
        Ok(moment.filter(is_covered).ok_or(Unavailable::NotCovered { since_ms }))
    }

    /// Returns the revision just before a time. Only the times of the selected changes must agree on that.
    fn revision_at(&self, start: u64, at_ms: u64) -> Result<Option<u64>, Status> {
        let mut cut = Cut::new(at_ms, self.now_ms);
        self.scan_after(start, |row, _| cut.add(&row))?;
        let Some((last_kept, first_undone)) = cut.finish() else {
            return Ok(None);
        };
        let end = first_undone.unwrap_or(self.view.revision + 1);
        let first = self.first(last_kept.max(start), end, at_ms)?;
        Ok(Some(first.map_or(end, |(revision, _)| revision) - 1))
    }

    /// Returns the change with which the last deletion of a key began.
    fn deletion(&self, start: u64, key: Option<&str>, loader: &mut Loader) -> Result<Option<Moment>, Status> {
        let segments = key.and_then(storage_key::parse);
        let namespace = segments.as_ref().map(churn::namespace);
        let is_wanted = |owner: &Owner| !owner.is_event && Some(&*owner.namespace) == namespace;
        for segment in self.view.run().iter().rev() {
            let mut changes = Vec::new();
            scan(segment, is_wanted, |row, place| {
                if Some(&*row.key) == key && row.revision > start && row.op != Op::Create {
                    changes.push((row, place));
                }
            })?;
            for (row, place) in changes.into_iter().rev() {
                let values = loader.values(&place)?;
                let [before, after] = loader.objects(&row, &values)?;
                if verb(row.op, &before, &after) == Verb::Delete {
                    return Ok(Some((row.revision, row.unix_ms)));
                }
            }
        }
        Ok(None)
    }
}

/// The location of a key's past value.
enum Source {
    /// In the store, with its revision.
    Current(Bytes, u64),
    /// Before a kept change, with its revision.
    Replaced(Place, u64),
    Absent,
}

/// The keys of one page.
struct State {
    after_key: String,
    /// The page's last key, if there are later ones.
    last_key: Option<String>,
    keys: BTreeMap<String, Source>,
}

impl State {
    fn insert(&mut self, key: String, source: Source) {
        if key <= self.after_key || self.last_key.as_ref().is_some_and(|last| key > *last) {
            return;
        }
        self.keys.insert(key, source);
        if self.keys.len() > PAGE_KEYS {
            self.keys.pop_last();
            self.last_key = self.keys.keys().next_back().cloned();
        }
    }

    fn add_current(&mut self, storage: &Storage, resource: &Stored, selection: &Selection) -> Result<(), Status> {
        let namespace = selection.namespace.as_deref().filter(|namespace| !namespace.is_empty());
        let (namespace, name) = match resource.is_namespaces() {
            true => (None, namespace),
            false => (namespace, selection.name.as_deref()),
        };
        let key = storage_key::object(&resource.group, &resource.plural, namespace, name.unwrap_or_default());
        let mut range = if name.is_some() {
            KeyRange::key(key)
        } else {
            KeyRange::prefix(key)
        };
        range.start = range.start.max(Bytes::from(format!("{}\0", self.after_key)));
        let request = RangeRequest::new(range).limit(PAGE_KEYS + 1);
        for kv in storage
            .client()
            .store
            .range_page(&request)
            .map_err(Status::internal)?
            .kvs
        {
            if churn::kept_key(&kv.key).is_some_and(|key| !churn::is_event(&key)) {
                self.insert(
                    String::from_utf8_lossy(&kv.key).into_owned(),
                    Source::Current(kv.value, kv.mod_revision),
                );
            }
        }
        Ok(())
    }

    /// Takes the next later change. Only the first of each key counts.
    fn undo(&mut self, row: Row, place: Place) {
        if matches!(self.keys.get(&row.key), None | Some(Source::Current(..))) {
            let source = match row.op {
                Op::Create => Source::Absent,
                Op::Update | Op::Remove => Source::Replaced(place, row.before_revision),
            };
            self.insert(row.key, source);
        }
    }

    /// Returns the objects, the page's last key if there are more, and whether a token Secret was left out.
    fn into_items(
        self,
        floors: &BTreeMap<Stored, u64>,
        loader: &mut Loader,
    ) -> Result<(Vec<PastObject>, Option<String>, bool), Status> {
        let (mut items, mut bytes, mut lacks_token) = (Vec::new(), 0, false);
        for (key, source) in self.keys {
            let json = match source {
                Source::Current(value, revision) => loader.json(&key, &value, revision)?,
                Source::Replaced(place, revision) => {
                    let [before, _] = loader.values(&place)?;
                    loader.json(&key, &before, revision)?
                }
                Source::Absent => continue,
            };
            let Some(segments) = storage_key::parse(&key).filter(|key| !churn::is_derived(key, &json)) else {
                continue;
            };
            let (resource, object) = (Stored::of(&segments), parse_stored(&json)?);
            // The token may be that of a ServiceAccount whose rights exceed the tenant's.
            if churn::is_secret(&segments) && object["type"] == token_secret::TYPE && floors.get(&resource) != Some(&0)
            {
                lacks_token = true;
                continue;
            }
            let resource = resource.name();
            items.push(PastObject { resource, object });
            bytes += json.len();
            if bytes >= PAGE_BYTES {
                return Ok((items, Some(key), lacks_token));
            }
        }
        Ok((items, self.last_key, lacks_token))
    }
}
