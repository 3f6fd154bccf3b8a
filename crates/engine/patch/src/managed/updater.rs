//! Ownership updates and conflict detection for writes, and the merge and prune steps of an apply
//! (structured-merge-diff's `Updater`).

use super::compare::{Comparison, compare};
use super::element::equal_values;
use super::entries::{Entry, ManagerId, Managers};
use super::error::{ApplyError, Conflict};
use super::merge::merge;
use super::node::Node;
use super::reconcile::reconcile;
use super::set::FieldSet;
use super::typed::{Emptied, to_set, with_named_fields, without};
use crate::schema::SchemaNode;
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Converts objects between the versions of one kind.
pub trait Conversion<S> {
    /// Converts `object` from version `from` to `to`, and returns it with that version's schema. Returns `None` if the
    /// kind does not have that version.
    fn convert(&self, object: &Value, from: &str, to: &str) -> Option<(Value, S)>;
}

/// Total size of conflict paths beyond which no more conflicts are reported.
const CONFLICTS_BYTES_MAX: usize = 1 << 20;

/// The fields of other managers that an apply may take over.
#[derive(Clone, Copy, Debug)]
pub(super) enum Force<'a> {
    No,
    /// Only these fields.
    Over(&'a FieldSet),
    Yes,
}

/// The fields that a write changes.
struct Change {
    /// Added or modified fields.
    written: FieldSet,
    /// Removed fields.
    removed: FieldSet,
}

/// Computes ownership changes for one endpoint.
pub(super) struct Updater<'a, S> {
    pub schema: &'a S,
    pub api_version: &'a str,
    pub reset_fields: Option<&'a FieldSet>,
    pub conversion: Option<&'a dyn Conversion<S>>,
}

impl<S: SchemaNode> Updater<'_, S> {
    fn convert(&self, object: &Value, to: &str) -> Option<(Value, S)> {
        if to == self.api_version {
            return Some((object.clone(), self.schema.clone()));
        }
        self.conversion
            .and_then(|conversion| conversion.convert(object, self.api_version, to))
    }

    fn filtered(&self, mut set: FieldSet) -> FieldSet {
        if let Some(fields) = self.reset_fields {
            set.subtract_recursively(fields);
        }
        set
    }

    fn difference(&self, schema: &S, old: &Value, new: &Value) -> Result<Change, ApplyError> {
        let Comparison {
            removed,
            modified,
            mut added,
        } = compare(&Node::root(schema), old, new).map_err(ApplyError::Compare)?;
        added.absorb(modified);
        Ok(Change {
            written: self.filtered(added),
            removed: self.filtered(removed),
        })
    }

    /// Reconciles the entries with the current schema, dropping those of versions that no longer exist.
    fn reconciled(&self, live: &Value, mut managers: Managers) -> Managers {
        let mut schemas = BTreeMap::from([(self.api_version.to_owned(), Some(self.schema.clone()))]);
        managers.entries.retain(|_, entry| {
            let schema = schemas
                .entry(entry.api_version.clone())
                .or_insert_with(|| self.convert(live, &entry.api_version).map(|(_, schema)| schema));
            let Some(schema) = schema else { return false };
            reconcile(&mut entry.set, &Node::root(schema));
            true
        });
        managers
    }

    /// Removes the fields that differ between `old` and `new` from all other managers, or fails on a conflict. Returns
    /// the added and modified fields.
    fn take_over(
        &self,
        old: &Value,
        new: &Value,
        managers: &mut Managers,
        own: Option<&ManagerId>,
        force: Force<'_>,
    ) -> Result<FieldSet, ApplyError> {
        let mut versions: BTreeMap<String, Option<Change>> = BTreeMap::new();
        versions.insert(
            self.api_version.to_owned(),
            Some(self.difference(self.schema, old, new)?),
        );
        let mut conflicts = Vec::new();
        let mut bytes_left = CONFLICTS_BYTES_MAX;
        let mut obsolete = Vec::new();
        for (id, entry) in &managers.entries {
            if own == Some(id) {
                continue;
            }
            if !versions.contains_key(&entry.api_version) {
                let converted = self
                    .convert(old, &entry.api_version)
                    .zip(self.convert(new, &entry.api_version));
                let change = match converted {
                    Some(((old, schema), (new, _))) => Some(self.difference(&schema, &old, &new)?),
                    None => None,
                };
                versions.insert(entry.api_version.clone(), change);
            }
            let Some(Some(change)) = versions.get(&entry.api_version) else {
                obsolete.push(id.clone());
                continue;
            };
            let contested = match force {
                Force::Yes => continue,
                Force::No => entry.set.intersection(&change.written),
                Force::Over(allowed) => entry.set.intersection(&change.written).difference(allowed),
            };
            conflicts.extend(contested.first_paths(&mut bytes_left).into_iter().map(|path| Conflict {
                manager: id.clone(),
                path,
            }));
        }
        if !conflicts.is_empty() {
            return Err(ApplyError::Conflicts(conflicts));
        }
        for id in obsolete {
            managers.entries.remove(&id);
        }
        managers.entries.retain(|id, entry| {
            if own != Some(id)
                && let Some(Some(change)) = versions.get(&entry.api_version)
            {
                entry.set.subtract(&change.written);
                entry.set.subtract(&change.removed);
            }
            !entry.set.is_empty()
        });
        Ok(versions
            .remove(self.api_version)
            .flatten()
            .map(|change| change.written)
            .unwrap_or_default())
    }

    /// Records a non-apply write. Returns the managers without the changed fields, and the fields that the write added
    /// or modified.
    pub(crate) fn update(
        &self,
        live: &Value,
        new: &Value,
        managers: Managers,
    ) -> Result<(Managers, FieldSet), ApplyError> {
        let mut managers = self.reconciled(live, managers);
        let written = self.take_over(live, new, &mut managers, None, Force::Yes)?;
        Ok((managers, written))
    }

    /// Applies a configuration. The returned object is `None` if it is unchanged.
    pub(crate) fn apply(
        &self,
        live: &Value,
        config: &Value,
        managers: Managers,
        own: &ManagerId,
        force: Force<'_>,
    ) -> Result<(Option<Value>, Managers), ApplyError> {
        let node = Node::root(self.schema);
        let mut managers = self.reconciled(live, managers);
        let merged = merge(&node, live, config).map_err(ApplyError::Merge)?;
        let set = self.filtered(to_set(&node, config));
        let entry = Entry {
            set,
            api_version: self.api_version.to_owned(),
        };
        let last = managers.entries.insert(own.clone(), entry);
        // A manager that still applies all its fields has nothing to prune.
        let is_kept =
            |last: &Entry| last.api_version == self.api_version && last.set.is_subset(&managers.entries[own].set);
        let last = last.filter(|last| !last.set.is_empty() && !is_kept(last));
        // Pruning also removes a map or list that it empties. If the configuration has it as null or empty, that is its
        // value, which validation has to see.
        let restored = |pruned: &Value| merge(&node, pruned, config).map_err(ApplyError::Merge);
        let (compared, object) = match last.and_then(|last| self.pruned(&merged, &last, &managers)) {
            Some((compared, object)) => (Some(restored(&compared)?), restored(&object)?),
            None => (None, merged),
        };
        self.take_over(
            live,
            compared.as_ref().unwrap_or(&object),
            &mut managers,
            Some(own),
            force,
        )?;
        let changed = !equal_values(live, &object) && compared.is_none_or(|compared| !equal_values(live, &compared));
        Ok((changed.then_some(object), managers))
    }

    /// Removes the fields that the manager applied last time, no longer applies, and does not share with another
    /// manager. Returns the object twice: with nulls for emptied structures, for comparison, and without them, for
    /// storage. Returns `None` if there is nothing to remove, or the version of the last apply no longer exists.
    fn pruned(&self, merged: &Value, last: &Entry, managers: &Managers) -> Option<(Value, Value)> {
        let (whole, schema) = self.convert(merged, &last.api_version)?;
        let mut current = whole.clone();
        let node = Node::root(&schema);
        let named = |node: &Node<S>, set: &FieldSet| with_named_fields(set, Some(node));
        let remove = |node: &Node<S>, value: &Value, taken: &FieldSet, emptied: Emptied| {
            without(node, value, taken, emptied).unwrap_or_else(|| Value::Object(Map::new()))
        };
        let mut last_named = named(&node, &last.set);
        // A conversion webhook needs the object's name.
        last_named.subtract(&FieldSet::of_fields(&[&["metadata"]]));
        let mut pruned = remove(&node, &current, &last_named, Emptied::Null);

        // Add back the fields that any manager owns, one version at a time, starting with the version of the last
        // apply.
        let mut owned: BTreeMap<&str, FieldSet> = BTreeMap::new();
        for entry in managers.entries.values() {
            owned.entry(&entry.api_version).or_default().extend(&entry.set);
        }
        let mut versions: Vec<(&str, FieldSet)> = owned.into_iter().collect();
        versions.sort_by_key(|(version, _)| *version != last.api_version);
        let mut at_version = last.api_version.clone();
        for (version, owned) in versions {
            let (node, before, after) = if version == at_version {
                (
                    Node::root(&self.schema_of(version, &schema)),
                    current.clone(),
                    pruned.clone(),
                )
            } else {
                let convert = |value: &Value| self.convert_between(value, &at_version, version);
                let Some(((before, schema), (after, _))) = convert(&current).zip(convert(&pruned)) else {
                    continue;
                };
                (Node::root(&schema), before, after)
            };
            let had = named(&node, &to_set(&node, &before));
            let kept = named(&node, &to_set(&node, &after)).union(&named(&node, &owned));
            pruned = remove(&node, &before, &had.difference(&kept), Emptied::Null);
            current = before;
            at_version = version.to_owned();
        }

        // Also add back unowned fields that the manager never applied.
        if at_version != last.api_version {
            pruned = self.convert_between(&pruned, &at_version, &last.api_version)?.0;
        }
        // `current` has passed through other versions, which may lack some fields.
        let had = named(&node, &to_set(&node, &whole));
        let kept = named(&node, &to_set(&node, &pruned));
        let taken = had.difference(&kept).intersection(&last_named);
        if taken.is_empty() {
            return None;
        }
        let result = |emptied| {
            let value = remove(&node, &whole, &taken, emptied);
            self.convert_between(&value, &last.api_version, self.api_version)
                .map(|(value, _)| value)
        };
        result(Emptied::Null).zip(result(Emptied::Dropped))
    }

    fn schema_of(&self, version: &str, other: &S) -> S {
        if version == self.api_version {
            self.schema.clone()
        } else {
            other.clone()
        }
    }

    fn convert_between(&self, object: &Value, from: &str, to: &str) -> Option<(Value, S)> {
        if from == to && to == self.api_version {
            return Some((object.clone(), self.schema.clone()));
        }
        self.conversion
            .and_then(|conversion| conversion.convert(object, from, to))
    }
}
