//! The treatment of one object.

use std::rc::Rc;

use engenho_apimachinery::json::items;
use engenho_client::Status;
use engenho_import_plan::hold_job;
use serde::Serialize;
use serde_json::Value;

use super::manifest::{self, changed_fields, clean, keep_present, rebase, set_list};
use super::{Owners, service};
use crate::kinds::Kind;

/// The action of a restore on one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// It is missing.
    Create,
    /// It differs.
    Replace,
    /// It differs in an immutable field, so it is deleted and created.
    Recreate,
    /// It did not exist then.
    Remove,
    /// It differs, but is not restored. The notes give the reason.
    Skip,
    /// It is as it was.
    Keep,
}

/// One object of a plan. Its serialised form has no value of the object.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Step {
    /// The kind and name, such as `deployment.apps/web`.
    pub object: String,
    /// The action.
    pub action: Action,
    /// The paths of the fields that differ.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<String>,
    /// The ways in which the result differs from the earlier object.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// True if the step suspends a Job or CronJob.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub suspends: bool,
    #[serde(skip)]
    pub(crate) kind: Rc<Kind>,
    #[serde(skip)]
    pub(crate) name: String,
    #[serde(skip)]
    pub(crate) stage: usize,
    /// The object to write, without its owners. Null if there is none.
    #[serde(skip)]
    pub(crate) desired: Value,
    /// The owner references that the object is to have.
    #[serde(skip)]
    pub(crate) owners: Vec<Value>,
    /// The earlier field managers. Without them, the next server-side apply would conflict with the restore.
    #[serde(skip)]
    pub(crate) managers: Vec<Value>,
    #[serde(skip)]
    pub(crate) live: Option<Value>,
}

impl Step {
    /// Returns the step that leaves an object as it is now.
    pub(super) fn keep(kind: &Rc<Kind>, name: &str, stage: usize, live: Option<Value>) -> Self {
        Self {
            object: kind.title(name),
            action: Action::Keep,
            fields: Vec::new(),
            notes: Vec::new(),
            suspends: false,
            kind: Rc::clone(kind),
            name: name.to_owned(),
            stage,
            desired: Value::Null,
            owners: live.as_ref().map(manifest::owners).unwrap_or_default().to_vec(),
            managers: Vec::new(),
            live,
        }
    }

    pub(super) fn aim_at(&mut self, old: &Value, source: &str, target: &str) {
        self.desired = manifest::desired(&self.kind, old, source, target);
        self.owners = manifest::owners(old).to_vec();
        let managers = items(&old["metadata"]["managedFields"]).iter();
        self.managers = managers.filter(|it| it["subresource"] != "status").cloned().collect();
        if let Some(version) = self.desired["apiVersion"].as_str().and_then(|it| it.rsplit('/').next())
            && version != self.kind.version
        {
            Rc::make_mut(&mut self.kind).version = version.to_owned();
        }
    }

    pub(crate) fn skip(&mut self, reason: impl Into<String>) {
        self.action = Action::Skip;
        self.suspends = false;
        self.notes = vec![reason.into()];
    }

    /// Returns whether the step writes the object.
    pub(crate) fn writes(&self) -> bool {
        matches!(self.action, Action::Create | Action::Replace | Action::Recreate)
    }

    /// Returns whether the step deletes the present object.
    pub(crate) fn deletes(&self) -> bool {
        matches!(self.action, Action::Remove | Action::Recreate)
    }

    /// Returns the present object, unless it is on its way out.
    pub(crate) fn present(&self) -> Option<&Value> {
        self.live.as_ref().filter(|live| !manifest::is_terminating(live))
    }

    /// Sets the action that leads from the present object to the desired one.
    pub(crate) fn compare(&mut self, owners: &Owners) {
        let update = self.present().map(|live| self.update(live, owners));
        (self.action, self.fields) = match update {
            None => (Action::Create, Vec::new()),
            Some(None) => (Action::Keep, Vec::new()),
            Some(Some((_, fields))) => (Action::Replace, fields),
        };
        self.suspends = self.writes() && self.kind.group == "batch" && hold_job(&mut self.desired.clone());
    }

    /// Drops the differences that the `result` of the replacement's dry run lacks. The API server fills in defaults that
    /// the earlier object did not have yet, such as those of a later Kubernetes version or of a changed CRD.
    pub(crate) fn limit_to(&mut self, result: &Value) {
        let Some(live) = self.present() else { return };
        let changed = changed_fields(&clean(&self.kind, live), &clean(&self.kind, result));
        let is_within = |inner: &str, outer: &str| format!("{inner}.").starts_with(&format!("{outer}."));
        self.fields
            .retain(|field| changed.iter().any(|it| is_within(it, field) || is_within(field, it)));
        if self.fields.is_empty() {
            self.action = Action::Keep;
            self.suspends = false;
        }
    }

    /// Returns the object to create.
    pub(crate) fn creation(&self, owners: &Owners) -> Value {
        let mut object = self.desired.clone();
        set_list(&mut object, "ownerReferences", owners.resolve(&self.owners, &[]));
        hold_job(&mut object);
        object
    }

    /// Like [`Self::creation`], for a dry run while the present object still exists.
    pub(crate) fn trial_creation(&self, owners: &Owners) -> Value {
        let mut object = self.creation(owners);
        if let Some(live) = self.live.as_ref().filter(|_| self.is_service()) {
            service::release_held(&mut object, live);
        }
        object
    }

    /// Returns the replacement of `live` and the fields that differ, or `None` if none does.
    pub(crate) fn update(&self, live: &Value, owners: &Owners) -> Option<(Value, Vec<String>)> {
        let from = clean(&self.kind, live);
        let mut to = self.desired.clone();
        let references = owners.resolve(&self.owners, manifest::owners(live));
        set_list(&mut to, "ownerReferences", references);
        keep_present(&self.kind, &mut to, live);
        let fields = changed_fields(&from, &clean(&self.kind, &to));
        // An interrupted restore may have suspended it.
        if fields.is_empty() || hold_job(&mut to) && from == clean(&self.kind, &to) {
            return None;
        }
        let mut object = live.clone();
        rebase(&mut object, &from, &to);
        Some((object, fields))
    }

    fn is_service(&self) -> bool {
        self.kind.group_kind() == ("", "Service")
    }

    /// Gives up an address or port of a Service that `refusal` reports as taken. Returns whether there was one.
    pub(crate) fn release_taken(&mut self, refusal: &Status) -> bool {
        let taken = self
            .is_service()
            .then(|| service::release_taken(&mut self.desired, refusal));
        let note = taken
            .flatten()
            .map(|taken| format!("its {taken} is not free, so it has another"));
        self.notes.extend(note.clone());
        note.is_some()
    }

    /// Returns the reason why the present object must not be deleted to change an immutable field.
    pub(crate) fn recreation_obstacle(&self) -> Option<&'static str> {
        let has_finalizers = |live: &Value| !items(&live["metadata"]["finalizers"]).is_empty();
        match self.kind.kind.as_str() {
            _ if self.kind.is_custom && self.live.as_ref().is_some_and(has_finalizers) => {
                Some("its controller may destroy data when it is deleted")
            }
            "Namespace" | "PersistentVolume" | "CustomResourceDefinition" => Some("its deletion would destroy data"),
            _ if !self.kind.may.delete || !self.kind.may.create => Some("you may not delete and create it"),
            _ => None,
        }
    }
}
