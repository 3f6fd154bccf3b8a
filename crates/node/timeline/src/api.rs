//! The requests and responses of the timeline's two URLs on the Kubernetes API.
//!
//! Every authenticated user may read both, through any member. The server filters by the user's current rights.

use engenho_history::api::{EventSummary, FieldChange, ObjectRef, url};
use serde::{Deserialize, Serialize};

/// Path of the timeline. It responds with a [`Timeline`].
pub const TIMELINE_PATH: &str = "/apis/status.engenho.io/timeline";
/// Path of the last logs. It responds with [`LastLogs`].
pub const LAST_LOGS_PATH: &str = "/apis/status.engenho.io/lastlogs";

/// A request for a page of the timeline.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TimelineQuery {
    /// A namespace. A cluster-scoped kind ignores it.
    pub namespace: Option<String>,
    /// A kind, by any name that kubectl accepts.
    pub kind: Option<String>,
    /// An object's name. It needs `kind`, and `namespace` if that kind is namespaced.
    pub name: Option<String>,
    /// Leaves out entries before this time, in Unix milliseconds.
    pub since_ms: Option<u64>,
    /// Leaves out entries after this time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// Includes the [routine](Item::routine) entries. A request for one object always does.
    pub all: bool,
    /// [`Timeline::next`] of the previous page.
    pub next: Option<String>,
}

impl TimelineQuery {
    /// Returns the path and query to `GET`.
    pub fn url(&self) -> String {
        let [since, until] = [self.since_ms, self.until_ms].map(|ms| ms.map(|ms| ms.to_string()));
        let parameters = [
            ("namespace", self.namespace.as_deref()),
            ("kind", self.kind.as_deref()),
            ("name", self.name.as_deref()),
            ("sinceMs", since.as_deref()),
            ("untilMs", until.as_deref()),
            ("all", self.all.then_some("true")),
            ("next", self.next.as_deref()),
        ];
        url(
            TIMELINE_PATH,
            &parameters.map(|(name, value)| (name, value.unwrap_or_default())),
        )
    }

    pub(crate) fn parse(parameter: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let time = |name: &str| {
            let parsed = parameter(name).map(|text| text.parse()).transpose();
            parsed.map_err(|_| format!("{name} must be a time in Unix milliseconds"))
        };
        if parameter("name").is_some() && parameter("kind").is_none() {
            return Err("name needs a kind".to_owned());
        }
        Ok(Self {
            namespace: parameter("namespace"),
            kind: parameter("kind"),
            name: parameter("name"),
            since_ms: time("sinceMs")?,
            until_ms: time("untilMs")?,
            all: parameter("all").as_deref() == Some("true"),
            next: parameter("next"),
        })
    }
}

/// A page of the timeline.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Timeline {
    /// The entries, newest first. There may be none although `next` is set.
    pub entries: Vec<Item>,
    /// The token of the next page, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// Time since which no change of an object is missing, in Unix milliseconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub complete_since_ms: Option<u64>,
    /// True if routine entries were left out.
    pub omits_routine: bool,
    /// The sources that are missing, each with its reason.
    pub warnings: Vec<String>,
}

/// The type of an [`Item`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// An object was created.
    Create,
    /// An object was changed.
    #[default]
    Update,
    /// An object was deleted, or began to terminate.
    Delete,
    /// A terminating object was removed.
    Finalize,
    /// An Event was reported.
    Event,
    /// A member's role changed, as in a failover.
    Transition,
    /// Any other block of the chain, such as an admission or a step of an upgrade.
    Block,
    /// One of the cluster's settings changed.
    Setting,
}

/// An entry of the timeline. Its texts come from users, and are not escaped.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Item {
    /// The time, in Unix milliseconds.
    pub time_ms: u64,
    /// The user who wrote.
    pub user: String,
    /// The type of the entry.
    pub verb: Action,
    /// The object, member or setting.
    pub object: ObjectRef,
    /// `KIND/NAME` of `object`.
    pub subject: String,
    /// The entry in one line.
    pub summary: String,
    /// One line for each of `changes`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub details: Vec<String>,
    /// The fields that an update changed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<FieldChange>,
    /// Number of further changed fields, which are not listed.
    pub more_changes: usize,
    /// The Event, for [`Action::Event`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub event: Option<EventSummary>,
    /// True for the ordinary work of the cluster's own controllers and kubelets.
    pub routine: bool,
    /// The shell command that restores the object as it was before this entry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undo: Option<String>,
}

/// Returns the path and query of the kept logs of a namespace, or of the newest one of a pod's name.
pub fn last_logs_url(namespace: &str, pod: Option<&str>) -> String {
    url(
        LAST_LOGS_PATH,
        &[("namespace", namespace), ("pod", pod.unwrap_or_default())],
    )
}

/// The failed and deleted pods whose last log is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastLogs {
    /// The pods, newest first.
    pub pods: Vec<LastLog>,
    /// The nodes that did not answer.
    pub unreachable: Vec<String>,
}

/// A pod whose last log is kept.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LastLog {
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
    /// The node that keeps the log.
    pub node: String,
    /// Time of the pod's failure or deletion, in Unix milliseconds.
    pub kept_ms: u64,
    /// The log, if the request named the pod. It is not escaped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(url: &str) -> Result<TimelineQuery, String> {
        let pairs = form_urlencoded::parse(url.split_once('?').unwrap().1.as_bytes());
        TimelineQuery::parse(|name| Some(pairs.clone().find(|(own, _)| own == name)?.1.into_owned()))
    }

    #[test]
    fn query_survives_its_url_and_bad_ones_are_refused() {
        let query = TimelineQuery {
            namespace: Some("a".to_owned()),
            kind: Some("role".to_owned()),
            name: Some("x&all=false é".to_owned()),
            since_ms: Some(1),
            until_ms: Some(2),
            all: true,
            next: Some("3.a+b".to_owned()),
        };
        assert_eq!(parse(&query.url()), Ok(query));
        assert!(parse("?name=a").is_err());
        assert!(parse("?sinceMs=-1").is_err());
    }
}
