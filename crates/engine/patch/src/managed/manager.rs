//! Field manager: server-side apply and ownership tracking of updates, with the API server's rules around them.

use super::entries::{Entry, EntryError, ManagerId, Managers, Operation, is_reset};
use super::error::ApplyError;
use super::last_applied;
use super::node::Node;
use super::set::FieldSet;
use super::typed::validate;
use super::updater::{Conversion, Force, Updater};
use crate::defaults::zero_object;
use crate::meta;
use crate::schema::SchemaNode;
use serde_json::{Map, Value};
use std::borrow::Cow;
use std::sync::LazyLock;

/// Manager that owns an untracked object's fields when it is first applied.
const BEFORE_FIRST_APPLY: &str = "before-first-apply";
/// Manager whose server-side apply may take over fields from client-side apply.
const KUBECTL: &str = "kubectl";

/// Maintains managedFields for one kind, version and subresource.
#[derive(Clone)]
pub struct FieldManager<'a, S> {
    schema: S,
    api_version: &'a str,
    kind: &'a str,
    subresource: &'a str,
    reset_fields: Option<&'a FieldSet>,
    conversion: Option<&'a dyn Conversion<S>>,
    custom_resource: bool,
}

/// The outcome of an apply.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The new object with its `metadata.managedFields`, before defaulting.
    pub object: Value,
    /// True if anything other than managedFields changed.
    pub changed: bool,
}

impl<'a, S: SchemaNode> FieldManager<'a, S> {
    /// Creates a field manager for the main resource of `kind` in `api_version` (`v1`, `apps/v1`).
    #[must_use]
    pub fn new(schema: S, api_version: &'a str, kind: &'a str) -> Self {
        Self {
            schema,
            api_version,
            kind,
            subresource: "",
            reset_fields: None,
            conversion: None,
            custom_resource: false,
        }
    }

    /// Sets the subresource, such as `status` or `scale`.
    #[must_use]
    pub fn subresource(mut self, subresource: &'a str) -> Self {
        self.subresource = subresource;
        self
    }

    /// Sets the fields that this endpoint never writes: `status` for the main resource, everything else for the status
    /// subresource. Writes through the endpoint never own them.
    #[must_use]
    pub fn reset_fields(mut self, fields: &'a FieldSet) -> Self {
        self.reset_fields = Some(fields);
        self
    }

    /// Sets the conversion to the kind's other versions. Without it, entries of other versions are dropped.
    #[must_use]
    pub fn conversion(mut self, conversion: &'a dyn Conversion<S>) -> Self {
        self.conversion = Some(conversion);
        self
    }

    /// Marks the kind as a custom resource, whose zero value is empty. A built-in kind's zero value has its empty
    /// structs.
    #[must_use]
    pub fn custom_resource(mut self) -> Self {
        self.custom_resource = true;
        self
    }

    fn updater(&self) -> Updater<'_, S> {
        Updater {
            schema: &self.schema,
            api_version: self.api_version,
            reset_fields: self.reset_fields,
            conversion: self.conversion,
        }
    }

    /// Applies `config` as `manager` to the stored object, or creates the object if `live` is `None`. `now` is RFC 3339
    /// in UTC, in whole seconds.
    ///
    /// The caller must still default and validate the result.
    pub fn apply(
        &self,
        live: Option<&Value>,
        config: &Value,
        manager: &str,
        force: bool,
        now: &str,
    ) -> Result<Applied, ApplyError> {
        self.check_config(config)?;
        let stored = Managers::decode(live.and_then(meta::managed_fields).map_or(&[], Vec::as_slice))?;
        let bare = live.map(meta::unmanaged);
        let (mut applied, managers) = self.apply_detached(bare.as_ref(), stored, config, manager, force, now)?;
        meta::set_managed_fields(&mut applied.object, managers.encode());
        Ok(applied)
    }

    /// Like [`FieldManager::apply`], for objects without `metadata.managedFields`: takes and returns the entries apart.
    pub fn apply_detached(
        &self,
        live: Option<&Value>,
        stored: Managers,
        config: &Value,
        manager: &str,
        force: bool,
        now: &str,
    ) -> Result<(Applied, Managers), ApplyError> {
        self.check_config(config)?;
        let bare = live.map_or_else(|| Cow::Owned(self.zero()), Cow::Borrowed);
        validate(&Node::root(&self.schema), config).map_err(|errors| ApplyError::Config {
            object: self.describe(config),
            errors,
        })?;

        let attempt = |managers, force| self.apply_bare(&bare, config, managers, manager, force, now);
        let for_retry = (manager == KUBECTL && !force).then(|| stored.clone());
        let applied = match (attempt(stored, if force { Force::Yes } else { Force::No }), for_retry) {
            (Err(ApplyError::Conflicts(conflicts)), Some(stored)) => {
                // Fields that client-side apply set and that are unchanged since may be taken over without a conflict.
                match last_applied::still_applied(&bare, self.api_version, &self.schema) {
                    None => Err(ApplyError::Conflicts(conflicts)),
                    Some(allowed) => attempt(stored, Force::Over(&allowed)),
                }
            }
            (result, _) => result,
        };
        let (object, managers) = applied?;
        let changed = object.is_some();
        let mut object = object.unwrap_or_else(|| bare.into_owned());
        if manager == KUBECTL {
            last_applied::refresh(&mut object, config);
        }
        Ok((Applied { object, changed }, managers))
    }

    fn apply_bare(
        &self,
        live: &Value,
        config: &Value,
        mut managers: Managers,
        manager: &str,
        force: Force<'_>,
        now: &str,
    ) -> Result<(Option<Value>, Managers), ApplyError> {
        if managers.entries.is_empty() {
            managers = self.update_bare(&self.zero(), live, managers, BEFORE_FIRST_APPLY, now)?;
        }
        let id = ManagerId::new(manager, Operation::Apply, self.api_version, self.subresource);
        let (object, mut managers) = self.updater().apply(live, config, managers, &id, force)?;
        strip(&mut managers, &id);
        if object.is_some() {
            managers.times.insert(id, now.to_owned());
        }
        Ok((object, managers))
    }

    /// Records a create, update or patch by `manager` in the managedFields of `new`, the object about to be stored.
    /// `live` is the stored object, or `None` for a create.
    pub fn update(&self, live: Option<&Value>, mut new: Value, manager: &str, now: &str) -> Result<Value, ApplyError> {
        self.record_update(live, &mut new, manager, now)?;
        Ok(new)
    }

    /// Like [`FieldManager::update`], but keeps the stored object's managedFields if the new ones cannot be computed.
    #[must_use]
    pub fn update_or_keep(&self, live: Option<&Value>, mut new: Value, manager: &str, now: &str) -> Value {
        if self.record_update(live, &mut new, manager, now).is_err() {
            let kept = live.and_then(meta::managed_fields).cloned().unwrap_or_default();
            meta::set_managed_fields(&mut new, kept);
        }
        new
    }

    fn record_update(&self, live: Option<&Value>, new: &mut Value, manager: &str, now: &str) -> Result<(), ApplyError> {
        let stored = || Managers::decode(live.and_then(meta::managed_fields)?).ok();
        let managers = self.sent_managers(new).or_else(stored).unwrap_or_default();
        let managers = self.update_from(live, managers, new, manager, now)?;
        meta::set_managed_fields(new, managers.encode());
        Ok(())
    }

    /// Like [`FieldManager::update`], but takes the entries of `live` and returns those of `new` apart from the objects.
    /// It removes `metadata.managedFields` from `new`.
    pub fn update_detached(
        &self,
        live: Option<&Value>,
        stored: Managers,
        new: &mut Value,
        manager: &str,
        now: &str,
    ) -> Result<Managers, ApplyError> {
        let managers = self.sent_managers(new).unwrap_or(stored);
        self.update_from(live, managers, new, manager, now)
    }

    fn update_from(
        &self,
        live: Option<&Value>,
        managers: Managers,
        new: &mut Value,
        manager: &str,
        now: &str,
    ) -> Result<Managers, ApplyError> {
        meta::remove(new, "managedFields");
        // The live object's managedFields show up as removed in the comparison, which is harmless: no manager owns
        // them.
        let live = live.map_or_else(|| Cow::Owned(self.zero()), Cow::Borrowed);
        // An object without managedFields (never tracked, or reset) stays untracked until its next apply.
        if managers.entries.is_empty() && !meta::uid(&live).is_empty() {
            return Ok(managers);
        }
        self.update_bare(&live, new, managers, manager, now)
    }

    fn update_bare(
        &self,
        live: &Value,
        new: &Value,
        managers: Managers,
        manager: &str,
        now: &str,
    ) -> Result<Managers, ApplyError> {
        let (mut managers, mut written) = self.updater().update(live, new, managers)?;
        written.subtract(&STRIPPED_FIELDS);
        if !written.is_empty() {
            let id = ManagerId::new(manager, Operation::Update, self.api_version, self.subresource);
            let entry = managers.entries.entry(id.clone());
            let entry = entry.or_insert_with(|| Entry {
                set: FieldSet::new(),
                api_version: String::new(),
            });
            entry.set.absorb(written);
            self.api_version.clone_into(&mut entry.api_version);
            managers.times.insert(id, now.to_owned());
        }
        managers.cap_updaters();
        Ok(managers)
    }

    /// Returns the request's own entries, if they are valid and replace the stored ones. They never do for a subresource.
    fn sent_managers(&self, new: &Value) -> Option<Managers> {
        match meta::managed_fields(new).filter(|_| self.subresource.is_empty())? {
            sent if is_reset(sent) => Some(Managers::default()),
            sent => Managers::decode(sent)
                .ok()
                .filter(|managers| !managers.entries.is_empty()),
        }
    }

    /// Returns the kind's zero value, against which a create is compared.
    fn zero(&self) -> Value {
        let mut zero = if self.custom_resource {
            Value::Object(Map::new())
        } else {
            zero_object(&self.schema)
        };
        if let Some(object) = zero.as_object_mut() {
            object.insert("apiVersion".to_owned(), self.api_version.into());
            object.insert("kind".to_owned(), self.kind.into());
        }
        zero
    }

    fn check_config(&self, config: &Value) -> Result<(), ApplyError> {
        let (api_version, kind) = (meta::api_version(config), meta::kind(config));
        if api_version != self.api_version || kind != self.kind {
            return Err(ApplyError::WrongKind {
                found: group_version_kind(api_version, kind),
            });
        }
        if meta::managed_fields(config).is_some() {
            return Err(ApplyError::ManagedFieldsGiven);
        }
        Ok(())
    }

    fn describe(&self, object: &Value) -> String {
        let kind = group_version_kind(meta::api_version(object), meta::kind(object));
        format!("{}/{}; {kind}", meta::namespace(object), meta::name(object))
    }
}

/// Validates a `metadata.managedFields` list. Used after mutating admission has changed an object.
pub fn validate_managed_fields(list: &[Value]) -> Result<(), EntryError> {
    Managers::decode(list).map(|_| ())
}

/// Formats a GroupVersionKind: `apps/v1, Kind=Deployment`, or `/v1, Kind=Pod` for the core group.
fn group_version_kind(api_version: &str, kind: &str) -> String {
    let slash = if api_version.contains('/') { "" } else { "/" };
    format!("{slash}{api_version}, Kind={kind}")
}

/// Fields that the server sets or that identify the object. No manager owns them.
static STRIPPED_FIELDS: LazyLock<FieldSet> = LazyLock::new(|| {
    FieldSet::of_fields(&[
        &["apiVersion"],
        &["kind"],
        &["metadata"],
        &["metadata", "name"],
        &["metadata", "namespace"],
        &["metadata", "creationTimestamp"],
        &["metadata", "selfLink"],
        &["metadata", "uid"],
        &["metadata", "clusterName"],
        &["metadata", "generation"],
        &["metadata", "managedFields"],
        &["metadata", "resourceVersion"],
    ])
});

fn strip(managers: &mut Managers, id: &ManagerId) {
    let Some(entry) = managers.entries.get_mut(id) else {
        return;
    };
    entry.set.subtract(&STRIPPED_FIELDS);
    if entry.set.is_empty() {
        managers.entries.remove(id);
    }
}
