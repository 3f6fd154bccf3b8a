//! The result of a create or an update.

use bytes::Bytes;
use serde_json::Value;

use super::etcd_limit;
use crate::base::object::{self, Encoded};
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::{Stored, parse_stored};
use crate::strategy::custom;
use crate::strategy::ownership::{Ownership, attach};

/// An object as a later GET returns it.
pub(crate) enum Written {
    /// The stored JSON of an object that is served as stored.
    Stored(Bytes),
    /// The object, and the JSON of its managedFields if they are detached.
    Decoded(Value, Bytes),
}

impl Written {
    /// Returns an object that is not converted to its storage version and back.
    pub(super) fn decoded(object: Value, ownership: &Ownership) -> Self {
        Self::Decoded(object, ownership.json().clone())
    }

    pub(crate) fn into_value(self) -> Result<Value, Status> {
        match self {
            Self::Stored(json) => parse_stored(&json),
            Self::Decoded(mut object, managed) => attach(&mut object, &managed).map(|()| object),
        }
    }
}

/// An object that waits for its commit. Hundreds may be waiting, so the decoded form is kept only if the response
/// needs it.
pub(super) struct Pending {
    pub encoded: Encoded,
    /// The object as it is read back from its storage version, and its detached managedFields.
    converted: Option<(Value, Bytes)>,
}

impl Pending {
    pub(crate) async fn new(context: &Context, object: Value, ownership: Ownership) -> Result<Self, Status> {
        let stored = custom::stored(context, object).await?;
        let encoded = custom::encode(context, &stored, ownership.json());
        // The storage version may lack fields or add defaults. Converting back now means that no error follows the commit.
        let converted = if custom::is_converted(context) {
            Some((custom::read(context, stored).await?, ownership.json().clone()))
        } else {
            None
        };
        Ok(Self { encoded, converted })
    }

    /// Applies etcd's size limit, if that is emulated. As upstream, an object loses its managedFields to fit.
    pub(crate) fn fit(&mut self, context: &Context) -> Result<(), Status> {
        let Some(refusal) = etcd_limit::refusal(context, &self.encoded) else {
            return Ok(());
        };
        if !etcd_limit::may_drop_managed_fields(context) {
            return Err(refusal);
        }
        let mut stored = parse_stored(&self.encoded.bytes)?;
        object::remove_meta(&mut stored, "managedFields");
        self.encoded = custom::encode(context, &stored, &[]);
        if let Some((object, managed)) = &mut self.converted {
            object::remove_meta(object, "managedFields");
            managed.clear();
        }
        etcd_limit::refusal(context, &self.encoded).map_or(Ok(()), Err)
    }

    /// Returns whether the store already has exactly this object.
    pub(crate) fn is_stored(&self, current: &Stored) -> bool {
        self.encoded.at(current.revision) == current.bytes
    }

    /// Returns the object as it is served at `revision`.
    pub(crate) fn at(self, revision: u64) -> Written {
        let Some((mut object, managed)) = self.converted else {
            return Written::Stored(self.encoded.at(revision));
        };
        object::set_meta(&mut object, "resourceVersion", revision.to_string());
        Written::Decoded(object, managed)
    }
}
