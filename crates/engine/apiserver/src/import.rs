//! Preparation of another cluster's objects for the store, without admission and without a new identity.

use std::sync::Arc;

use bytes::Bytes;
use engenho_apimachinery::storage_key;
use engenho_catalog::Resource;
use engenho_validation::Validator;
use serde_json::Value;

use crate::base::{object, random};
use crate::context::Context;
use crate::context::extension::Loopback;
use crate::protocol::codec::{self, Expected, Format};
use crate::protocol::negotiate::Output;
use crate::protocol::options::FieldValidation;
use crate::protocol::request::RequestInfo;
use crate::protocol::status::Status;
use crate::registry::validate::meta;
use crate::storage::TxnExtras;
pub use crate::strategy::services::{NODE_PORT_KEYS, NODE_PORTS};
use crate::strategy::{self, convert};

/// The storage key that exists while an import holds the controllers back.
pub const HOLD_KEY: &str = storage_key::IMPORT_HOLD;

/// An object that is ready to be stored.
pub struct Prepared {
    /// The object in its storage form.
    pub object: Value,
    /// The allocations to commit with it.
    pub allocations: TxnExtras,
    /// The dropped fields, and the rules for new objects that this one breaks.
    pub warnings: Vec<String>,
}

/// Decodes, defaults and validates an object, and allocates its cluster IPs and node ports. No webhook is called, so a
/// custom resource with a conversion webhook stays in the version of `resource`.
pub fn prepare(server: &Loopback, resource: &Arc<Resource>, json: &Bytes) -> Result<Prepared, Status> {
    let mut context = context(server, resource);
    let (expected, catalog, mut warnings) = (Expected::of(resource), &context.catalog, Vec::new());
    let unknown = FieldValidation::Warn;
    let mut object = match context.custom_version() {
        Some((custom, version)) => {
            let schema = (&*custom.definition, version);
            codec::decode_custom(json, Format::Json, &expected, catalog, schema, unknown, &mut warnings)?
        }
        None => codec::decode_object(json, Format::Json, &expected, catalog, unknown, &mut warnings)?,
    };
    context.info.namespace = object::namespace(&object).to_owned();
    strategy::default(&context, &mut object);
    context.strategy("").canonicalize(&mut object);
    object::remove_meta(&mut object, "selfLink");
    if object::uid(&object).is_empty() {
        object::set_meta(&mut object, "uid", random::uuid(&*server.0.deps.entropy));
    }
    if object::meta(&object, "creationTimestamp").is_empty() {
        object::set_meta(&mut object, "creationTimestamp", context.now());
    }
    let allocations = match (&*resource.group, &*resource.plural) {
        // The source may have had any node port range.
        ("", "services") => strategy::services::create(&context, &mut object, strategy::services::ALL_PORTS)?,
        _ => strategy::hooks(resource).begin_create(&context, &mut object)?,
    };
    warnings.extend(validate(&context, &object)?);
    match context.custom_version() {
        Some((custom, _)) if custom.converter.is_some() => {}
        Some((custom, _)) => custom.definition.write(&mut object),
        None => object = convert::to_storage(resource, object),
    }
    Ok(Prepared {
        object,
        allocations,
        warnings,
    })
}

/// Returns the writes that release the allocations of a stored object.
pub fn release(server: &Loopback, resource: &Arc<Resource>, stored: &Value) -> Result<TxnExtras, Status> {
    strategy::hooks(resource).release(&context(server, resource), stored)
}

/// Fails for an object that no cluster would keep. Returns a warning for one that may be older than a rule.
fn validate(context: &Context, object: &Value) -> Result<Option<String>, Status> {
    let (resource, name) = (&context.resource, object::name(object));
    let errors = meta::validate(object, resource, context.features());
    if !errors.is_empty() {
        return Err(context.invalid(name, &errors));
    }
    let (errors, is_tolerated) = match context.custom_version() {
        Some((custom, version)) => (
            engenho_crd::instance::create(&custom.definition, version, object).errors,
            !custom.is_bundled,
        ),
        None => {
            let (group, version, plural) = (&*resource.group, &*resource.version, &*resource.plural);
            let validator = Validator::new(context.features());
            let object = context.strategy("").for_validation(object);
            let errors = validator.create(group, version, plural, &object);
            let is_valid = errors.is_empty() || validator.update(group, version, plural, &object, &object).is_empty();
            (errors, is_valid)
        }
    };
    match (errors.is_empty(), is_tolerated) {
        (true, _) => Ok(None),
        (false, true) => Ok(Some(format!(
            "imported, although a new object like it would be refused: {}",
            context.invalid(name, &errors).message
        ))),
        (false, false) => Err(context.invalid(name, &errors)),
    }
}

fn context(server: &Loopback, resource: &Arc<Resource>) -> Context {
    let served = server.0.served();
    Context {
        server: Arc::clone(&server.0),
        catalog: Arc::clone(&served.catalog),
        served,
        info: RequestInfo::default(),
        identity: Default::default(),
        storage_override: None,
        resource: Arc::clone(resource),
        method: http::Method::POST,
        headers: Default::default(),
        uri: Default::default(),
        peer: None,
        output: Output::JSON,
        body: Default::default(),
        upgrade: Default::default(),
        deadline: tokio::time::Instant::now(),
        warnings: Default::default(),
        annotations: Default::default(),
        audited: None,
        stale: Default::default(),
        behind: Default::default(),
        pod_security: Default::default(),
        withholds_tokens: false,
    }
}
