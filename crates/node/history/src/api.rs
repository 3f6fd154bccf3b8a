//! The requests and responses of the history's two URLs on the Kubernetes API.
//!
//! Every authenticated user may read both, through any member. The server filters by the user's current rights.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Path of the timeline. It responds with a [`Page`].
pub const ENTRIES_PATH: &str = "/apis/status.engenho.io/history";
/// Path of past objects. It responds with a [`Past`].
pub const OBJECTS_PATH: &str = "/apis/status.engenho.io/objects";

/// Number of entries in a page, unless the request asks for another.
pub const LIMIT_DEFAULT: usize = 200;
/// Maximum number of entries in a page.
pub const LIMIT_MAX: usize = 1000;

/// The objects that a request is about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selector {
    /// A namespace. Without `resource`, this includes its Namespace object.
    pub namespace: Option<String>,
    /// A resource: `configmaps`, or `deployments.apps`.
    pub resource: Option<String>,
    /// An object's name. It needs `resource`.
    pub name: Option<String>,
}

/// A request for the timeline, newest first. Events are selected by the object that they are about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EntriesQuery {
    /// The objects. The default is all that the user may see.
    pub selector: Selector,
    /// Leaves out entries before this time, in Unix milliseconds.
    pub since_ms: Option<u64>,
    /// Leaves out entries after this time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Maximum number of entries.
    pub limit: Option<usize>,
    /// [`Page::next`] of the previous page.
    pub next: Option<String>,
}

/// A moment in the past.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    /// A time in Unix milliseconds.
    Time(u64),
    /// Just before the last deletion of the selected object, or else of the selected namespace, began.
    BeforeDeletion,
    /// A revision of the store, such as [`PastObjects::revision`].
    Revision(u64),
}

/// A request for objects as they were.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObjectsQuery {
    /// The objects. It needs a namespace or a resource.
    pub selector: Selector,
    /// The moment.
    pub at: At,
    /// [`PastObjects::next`] of the previous page.
    pub next: Option<String>,
}

/// Returns a path with a query of the parameters that are not empty.
pub fn url(path: &str, parameters: &[(&str, &str)]) -> String {
    let given = parameters.iter().filter(|(_, value)| !value.is_empty());
    let query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(given)
        .finish();
    format!("{path}?{query}")
}

impl Selector {
    fn url(&self, path: &str, more: &[(&str, Option<String>)]) -> String {
        let selected = [
            ("namespace", self.namespace.clone()),
            ("resource", self.resource.clone()),
            ("name", self.name.clone()),
        ];
        let pairs = selected.iter().chain(more);
        let pairs = pairs.map(|(name, value)| (*name, value.as_deref().unwrap_or_default()));
        url(path, &Vec::from_iter(pairs))
    }
}

impl EntriesQuery {
    /// Returns the path and query to `GET`.
    pub fn url(&self) -> String {
        let more = [
            ("sinceMs", self.since_ms.map(|ms| ms.to_string())),
            ("untilMs", self.until_ms.map(|ms| ms.to_string())),
            ("limit", self.limit.map(|limit| limit.to_string())),
            ("next", self.next.clone()),
        ];
        self.selector.url(ENTRIES_PATH, &more)
    }
}

impl ObjectsQuery {
    /// Returns the path and query to `GET`.
    pub fn url(&self) -> String {
        let at = match self.at {
            At::Time(unix_ms) => ("atMs", Some(unix_ms.to_string())),
            At::BeforeDeletion => ("beforeDeletion", Some("true".to_owned())),
            At::Revision(revision) => ("revision", Some(revision.to_string())),
        };
        self.selector.url(OBJECTS_PATH, &[at, ("next", self.next.clone())])
    }
}

/// A page of the timeline.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Page {
    /// The entries in the store's order, newest first. There may be none although `next` is set.
    pub entries: Vec<Entry>,
    /// The token of the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Time since which no change of the selection is missing, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since_ms: Option<u64>,
    /// The reason why nothing is recorded.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unavailable: Option<Unavailable>,
}

/// A change or an Event.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// Time of the write, in Unix milliseconds.
    pub time_ms: u64,
    /// Revision of the write.
    pub revision: u64,
    /// The user who wrote. `A as B` if A impersonated B.
    pub user: String,
    /// The type of the entry.
    pub verb: Verb,
    /// The object that changed, or that the Event is about.
    pub object: ObjectRef,
    /// The fields that an update changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<FieldChange>,
    /// Number of further changed fields, which are not listed.
    #[serde(default)]
    pub more_changes: usize,
    /// The Event, for [`Verb::Event`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub event: Option<EventSummary>,
}

/// The type of an [`Entry`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Verb {
    /// The object was created.
    Create,
    /// The object was changed.
    Update,
    /// The object was deleted, or got its `deletionTimestamp`.
    Delete,
    /// An object with a `deletionTimestamp` was removed from the store.
    Finalize,
    /// An Event was reported or repeated.
    Event,
}

/// The identity of an object.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectRef {
    /// The resource, as in [`Selector::resource`]. Empty for an Event about a kind that is not served.
    pub resource: String,
    /// The kind. Empty if it is not known any more.
    pub kind: String,
    /// The namespace; empty for a cluster-scoped object.
    pub namespace: String,
    /// The name.
    pub name: String,
}

/// A changed field. Long values are shortened.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FieldChange {
    /// The field, such as `spec.template.spec.containers[web].image`.
    pub path: String,
    /// The value before, if the field was set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub old: Option<Value>,
    /// The value after, if the field is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<Value>,
    /// True if the values are secret. Each that is set is then [`HIDDEN`].
    #[serde(default)]
    pub hidden: bool,
}

/// The text that stands for a secret value.
pub const HIDDEN: &str = "(hidden)";

/// The content of an Event.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventSummary {
    /// `Normal` or `Warning`.
    pub r#type: String,
    /// The reason.
    pub reason: String,
    /// The message.
    pub message: String,
    /// The reporting component.
    pub source: String,
    /// Number of occurrences so far.
    pub count: u64,
}

/// The response to an [`ObjectsQuery`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Past {
    /// The objects. None is returned if none existed.
    Found(PastObjects),
    /// The history cannot tell.
    Unavailable(Unavailable),
}

/// A page of objects as they were. Their `status` may be of a later time.
///
/// Events, Leases, and the Endpoints and EndpointSlices of controllers are left out.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PastObjects {
    /// The revision of the state.
    pub revision: u64,
    /// The time that was asked for, or that of the deletion, in Unix milliseconds. Zero for [`At::Revision`].
    pub time_ms: u64,
    /// The objects, decrypted, in their storage version.
    pub items: Vec<PastObject>,
    /// The resources that the user may not read, whose objects are left out.
    pub withheld: Vec<String>,
    /// The token of the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
}

/// An object as it was.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct PastObject {
    /// The resource, as in [`Selector::resource`].
    pub resource: String,
    /// The object.
    pub object: Value,
}

/// The reason why the history cannot supply a state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(tag = "reason", rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Unavailable {
    /// The cluster's format level is too low.
    #[error("the history starts with format level 7: run `engenho upgrade finalize`")]
    FormatLevel,
    /// The history is turned off.
    #[error("the history is turned off: set `history-retention` to turn it on")]
    Disabled,
    /// The moment is before the history's start, or before a gap.
    #[error("the history does not reach back that far{}", since(*.since_ms))]
    NotCovered {
        /// Time since which it is complete, in Unix milliseconds.
        since_ms: Option<u64>,
    },
    /// A clock was set back, so the time matches more than one state.
    #[error("the time is ambiguous, because a member's clock has jumped: choose another time")]
    AmbiguousTime,
    /// The history has no deletion of the object.
    #[error("the history has no deletion of it{}", since(*.since_ms))]
    NoDeletion {
        /// Time since which it is complete, in Unix milliseconds.
        since_ms: Option<u64>,
    },
}

fn since(unix_ms: Option<u64>) -> String {
    let time = unix_ms.and_then(|ms| jiff::Timestamp::from_second(i64::try_from(ms.div_ceil(1000)).ok()?).ok());
    time.map_or_else(String::new, |time| format!(" (it is complete since {time})"))
}
