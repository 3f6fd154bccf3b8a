//! A stored object on its way into a response. It is decoded only if the response cannot be built from its JSON.

use bytes::Bytes;
use engenho_store::KeyValue;
use serde_json::Value;

use crate::base::selector::Selector;
use crate::cache::encodings::ObjectVersion;
use crate::context::Context;
use crate::protocol::status::Status;
use crate::storage::{is_encrypted_value, parse_stored, undecodable};
use crate::strategy::custom;
use crate::tenants::tokens;

/// One object of a get, list or watch.
#[derive(Clone)]
pub(crate) struct Item {
    /// The stored JSON, decrypted.
    pub bytes: Bytes,
    /// The object in the requested version, if it was already needed. It always is with a conversion webhook.
    pub value: Option<Value>,
    /// The key of the object's cached encodings. `None` if they must not be cached.
    pub version: Option<ObjectVersion>,
}

impl Item {
    /// Opens a stored value. Objects that are encrypted at rest are not cached, so no plaintext outlives a request.
    pub(crate) fn open(context: &Context, key: &Bytes, value: &Bytes, revision: u64) -> Result<Self, Status> {
        let bytes = context.storage().open_value(key, value, revision)?;
        if context.withholds_tokens
            && let Some(bytes) = tokens::without_token(context, &bytes, revision)?
        {
            return Ok(Self {
                bytes,
                value: None,
                version: None,
            });
        }
        Ok(Self {
            bytes,
            value: None,
            version: (!is_encrypted_value(value)).then(|| ObjectVersion {
                key: key.clone(),
                revision,
            }),
        })
    }

    pub(crate) fn of(context: &Context, kv: &KeyValue) -> Result<Self, Status> {
        Self::open(context, &kv.key, &kv.value, kv.mod_revision)
    }

    /// Returns the object in the requested version.
    pub(crate) fn value(self, context: &Context) -> Result<Value, Status> {
        match self.value {
            Some(value) => Ok(value),
            None => Ok(custom::from_storage(context, parse_stored(&self.bytes)?)),
        }
    }

    /// Returns the object if it matches the selector. With a conversion webhook, `value` must be set.
    pub(crate) fn select(mut self, context: &Context, selector: &Selector) -> Result<Option<Self>, Status> {
        if selector.is_everything() {
            return Ok(Some(self));
        }
        if !custom::is_converted(context) {
            return Ok(selector.matches_json(&self.bytes).map_err(undecodable)?.then_some(self));
        }
        let value = match self.value.take() {
            Some(value) => value,
            None => custom::from_storage(context, parse_stored(&self.bytes)?),
        };
        self.value = Some(value).filter(|value| selector.matches(value));
        Ok(self.value.is_some().then_some(self))
    }

    /// Returns the protobuf message of an object that is served as stored, or `None` if it has none.
    pub(crate) fn protobuf(&self, context: &Context) -> Option<Bytes> {
        let (cache, resource) = (&context.server.encodings.protobuf, &context.resource);
        if let Some(cached) = self.version.as_ref().and_then(|version| cache.get(version)) {
            return Some(cached);
        }
        let codec = context.server.protobuf();
        let message = codec.transcode(&resource.api_version(), &resource.kind, &self.bytes)?;
        let message = Bytes::copy_from_slice(&message);
        if let Some(version) = &self.version {
            cache.insert(version, message.clone());
        }
        Some(message)
    }
}
