//! The result of a create or an update.

use bytes::Bytes;
use serde_json::Value;

use crate::base::object::{self, Encoded};
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::parse_stored;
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
    /// Applies the read-time defaults of a custom resource.
    pub(super) fn decoded(context: &Context, mut object: Value, ownership: &Ownership) -> Self {
        if let Some((_, version)) = context.custom_version() {
            version.default(&mut object);
        }
        Self::Decoded(object, ownership.json().clone())
    }

    pub fn into_value(self) -> Result<Value, Status> {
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
    converted: Option<(Value, Ownership)>,
}

impl Pending {
    pub async fn new(context: &Context, object: Value, ownership: Ownership) -> Result<Self, Status> {
        Ok(Self {
            encoded: custom::encode(context, &object, ownership.json()).await?,
            converted: custom::is_converted(context).then_some((object, ownership)),
        })
    }

    pub fn committed(self, context: &Context, revision: u64) -> Written {
        let Some((mut object, ownership)) = self.converted else {
            return Written::Stored(self.encoded.at(revision));
        };
        object::set_meta(&mut object, "resourceVersion", revision.to_string());
        Written::decoded(context, object, &ownership)
    }
}
