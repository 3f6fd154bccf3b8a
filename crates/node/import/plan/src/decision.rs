//! The decision on one object, and the changes and findings that lead to it.

use serde_json::Value;

use crate::facts::Resource;
use crate::object::{key, put, remove};
use crate::report::{Finding, Report, Severity};

/// The reason for skipping or changing an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reason {
    /// A stable identifier for scripts.
    pub code: &'static str,
    /// The explanation for people.
    pub text: &'static str,
}

pub(crate) const fn reason(code: &'static str, text: &'static str) -> Reason {
    Reason { code, text }
}

/// The treatment of one object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Write the object.
    Copy,
    /// Write the object, which was changed in place.
    Change(Vec<Reason>),
    /// Leave the object out.
    Skip(Reason),
}

/// A further rule of the caller. It sees each object that is not skipped.
pub type Rule<'a> = dyn FnMut(&mut Value, &mut Report) -> Decision + 'a;

/// An object on its way through the rules.
pub(crate) struct Edit<'a> {
    pub resource: &'a Resource,
    pub object: &'a mut Value,
    report: &'a mut Report,
    changes: Vec<Reason>,
    findings: Vec<Finding>,
}

impl<'a> Edit<'a> {
    pub(crate) fn new(resource: &'a Resource, object: &'a mut Value, report: &'a mut Report) -> Self {
        put(object, "", "apiVersion", resource.api_version().into());
        put(object, "", "kind", resource.kind.as_str().into());
        remove(object, "metadata", "resourceVersion selfLink");
        Self {
            resource,
            object,
            report,
            changes: Vec::new(),
            findings: Vec::new(),
        }
    }

    pub(crate) fn record(&mut self, is_changed: bool, reason: Reason) -> bool {
        if is_changed && !self.changes.contains(&reason) {
            self.changes.push(reason);
        }
        is_changed
    }

    pub(crate) fn remove(&mut self, path: &str, fields: &str, reason: Reason) -> bool {
        let is_changed = remove(self.object, path, fields);
        self.record(is_changed, reason)
    }

    pub(crate) fn remove_items(
        &mut self,
        path: &str,
        field: &str,
        matches: &dyn Fn(&Value) -> bool,
        reason: Reason,
    ) -> bool {
        let is_changed = crate::object::remove_items(self.object, path, field, matches);
        self.record(is_changed, reason)
    }

    pub(crate) fn put(&mut self, path: &str, field: &str, value: Value, reason: Reason) -> bool {
        let is_changed = put(self.object, path, field, value);
        self.record(is_changed, reason)
    }

    pub(crate) fn block(&mut self, code: &'static str, problem: &str, remedy: &str) {
        self.findings
            .push(Finding::new(Severity::Blocker, code, problem, remedy));
    }

    pub(crate) fn warn(&mut self, code: &'static str, problem: &str, remedy: &str) {
        self.findings
            .push(Finding::new(Severity::Warning, code, problem, remedy));
    }

    pub(crate) fn note(&mut self, code: &'static str, problem: &str, remedy: &str) {
        self.findings.push(Finding::new(Severity::Note, code, problem, remedy));
    }

    /// Applies the caller's rule, and enters the result in the report.
    pub(crate) fn finish(mut self, skip: Option<Reason>, rule: &mut Rule<'_>) -> Decision {
        let decision = match skip.map_or_else(|| rule(self.object, self.report), Decision::Skip) {
            Decision::Copy if !self.changes.is_empty() => Decision::Change(self.changes),
            Decision::Change(more) => Decision::Change([self.changes, more].concat()),
            decision => decision,
        };
        self.findings.sort();
        self.findings.dedup();
        let key = key(self.object);
        for finding in self.findings {
            self.report.add_for(finding, &format!("{} {key}", self.resource.kind));
        }
        self.report.count(self.resource.name(), &key, &decision);
        decision
    }
}
