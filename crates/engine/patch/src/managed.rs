//! Server-side apply and managedFields, following structured-merge-diff v6 and the API server's field manager.
//!
//! A [`FieldManager`] serves one kind, version and subresource. [`FieldManager::apply`] merges an applied configuration
//! into an object by schema, removes the fields that the manager no longer applies and rejects conflicts;
//! [`FieldManager::update`] records the ownership changes of every other write. Ownership is stored as [`FieldSet`]s in
//! `metadata.managedFields`.

mod builder;
mod codec;
mod compare;
mod element;
mod entries;
mod error;
mod last_applied;
mod manager;
mod merge;
mod mutation;
mod node;
mod reconcile;
mod reset;
mod scale;
mod set;
mod text;
mod timestamps;
mod typed;
mod updater;

pub use codec::CodecError;
pub use compare::Comparison;
pub use element::{ElementError, PathElement, compare_values, equal_values};
pub use entries::{Entry, EntryError, ManagerId, Managers, Operation, UPDATERS_MAX};
pub use error::{ApplyError, Conflict};
pub use manager::{Applied, FieldManager, validate_managed_fields};
pub use mutation::{MutationError, merge_mutation};
pub use reset::reset_fields;
pub use scale::ScaleFields;
pub use set::{FieldSet, Path};
pub use timestamps::ignore_timestamps;
pub use typed::{TypedError, TypedErrors};
pub use updater::Conversion;
