//! The `binding` and `eviction` subresources of pods.

use engenho_apimachinery::json;
use engenho_features::{Feature, Features};
use engenho_strategy::binding;
use engenho_validation::Validator;
use http::Response;
use serde_json::Value;

use super::decode::body_of;
use crate::admission::Admission;
use crate::base::object;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::options::WriteOptions;
use crate::protocol::status::{GroupResource, Status};
use crate::registry::delete::{self, Reason};
use crate::registry::delete_options::DeleteOptions;
use crate::registry::ensure_namespace;
use crate::registry::update::{self, Input, Plan};

/// Serves a POST to `pods/NAME/binding`.
pub(super) async fn create_binding(context: &Context) -> Result<Response<Body>, Status> {
    let (binding, options) = read_admitted(context, "", "Binding").await?;
    bind(context, &binding, &options).await
}

/// Assigns the pod that an admitted Binding names to a node.
pub(super) async fn bind(context: &Context, binding: &Value, options: &WriteOptions) -> Result<Response<Body>, Status> {
    let name = object::name(binding);
    let errors = Validator::new(context.features()).create("", "v1", "bindings", binding);
    if !errors.is_empty() {
        // Upstream returns these as a plain error, which becomes a 500.
        let texts: Vec<String> = errors
            .iter()
            .map(|error| format!("{}: {}", error.field, error.message))
            .collect();
        return Err(Status::untyped(match texts.as_slice() {
            [only] => only.clone(),
            _ => format!("[{}]", texts.join(", ")),
        }));
    }
    let pods = context
        .for_resource("", "v1", "pods")
        .ok_or_else(Status::no_such_resource)?;
    let plan = Plan {
        name,
        subresource: "binding",
        options,
        create: false,
        input: Input::Admitted,
        needs_managed_fields: false,
    };
    let now = context.now();
    update::run(&pods, &plan, &mut |live, _| {
        let mut pod = live.cloned().unwrap_or_default();
        let resource = GroupResource {
            group: "",
            resource: "pods/binding",
        };
        binding::bind(&mut pod, binding, &now).map_err(|text| Status::conflict(resource, name, &text))?;
        complete_binding(&mut pod, binding, context.features());
        Ok(pod)
    })
    .await?;
    Ok(context.created())
}

/// Clears the bound pod's nomination and copies the Binding's labels, if their feature gates are on.
fn complete_binding(pod: &mut Value, binding: &Value, features: Features) {
    if features.enabled(Feature::ClearingNominatedNodeNameAfterBinding)
        && let Some(Value::Object(status)) = pod.get_mut("status")
    {
        status.remove("nominatedNodeName");
    }
    if features.enabled(Feature::PodTopologyLabelsAdmission) {
        for (key, value) in json::fields(&binding["metadata"]["labels"]) {
            if let Some(labels) = json::ensure_object(&mut pod["metadata"], "labels") {
                json::set(labels, key, value.clone());
            }
        }
    }
}

/// Serves a POST to `pods/NAME/eviction`: deletes the pod if its PodDisruptionBudget allows it.
pub(super) async fn evict(context: &Context) -> Result<Response<Body>, Status> {
    context.prepare_read(None).await?;
    let (eviction, options) = read_admitted(context, "policy", "Eviction").await?;
    let options = DeleteOptions::of_eviction(&eviction["deleteOptions"], options.dry_run)?;
    delete::delete(context, &context.info.path_name, &options, Reason::Eviction).await?;
    Ok(context.created())
}

/// Decodes and admits the object that is posted to a subresource of a pod.
async fn read_admitted(context: &Context, group: &str, kind: &str) -> Result<(Value, WriteOptions), Status> {
    let info = &context.info;
    let options = WriteOptions::read(&info.query, &context.headers, "CreateOptions", false)?;
    let mut body = body_of(context, group, "v1", kind).await?;
    ensure_namespace(context, &mut body)?;
    let admission = Admission::post(context, &info.subresource, &info.path_name, options.dry_run);
    admission.mutate(&mut body, None).await?;
    if object::name(&body) != info.path_name {
        return Err(Status::bad_request(format!(
            "name in URL does not match name in {kind} object"
        )));
    }
    admission.validate(&body, None).await?;
    Ok((body, options))
}
