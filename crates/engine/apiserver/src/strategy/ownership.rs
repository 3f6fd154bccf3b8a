//! The managedFields of one attempt at a write.
//!
//! They are a third to a half of an object, and usually only the field manager needs them. They are then *detached*:
//! neither the stored nor the new object's `Value` has them, and they go from text to field sets and back to text.

use std::mem::take;

use bytes::Bytes;
use engenho_patch::managed::Managers;
use engenho_patch::meta;
use serde_json::Value;

use super::fields::{self, Kind};
use super::manager_versions::WebhookConversions;
use crate::base::object;
use crate::base::projection::locate;
use crate::context::Context;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::storage::parse_stored;

/// The managedFields that are not in the objects. The default leaves all of them there.
#[derive(Default)]
pub(crate) struct Ownership {
    /// The stored object's entries, until the field manager takes them.
    managers: Option<Managers>,
    /// JSON of the stored object's entries, or empty.
    old: Bytes,
    /// JSON of the new object's entries, or empty.
    new: Bytes,
    /// The objects in the versions of their managers. Entries are never detached if these need a webhook.
    pub conversions: WebhookConversions,
}

impl Ownership {
    /// Returns the ownership of an object that is being created.
    pub(crate) fn of_new(is_detached: bool) -> Self {
        Self {
            managers: is_detached.then(Managers::default),
            ..Self::default()
        }
    }

    /// Decodes a stored object with detached managedFields; `None` if it has none or unusual ones. If `is_kept`, the write
    /// will not run the field manager, and they are not decoded at all.
    pub(crate) fn detach(stored: &Bytes, is_kept: bool) -> Option<(Value, Self)> {
        let at = locate(stored, &["metadata", "managedFields"])?;
        let head = stored[..at.start].strip_suffix(br#","managedFields":"#)?;
        let (tail, old) = (&stored[at.end..], stored.slice(at));
        let managers = if is_kept {
            None
        } else {
            Some(Managers::from_json(&old)?)
        };
        let (object, new) = (parse_stored(&[head, tail].concat()).ok()?, old.clone());
        Some((
            object,
            Self {
                managers,
                old,
                new,
                ..Self::default()
            },
        ))
    }

    /// Returns the JSON of the new object's managedFields; empty unless they are detached.
    pub(crate) fn json(&self) -> &Bytes {
        &self.new
    }

    /// Puts the managedFields back into both objects. Returns false if they were there already.
    pub(crate) fn attach(&mut self, new: &mut Value, old: &mut Value) -> Result<bool, Status> {
        let detached = take(self);
        attach(new, &detached.new)?;
        attach(old, &detached.old)?;
        Ok(!detached.old.is_empty())
    }

    /// Returns whether the managedFields are detached and the write leaves them as they are.
    pub(crate) fn is_unchanged(&self) -> bool {
        !self.old.is_empty() && self.new == self.old
    }

    /// Records the request's manager as the owner of the fields that a create, update or patch changes.
    pub(crate) fn update(
        &mut self,
        context: &Context,
        live: Option<&Value>,
        mut new: Value,
        options: &WriteOptions,
    ) -> Value {
        let (subresource, manager, now) = (&context.info.subresource, &options.manager, context.now());
        // The write goes on, so that a finalizer can be removed after the webhook has been uninstalled.
        if let Some(failure) = self.conversions.failure() {
            context.warn(format!(
                "managers of other API versions may still own the changed fields: {failure}"
            ));
        }
        let kind = Kind::stored(context, &self.conversions);
        let Some(stored) = self.managers.take() else {
            return fields::update(kind, subresource, live, new, manager, &now);
        };
        let updated = fields::with_manager(kind, subresource, |fields| {
            fields.update_detached(live, stored, &mut new, manager, &now)
        });
        // After an error, the stored entries stay.
        if let Some(Ok(managers)) = updated {
            self.record(&managers, &mut new);
        }
        new
    }

    /// Runs a server-side apply.
    pub(crate) fn apply(
        &mut self,
        context: &Context,
        live: Option<&Value>,
        config: &Value,
        options: &WriteOptions,
    ) -> Result<Value, Status> {
        let (subresource, manager, now) = (&context.info.subresource, &options.manager, context.now());
        let force = options.force.unwrap_or(false);
        let kind = Kind::stored(context, &self.conversions);
        let applied = self.managers.take().and_then(|stored| {
            fields::with_manager(kind, subresource, |fields| {
                fields.apply_detached(live, stored, config, manager, force, &now)
            })
        });
        let Some(applied) = applied else {
            let applied = fields::apply(kind, subresource, live, config, manager, force, &now);
            return self.conversions.check().and(applied);
        };
        let (mut applied, managers) = applied.map_err(|error| fields::refusal(&error))?;
        self.record(&managers, &mut applied.object);
        Ok(applied.object)
    }

    fn record(&mut self, managers: &Managers, new: &mut Value) {
        self.new = managers.to_json().map(Bytes::from).unwrap_or_default();
        if self.new.is_empty() {
            meta::set_managed_fields(new, managers.encode());
        }
    }
}

/// Sets an object's managedFields from their JSON, unless that is empty.
pub(crate) fn attach(object: &mut Value, managed: &[u8]) -> Result<(), Status> {
    if !managed.is_empty() {
        object::set_meta(object, "managedFields", parse_stored(managed)?);
    }
    Ok(())
}
