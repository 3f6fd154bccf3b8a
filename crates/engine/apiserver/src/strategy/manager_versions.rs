//! Conversion for the field manager, which compares each manager's fields in the version that the manager wrote.
//!
//! The field manager is synchronous, and a conversion webhook is not. A run that lacks a conversion therefore records
//! it, and its result is discarded. The registry calls the webhook and repeats the run, until none is lacking.

use std::collections::BTreeMap;

use engenho_catalog::{Resource, Schema, gated};
use engenho_crd::Definition;
use engenho_patch::IndexedSchema;
use engenho_patch::managed::Conversion;
use engenho_strategy::Strategy;
use parking_lot::Mutex;
use serde_json::Value;

use super::{convert, custom};
use crate::context::Context;
use crate::protocol::status::Status;

/// Maximum number of webhook calls for one attempt at a write. Each version in managedFields needs up to six.
const CALLS_MAX: usize = 96;

/// The hash of an object and of the apiVersion that it is converted to.
type Key = [u8; 32];

/// The webhook's conversions for one attempt at a write.
#[derive(Default)]
pub(crate) struct WebhookConversions {
    done: BTreeMap<Key, Value>,
    /// The first object that the last run could not convert, with the desired apiVersion.
    lacking: Mutex<Option<(Key, Value, String)>>,
    failure: Option<String>,
}

impl WebhookConversions {
    /// Returns whether the last run of the field manager has to be repeated after [`Self::fetch`].
    pub(crate) fn is_lacking(&self) -> bool {
        self.lacking.lock().is_some()
    }

    /// Returns the error of a failed call. Later runs match fields by name, which must not decide on removing one.
    pub(crate) fn failure(&self) -> Option<&str> {
        self.failure.as_deref()
    }

    /// Fails unless the last run had all its conversions.
    pub(crate) fn check(&self) -> Result<(), Status> {
        match self.failure() {
            Some(failure) => Err(Status::untyped(failure)),
            None if self.is_lacking() => Err(Status::internal("the conversion webhook has not been called")),
            None => Ok(()),
        }
    }

    /// Calls the webhook for the conversion that is lacking.
    pub(crate) async fn fetch(&mut self, context: &Context) {
        let Some((key, object, to)) = self.lacking.get_mut().take() else {
            return;
        };
        if self.done.len() >= CALLS_MAX {
            self.failure = Some(format!(
                "metadata.managedFields needs more than {CALLS_MAX} calls to the conversion webhook; remove the entries of unused versions"
            ));
            return;
        }
        // An update goes on without the webhook, and needs time for that.
        match tokio::time::timeout(context.time_left() / 2, custom::unpruned(context, object, &to)).await {
            Ok(Ok(converted)) => drop(self.done.insert(key, converted)),
            Ok(Err(status)) => self.failure = Some(status.message),
            Err(_) => self.failure = Some(format!("conversion webhook timed out converting to {to}")),
        }
    }

    fn get(&self, object: Value, to: &str) -> Option<Value> {
        // The zero value, with which a new object is compared, has no metadata and nothing to convert.
        if self.failure.is_some() || object["apiVersion"] == to || object["metadata"].is_null() {
            return Some(object);
        }
        let key: Key = blake3::hash(format!("{object}{to}").as_bytes()).into();
        let found = self.done.get(&key).cloned();
        if found.is_none() {
            self.lacking.lock().get_or_insert((key, object, to.to_owned()));
        }
        found
    }
}

/// The versions of a request's kind.
#[derive(Clone, Copy)]
pub(super) struct Versions<'a> {
    pub context: &'a Context,
    pub webhook: &'a WebhookConversions,
}

impl<'a> Versions<'a> {
    /// Converts a custom resource. Nothing is pruned, because the result may be converted back and stored.
    fn custom(&self, definition: &'a Definition, object: &Value, to: &str) -> Option<(Value, IndexedSchema<'a>)> {
        let version = definition.version(to.strip_prefix(definition.group.as_str())?.strip_prefix('/')?)?;
        let schema = Schema::new(&version.published.as_ref()?.node).into();
        let mut object = object.clone();
        if custom::is_read_by_webhook(self.context) && object["apiVersion"] != to {
            // As upstream, every conversion leads through the requested version.
            let requested = self.webhook.get(object, &self.context.resource.api_version())?;
            object = self.webhook.get(requested, to)?;
        }
        object.as_object_mut()?.insert("apiVersion".to_owned(), to.into());
        Some((object, schema))
    }

    /// Returns the built-in resource that serves the request's objects in `api_version`. As upstream, it must be in
    /// the same group, so the two Event APIs drop each other's managers.
    fn builtin(&self, api_version: &str) -> Option<&'a Resource> {
        let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
        let requested = &self.context.resource;
        // The entries from before an upgrade name the beta version of a gated kind, which has the same fields.
        let was_served = gated::find(group, &requested.plural).is_some_and(|kind| kind.beta == version);
        let version = if was_served { &*requested.version } else { version };
        let found: &Resource = self.context.catalog.resource(group, version, &requested.plural)?;
        (found.group == requested.group).then_some(found)
    }
}

impl<'a> Conversion<IndexedSchema<'a>> for Versions<'a> {
    fn convert(&self, object: &Value, from: &str, to: &str) -> Option<(Value, IndexedSchema<'a>)> {
        if let Some((custom, _)) = self.context.custom_version() {
            return self.custom(&custom.definition, object, to);
        }
        let from = self.builtin(from)?;
        let to = self.builtin(to)?;
        // Upstream converts typed objects, which have their defaults and no nulls.
        let mut object = object.clone();
        Strategy::new(from, "", self.context.features()).default(&mut object);
        let converted = convert::from_storage(to, convert::to_storage(from, object));
        Some((converted, IndexedSchema::of(to)?))
    }
}
