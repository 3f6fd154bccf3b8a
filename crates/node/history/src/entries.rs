//! The timeline: kept changes and Events as entries, newest first.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::{Duration, Instant};

use engenho_apimachinery::storage_key::{self, Segments};
use engenho_apiserver::extension::Loopback;
use engenho_apiserver::{Identity, Status, object};
use engenho_catalog::Catalog;
use foundation::sync::Slot;
use serde_json::Value;

use crate::access::Access;
use crate::api::{EntriesQuery, Entry, EventSummary, LIMIT_DEFAULT, ObjectRef, Page, Verb};
use crate::churn;
use crate::diff::{Diff, excerpt};
use crate::log::View;
use crate::read::{Loader, Place, blocking, scan};
use crate::request::{Selection, Stored, bad_token};
use crate::segment::{Op, Owner, Row, Segment};

/// Time after which a page ends, however few entries it has.
const PAGE_TIME: Duration = Duration::from_secs(2);
/// Size at which a page ends.
const PAGE_BYTES: usize = 2 << 20;
/// Number of changes that are authorized together.
const CHUNK_ROWS: usize = 512;
/// The user of a change whose log entry names none.
const UNKNOWN_USER: &str = "(unknown)";

/// A place in the timeline: a revision, and the number of its selected changes that come before.
type Position = (Reverse<u64>, usize);

struct Candidate {
    position: Position,
    row: Row,
    place: Place,
}

fn parse_token(token: &str) -> Option<Position> {
    let (revision, index) = token.split_once('.')?;
    Some((Reverse(revision.parse().ok()?), index.parse().ok()?))
}

/// The state of one request.
struct Listing {
    query: EntriesQuery,
    selection: Selection,
    catalog: Arc<Catalog>,
    loader: Loader,
    deadline: Instant,
    /// The first position that was not examined.
    next: Position,
    entries: Vec<Entry>,
    bytes: usize,
}

/// Returns a page of the entries that the user may see.
pub(crate) async fn page(
    server: &Loopback,
    user: &Identity,
    view: View,
    query: EntriesQuery,
    permit: &Arc<Slot>,
) -> Result<Page, Status> {
    let catalog = server.catalog();
    let selection = Selection::new(&query.selector, &catalog);
    let mut access = Access::new(server, user);
    if let Selection {
        namespace: Some(namespace),
        resource: Some(resource),
        name: Some(name),
    } = &selection
        && access.floor(resource, namespace, name).await.is_none()
    {
        return Err(access.forbidden(resource, name));
    }
    let complete = view.complete(|namespace| selection.has_namespace(namespace), server.now_unix_ms());
    let next = query
        .next
        .as_deref()
        .map(|token| parse_token(token).ok_or_else(bad_token));
    let mut listing = Listing {
        next: next.transpose()?.unwrap_or((Reverse(u64::MAX), 0)),
        query,
        selection,
        catalog,
        loader: Loader::new(server.storage().clone()),
        deadline: Instant::now() + PAGE_TIME,
        entries: Vec::new(),
        bytes: 0,
    };
    let mut has_more = false;
    'segments: for segment in view.segments.into_iter().rev() {
        if segment.after() >= listing.next.0.0 || segment.latest_ms < listing.query.since_ms.unwrap_or(0) {
            continue;
        }
        if listing.is_done() {
            has_more = true;
            break;
        }
        let end = (Reverse(segment.after()), 0);
        let candidates;
        (candidates, listing) = blocking(permit, move || Ok((listing.candidates(&segment)?, listing))).await?;
        let mut candidates = candidates.into_iter().peekable();
        while candidates.peek().is_some() {
            let mut chunk = Vec::new();
            for candidate in candidates.by_ref().take(CHUNK_ROWS) {
                let is_visible = is_visible(&mut access, &candidate.row).await;
                chunk.push((candidate, is_visible));
                if Instant::now() > listing.deadline {
                    break;
                }
            }
            let is_whole;
            (is_whole, listing) = blocking(permit, move || Ok((listing.add(chunk)?, listing))).await?;
            if !is_whole || (listing.is_done() && candidates.peek().is_some()) {
                has_more = true;
                break 'segments;
            }
        }
        listing.next = end;
    }
    let (Reverse(revision), index) = listing.next;
    Ok(Page {
        entries: listing.entries,
        next: has_more.then(|| format!("{revision}.{index}")),
        complete_since_ms: complete.map(|mark| mark.since_ms),
        unavailable: None,
    })
}

async fn is_visible(access: &mut Access<'_>, row: &Row) -> bool {
    let Some(key) = storage_key::parse(&row.key) else {
        return false;
    };
    let floor = access.floor(&Stored::of(&key), churn::namespace(&key), key.name).await;
    floor.is_some_and(|floor| row.revision >= floor)
}

impl Listing {
    fn is_done(&self) -> bool {
        self.entries.len() >= self.query.limit.unwrap_or(LIMIT_DEFAULT)
            || self.bytes >= PAGE_BYTES
            || Instant::now() > self.deadline
    }

    /// Returns a segment's selected changes from the next position on. Of Events, it checks only the namespace.
    fn candidates(&self, segment: &Arc<Segment>) -> Result<Vec<Candidate>, Status> {
        let selection = &self.selection;
        // Events about cluster-scoped objects are in some namespace.
        let is_unscoped = selection.resource.as_ref().is_some_and(Stored::is_namespaces) || selection.has_namespace("");
        let is_wanted = |owner: &Owner| selection.has_namespace(&owner.namespace) || (owner.is_event && is_unscoped);
        let times = self.query.since_ms.unwrap_or(0)..=self.query.until_ms.unwrap_or(u64::MAX);
        let mut found = Vec::new();
        scan(segment, is_wanted, |row, place| {
            let is_selected =
                storage_key::parse(&row.key).is_some_and(|key| churn::is_event(&key) || selection.has(&key));
            if is_selected && times.contains(&row.unix_ms) {
                let position = (Reverse(row.revision), 0);
                found.push(Candidate { position, row, place });
            }
        })?;
        found.sort_unstable_by(|a, b| (a.position, &a.row.key).cmp(&(b.position, &b.row.key)));
        for revision in found.chunk_by_mut(|a, b| a.row.revision == b.row.revision) {
            revision
                .iter_mut()
                .enumerate()
                .for_each(|(index, candidate)| candidate.position.1 = index);
        }
        found.retain(|candidate| candidate.position >= self.next);
        Ok(found)
    }

    /// Adds the entries of the visible candidates. Returns false if the page ended before the last.
    fn add(&mut self, candidates: Vec<(Candidate, bool)>) -> Result<bool, Status> {
        for (index, (candidate, is_visible)) in candidates.into_iter().enumerate() {
            if index > 0 && self.is_done() {
                return Ok(false);
            }
            if is_visible && let Some(entry) = self.entry(&candidate)? {
                self.bytes += serde_json::to_vec(&entry).map_or(0, |json| json.len());
                self.entries.push(entry);
            }
            self.next = (candidate.position.0, candidate.position.1 + 1);
        }
        Ok(true)
    }

    /// Returns `None` for an Event about another object, and for an update with nothing to show.
    fn entry(&mut self, Candidate { row, place, .. }: &Candidate) -> Result<Option<Entry>, Status> {
        let Some(key) = storage_key::parse(&row.key) else {
            return Ok(None);
        };
        // A value that cannot be decoded leaves the entry without details.
        let objects = match row.op {
            Op::Create => None,
            Op::Update | Op::Remove => {
                let values = self.loader.values(place)?;
                self.loader.objects(row, &values).ok()
            }
        };
        let is_readable = objects.is_some();
        let [before, after] = objects.unwrap_or_default();
        let mut entry = Entry {
            time_ms: row.unix_ms,
            revision: row.revision,
            user: row.user.as_deref().unwrap_or(UNKNOWN_USER).to_owned(),
            verb: verb(row.op, &before, &after),
            object: self.reference(&key, &before),
            changes: Vec::new(),
            more_changes: 0,
            event: None,
        };
        if churn::is_event(&key) {
            entry.verb = Verb::Event;
            entry.event = Some(summary(&after));
            return Ok(self.subject(&after).map(|object| Entry { object, ..entry }));
        }
        if entry.verb == Verb::Update && is_readable {
            let diff = Diff::of(&before, &after, row.is_encrypted || churn::is_secret(&key));
            (entry.changes, entry.more_changes) = (diff.changes, diff.more);
            return Ok(Some(entry).filter(|entry| !entry.changes.is_empty()));
        }
        Ok(Some(entry))
    }

    fn reference(&self, key: &Segments<'_>, object: &Value) -> ObjectRef {
        let resource = Stored::of(key);
        let served = self.catalog.preferred(resource.api_group(), key.plural);
        let kind = object["kind"].as_str().or(served.map(|served| &*served.kind));
        ObjectRef {
            resource: resource.name(),
            kind: kind.unwrap_or_default().to_owned(),
            namespace: key.namespace.unwrap_or_default().to_owned(),
            name: key.name.to_owned(),
        }
    }

    /// Returns the object that an Event is about, if the request selects that.
    fn subject(&self, event: &Value) -> Option<ObjectRef> {
        let text = |field: &str| event["involvedObject"][field].as_str().unwrap_or_default();
        let (kind, version) = (text("kind"), text("apiVersion"));
        let (group, version) = version.split_once('/').unwrap_or(("", version));
        let served = self
            .catalog
            .kind(group, if version.is_empty() { "v1" } else { version }, kind);
        let resource = served.map(|served| Stored::new(served.storage_group_version().0, &served.plural));
        let is_namespaced = served.is_none_or(|served| served.namespaced);
        let namespace = if is_namespaced { object::namespace(event) } else { "" };
        let is_selected = match (&self.selection.resource, &resource) {
            (None, _) => true,
            (Some(selected), _) if *selected == Stored::new("", "events") => true,
            (Some(_), None) => false,
            (Some(_), Some(Stored { group, plural })) => self.selection.has(&Segments {
                group,
                plural,
                namespace: Some(namespace),
                name: text("name"),
            }),
        };
        is_selected.then(|| ObjectRef {
            resource: resource.as_ref().map(Stored::name).unwrap_or_default(),
            kind: excerpt(kind, 0),
            namespace: namespace.to_owned(),
            name: excerpt(text("name"), 0),
        })
    }
}

/// Returns the verb of a change. An object that is not known is null.
pub(crate) fn verb(op: Op, before: &Value, after: &Value) -> Verb {
    match (op, object::is_terminating(before)) {
        (Op::Create, _) => Verb::Create,
        (Op::Remove, true) => Verb::Finalize,
        (Op::Remove, false) => Verb::Delete,
        (Op::Update, false) if object::is_terminating(after) => Verb::Delete,
        (Op::Update, _) => Verb::Update,
    }
}

fn summary(event: &Value) -> EventSummary {
    let text = |value: &Value| excerpt(value.as_str().unwrap_or_default(), 0);
    let source = Some(text(&event["source"]["component"])).filter(|source| !source.is_empty());
    EventSummary {
        r#type: text(&event["type"]),
        reason: text(&event["reason"]),
        message: text(&event["message"]),
        source: source.unwrap_or_else(|| text(&event["reportingComponent"])),
        count: event["series"]["count"]
            .as_u64()
            .or(event["count"].as_u64())
            .unwrap_or(1),
    }
}
