//! Requests and responses of `engenho config`. Scripts rely on the fields of [`View`].

use std::collections::BTreeMap;

use engenho_admin::{Reach, Route, call};
use revoada_core::Class;
use serde::{Deserialize, Serialize};

use super::keys;
use super::record::{Change, Edits, Stamp};

const PATH: &str = "/v1/settings";

/// Maximum size of a request, which can contain files.
const REQUEST_BYTES_MAX: usize = 4 << 20;

/// The settings decide who is an administrator, so access to the URL alone must not suffice.
const REACH: Reach = Reach::ClusterAdmin;

/// Returns the settings, without the content of files.
#[derive(Serialize, Deserialize)]
pub struct GetSettings;

call!(GetSettings => View, Route::get(PATH, REACH));

/// A request other than for the [`View`].
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", rename_all_fields = "camelCase")]
pub enum Request {
    /// Returns [`Written`].
    Edit { edits: Edits, dry_run: bool },
    /// Stores the member's own values of the keys, or of all. Returns [`Written`].
    Adopt { keys: Vec<String>, dry_run: bool },
    /// Returns the text of a value that is no secret.
    Raw { key: String },
    /// Asks for the member's turn to restart. Returns null, or the reason to wait.
    TakeTurn,
}

call!(
    Request => Reply,
    Route::post(PATH, REACH).request_bytes_max(REQUEST_BYTES_MAX),
    local_only: Self::Adopt { .. } | Self::TakeTurn
);

/// The reply to a [`Request`].
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum Reply {
    Text(Option<String>),
    Written(Written),
}

/// The result of a write.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Written {
    pub revision: u64,
    /// The keys of the request.
    pub keys: Vec<String>,
    /// Those that had another value before.
    pub changed: Vec<String>,
}

/// The output of `engenho config get -o json`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct View {
    pub revision: u64,
    /// The reason that this is the member's own copy, which may be outdated and has no history.
    pub unconfirmed: Option<String>,
    pub settings: BTreeMap<String, Stored>,
    /// The members' flags have no effect.
    pub complete: bool,
    /// The keys of which some members have kept another value since the upgrade.
    pub exceptions: Vec<String>,
    pub members: Vec<MemberView>,
    pub history: Vec<Change>,
}

/// A stored setting.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stored {
    pub value: String,
    /// The member whose flag it came from, until the settings are [complete](View::complete).
    pub follows: Option<String>,
    pub changed: Stamp,
}

/// A member's answer, or the lack of one.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberView {
    pub name: String,
    pub class: Class,
    pub report: Option<Report>,
    /// The reason that there is no report.
    pub error: Option<String>,
    /// True if the member is dead, and not merely restarting for a setting.
    pub down: bool,
}

/// The state of the settings on a member.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// The revision that the member has; `None` before it has any.
    pub revision: Option<u64>,
    /// The settings that its class uses.
    pub settings: BTreeMap<String, Effective>,
}

/// A member's value.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Effective {
    pub value: String,
    /// `cluster`, `default`, or the member's flag, variable or file.
    pub source: String,
    pub state: State,
    /// The reason for a state other than `applied`.
    pub reason: Option<String>,
}

/// Whether a value is in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum State {
    /// The member has loaded it, and is ready.
    Applied,
    Pending,
    Failed,
    /// The member is down.
    #[default]
    #[serde(other)]
    Unknown,
}

impl State {
    pub fn name(self) -> &'static str {
        match self {
            Self::Applied => "applied",
            Self::Pending => "pending",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

impl MemberView {
    /// Returns the state of a key at `revision` of the settings, or `None` if the member does not use the key.
    pub fn effective(&self, key: &str, revision: u64) -> Option<Effective> {
        let without_value = |state, reason: &str| Effective {
            state,
            reason: Some(reason.to_owned()),
            ..Effective::default()
        };
        let error = self.error.as_deref().unwrap_or_default();
        match &self.report {
            None if !keys::may_be_needed(key, self.class) => None,
            None if self.down => Some(without_value(State::Unknown, error)),
            None => Some(without_value(State::Pending, error)),
            Some(report) if report.revision < Some(revision) => {
                Some(without_value(State::Pending, "it has not received the settings yet"))
            }
            Some(report) => report.settings.get(key).cloned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_current_report_counts_as_applied() {
        let state = |revision: Option<Option<u64>>, down| {
            let applied = Effective {
                state: State::Applied,
                ..Effective::default()
            };
            let settings = BTreeMap::from([("profile".to_owned(), applied)]);
            let member = MemberView {
                report: revision.map(|revision| Report { revision, settings }),
                down,
                ..MemberView::default()
            };
            member.effective("profile", 2).unwrap().state
        };
        assert_eq!(state(Some(Some(2)), false), State::Applied);
        for stale in [None, Some(None), Some(Some(1))] {
            assert_eq!(state(stale, false), State::Pending);
        }
        assert_eq!(state(None, true), State::Unknown);
    }
}
