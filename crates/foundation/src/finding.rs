//! Findings: the problems that `engenho status`, metrics, Events, notifications and the console report.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

const CLUSTER: &str = "cluster";
const MEMBER: &str = "member";

/// Urgency of a finding, in ascending order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Severity {
    /// A deliberate choice, a limit of the setup, or a state that ends by itself.
    Notice,
    /// Something does not work, or will stop working, until a person acts.
    Warning,
    /// A member, the quorum or stored data is affected now.
    Alarm,
}

impl Severity {
    /// Returns true if such a finding fails `engenho status --check` and is sent as a notification.
    pub fn needs_person(self) -> bool {
        self >= Self::Warning
    }

    /// Returns the name in JSON and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Notice => "notice",
            Self::Warning => "warning",
            Self::Alarm => "alarm",
        }
    }
}

/// One problem. Its code and its subject identify it, and its message may change while it lasts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// A stable name, such as `DiskFull`.
    pub code: Cow<'static, str>,
    /// The urgency.
    pub severity: Severity,
    /// `cluster`, or `KIND/NAME` such as `member/n1` or `claim/shop/data`. [`Findings`] fills in an empty subject with
    /// its own member.
    pub subject: String,
    /// The problem, as a clause without a final period.
    pub message: String,
    /// The next step, as an imperative clause; empty if there is nothing to do.
    pub remedy: String,
}

impl Finding {
    /// Creates a finding about the member that reports it.
    pub fn new(severity: Severity, code: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            code: Cow::Borrowed(code),
            severity,
            subject: String::new(),
            message: message.into(),
            remedy: remedy.into(),
        }
    }

    /// Creates a finding of [`Severity::Alarm`].
    pub fn alarm(code: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Alarm, code, message, remedy)
    }

    /// Creates a finding of [`Severity::Warning`].
    pub fn warning(code: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Warning, code, message, remedy)
    }

    /// Creates a finding of [`Severity::Notice`].
    pub fn notice(code: &'static str, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self::new(Severity::Notice, code, message, remedy)
    }

    /// Sets the subject to `KIND/NAME`. The kind is in lower case, and a namespaced name is `NAMESPACE/NAME`.
    #[must_use]
    pub fn about(mut self, kind: &str, name: &str) -> Self {
        self.subject = format!("{kind}/{name}");
        self
    }

    /// Sets the subject to a member.
    #[must_use]
    pub fn about_member(self, name: &str) -> Self {
        self.about(MEMBER, name)
    }

    /// Sets the subject to the whole cluster.
    #[must_use]
    pub fn about_cluster(mut self) -> Self {
        self.subject = CLUSTER.to_owned();
        self
    }

    /// Returns the name of the member that the finding is about, if it is about one.
    pub fn member(&self) -> Option<&str> {
        self.subject.strip_prefix(MEMBER)?.strip_prefix('/')
    }

    /// See [`Severity::needs_person`].
    pub fn needs_person(&self) -> bool {
        self.severity.needs_person()
    }
}

/// Formats the finding as `MESSAGE: REMEDY`.
impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.remedy.as_str() {
            "" => f.write_str(&self.message),
            remedy => write!(f, "{}: {remedy}", self.message),
        }
    }
}

type Check = Arc<dyn Fn() -> Vec<Finding> + Send + Sync>;

/// The registry of a member's findings. A task reports with [`set`](Self::set), and a finding that follows from
/// other state is computed on demand by a [check](Self::add_check).
#[derive(Default)]
pub struct Findings {
    member: String,
    reported: watch::Sender<BTreeMap<&'static str, Vec<Finding>>>,
    own_checks: Mutex<Vec<Check>>,
    checks: Mutex<Vec<Check>>,
}

impl Findings {
    /// Returns an empty registry for the member of this name.
    pub fn new(member: &str) -> Self {
        Self {
            member: member.to_owned(),
            ..Self::default()
        }
    }

    /// Replaces the findings of one source, and logs the new ones. `source` is any name that is unique to the caller.
    pub fn set(&self, source: &'static str, findings: impl IntoIterator<Item = Finding>) {
        let findings = Vec::from_iter(findings.into_iter().map(|finding| self.with_subject(finding)));
        self.reported.send_if_modified(|reported| {
            let before = reported.entry(source).or_default();
            for finding in findings.iter().filter(|finding| !before.contains(finding)) {
                let text = crate::escape::clean(&finding.to_string());
                tracing::warn!(code = &*finding.code, "{text}");
            }
            let is_changed = *before != findings;
            *before = findings;
            is_changed
        });
    }

    /// Removes the findings of one source.
    pub fn clear(&self, source: &'static str) {
        self.set(source, None);
    }

    /// Adds a check of the state that members share. It runs at each [`all`](Self::all), so it must not block.
    pub fn add_check(&self, check: impl Fn() -> Vec<Finding> + Send + Sync + 'static) {
        self.checks.lock().push(Arc::new(check));
    }

    /// Adds a check of the state that only this member has. It runs every few seconds, so it must be cheap.
    pub fn add_own_check(&self, check: impl Fn() -> Vec<Finding> + Send + Sync + 'static) {
        self.own_checks.lock().push(Arc::new(check));
    }

    /// Returns the findings that other members cannot compute.
    pub fn own(&self) -> Vec<Finding> {
        let mut own = self.run(&self.own_checks);
        own.extend(self.reported.borrow().values().flatten().cloned());
        own
    }

    /// Returns the current findings, the most severe first.
    pub fn all(&self) -> Vec<Finding> {
        let mut all = self.run(&self.checks);
        all.extend(self.own());
        all.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        all
    }

    /// Completes at the next [`set`](Self::set) that changes anything. The results of checks are not watched.
    pub async fn changed(&self) {
        // The sender lives as long as `self`.
        let _ = self.reported.subscribe().changed().await;
    }

    fn run(&self, checks: &Mutex<Vec<Check>>) -> Vec<Finding> {
        let checks = checks.lock().clone();
        let found = checks.iter().flat_map(|check| check());
        found.map(|finding| self.with_subject(finding)).collect()
    }

    fn with_subject(&self, finding: Finding) -> Finding {
        match finding.subject.is_empty() {
            true => finding.about_member(&self.member),
            false => finding,
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn registry_lists_reported_and_computed_findings_by_severity() {
        let findings = Findings::new("n1");
        findings.set("disk", [Finding::warning("DiskLow", "the disk is low", "free space")]);
        findings.add_check(|| {
            vec![
                Finding::notice("Granted", "a grant exists", "").about("namespace", "shop"),
                Finding::alarm("Split", "states differ", "save a snapshot").about_cluster(),
            ]
        });
        let listed = || Vec::from_iter(findings.all().iter().map(|it| format!("{} {it}", it.subject)));
        let expected = [
            "cluster states differ: save a snapshot",
            "member/n1 the disk is low: free space",
            "namespace/shop a grant exists",
        ];
        assert_eq!(listed(), expected);
        let all = findings.all();
        assert_eq!(
            Vec::from_iter(all.iter().map(Finding::member)),
            [None, Some("n1"), None]
        );
        assert_eq!(
            Vec::from_iter(all.iter().map(Finding::needs_person)),
            [true, true, false]
        );
        assert_eq!(findings.own(), all[1..2]);
        findings.clear("disk");
        assert_eq!(listed(), [expected[0], expected[2]]);
    }

    #[test]
    fn only_a_different_report_wakes_watchers() {
        let findings = Findings::new("n1");
        let low = Finding::warning("DiskLow", "the disk is low", "free space");
        findings.set("disk", [low.clone()]);
        let mut changed = Box::pin(findings.changed());
        assert_eq!((&mut changed).now_or_never(), None);
        findings.set("disk", [low]);
        findings.clear("other");
        assert_eq!((&mut changed).now_or_never(), None);
        findings.clear("disk");
        assert_eq!(changed.now_or_never(), Some(()));
    }
}
