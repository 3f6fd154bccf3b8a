//! `/scale`: the replica count of a workload as an autoscaling/v1 Scale.

use engenho_patch::managed::{FieldManager, ScaleFields};
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::decode::body_of;
use super::verbs::patch::{Patch, PatchRequest};
use crate::base::object;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::codec::{self, Expected};
use crate::protocol::options::WriteOptions;
use crate::protocol::status::{GroupResource, Status};
use crate::registry::update::{self, Input, Plan};
use crate::registry::{self, scale};
use crate::strategy::ownership::Ownership;
use crate::strategy::{custom, fields};

const SUBRESOURCE: &str = "scale";
const SCALE: Expected<'static> = Expected {
    group: "autoscaling",
    version: "v1",
    kind: "Scale",
};

pub(super) async fn handle(context: &Context) -> Result<Response<Body>, Status> {
    match context.info.verb.as_str() {
        "get" => get(context).await,
        "update" => put(context).await,
        _ => patch(context).await,
    }
}

async fn get(context: &Context) -> Result<Response<Body>, Status> {
    let name = context.info.path_name.as_str();
    context.prepare_read(None).await?;
    let stored = context.storage().get(&context.key(name))?;
    let stored = stored.ok_or_else(|| context.not_found(name))?;
    let object = custom::served(context, &stored.bytes).await?;
    context.scale(StatusCode::OK, &scale::get(context, &object)?)
}

async fn put(context: &Context) -> Result<Response<Body>, Status> {
    let name = context.info.path_name.as_str();
    let options = WriteOptions::read(&context.info.query, &context.headers, "UpdateOptions", false)?;
    let sent = body_of(context, SCALE.group, SCALE.version, SCALE.kind).await?;
    registry::check_name(name, &sent)?;
    registry::check_namespace(context, &sent)?;
    change(context, &options, None, |current, _| {
        update::check_uid(context, name, object::uid(&sent), object::uid(current))?;
        Ok(sent.clone())
    })
    .await
}

async fn patch(context: &Context) -> Result<Response<Body>, Status> {
    let name = context.info.path_name.as_str();
    let request = PatchRequest::read(context).await?;
    let schema = SCALE.schema(&context.catalog);
    let schema = schema.ok_or_else(|| Status::internal("the catalog has no schema of Scale"))?;
    let config = match &request.patch {
        Patch::Apply(config) => Some(config),
        _ => None,
    };
    change(context, &request.options, config, |current, live| {
        let mut patched = match config {
            // Conflicts are found among the managers of the parent object, if one owns the replica count.
            Some(config) => {
                let api_version = SCALE.api_version();
                let manager = FieldManager::new(schema, &api_version, SCALE.kind);
                let force =
                    request.options.force == Some(true) || context.resource.is_custom() || has_replicas_owner(live);
                let applied = manager.apply(Some(current), config, &request.options.manager, force, &context.now());
                applied.map_err(|error| fields::refusal(&error))?.object
            }
            None => request.patch.apply(current, Some(schema))?,
        };
        request.decode_builtin(context, &mut patched, &SCALE, Some(schema))?;
        registry::check_namespace(context, &patched)?;
        registry::check_name(name, &patched)?;
        check_patched_uid(context, &patched, current)?;
        Ok(patched)
    })
    .await
}

/// Returns whether a manager owns the replica count of a built-in workload.
fn has_replicas_owner(live: &Value) -> bool {
    let api_version = engenho_patch::meta::api_version(live);
    let fields = ScaleFields::new(api_version, &[(api_version, &["spec", "replicas"])]);
    let entries = engenho_patch::meta::managed_fields(live);
    entries.is_some_and(|entries| fields.to_scale(entries).is_ok_and(|owners| !owners.is_empty()))
}

/// A uid in a patch of a Scale is a precondition.
fn check_patched_uid(context: &Context, patched: &Value, current: &Value) -> Result<(), Status> {
    let (wanted, stored) = (object::uid(patched), object::uid(current));
    if wanted.is_empty() || wanted == stored {
        return Ok(());
    }
    let resource = format!("{}/{SUBRESOURCE}", context.resource.plural);
    let resource = GroupResource {
        resource: &resource,
        ..context.gr()
    };
    let text = format!("Precondition failed: UID in precondition: {wanted}, UID in object meta: {stored}");
    Err(Status::conflict(resource, object::name(current), &text))
}

/// Updates the object with the Scale that `make` derives from the current Scale and object. `config` is the applied
/// configuration of a server-side apply.
async fn change(
    context: &Context,
    options: &WriteOptions,
    config: Option<&Value>,
    make: impl Fn(&Value, &Value) -> Result<Value, Status> + Sync,
) -> Result<Response<Body>, Status> {
    let name = context.info.path_name.as_str();
    let plan = Plan {
        name,
        subresource: SUBRESOURCE,
        options,
        create: false,
        input: Input::Scale,
        needs_managed_fields: true,
    };
    let (_, stored) = update::run(context, &plan, &mut |live, ownership| {
        let live = live.ok_or_else(|| context.not_found(name))?;
        let mut wanted = make(&scale::view(context, live)?, live)?;
        codec::drop_nulls(&mut wanted);
        let mut new = live.clone();
        scale::put(context, &mut new, &wanted, live)?;
        object::set_meta(&mut new, "resourceVersion", object::resource_version(&wanted));
        match config.filter(|config| !config["spec"]["replicas"].is_null()) {
            Some(config) => {
                let managed = apply_replicas(context, ownership, options, config, live)?;
                object::set_meta(&mut new, "managedFields", managed);
            }
            None => new = ownership.update(context, Some(live), new, options),
        }
        forget_times(&mut new);
        Ok(new)
    })
    .await?;
    context.scale(StatusCode::OK, &scale::view(context, &stored.into_value()?)?)
}

/// Returns the object's managed fields after an apply of the replica count in the Scale `config`.
fn apply_replicas(
    context: &Context,
    ownership: &mut Ownership,
    options: &WriteOptions,
    config: &Value,
    live: &Value,
) -> Result<Value, Status> {
    let mut own =
        json!({"apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": {"name": object::name(live)}});
    scale::put(context, &mut own, config, live)?;
    let mut applied = ownership.apply(context, Some(live), &own, options)?;
    Ok(object::remove_meta(&mut applied, "managedFields").unwrap_or_else(|| json!([])))
}

/// Removes the timestamps of the `scale` entries in `managedFields`, which therefore sort first within their operation.
fn forget_times(object: &mut Value) {
    let entries = object
        .pointer_mut("/metadata/managedFields")
        .and_then(Value::as_array_mut);
    let Some(entries) = entries else { return };
    for entry in entries.iter_mut().filter(|entry| entry["subresource"] == "scale") {
        if let Some(entry) = entry.as_object_mut() {
            entry.remove("time");
        }
    }
    let order = |entry: &Value| {
        let time = entry["time"].as_str().unwrap_or_default();
        (
            entry["operation"] != "Apply",
            time.to_owned(),
            entry["manager"].as_str().map(str::to_owned),
        )
    };
    entries.sort_by_key(order);
}
