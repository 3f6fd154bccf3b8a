//! Pod Security admission: enforces the Pod Security Standards that a namespace's labels select.

use std::time::{Duration, Instant};

use engenho_admission::{Lookup, Operation};
use engenho_podsecurity::{
    Config, NAMESPACE_POD_CHECK_TIMEOUT_MS, Outcome, PODS_NOT_LISTED, Policy, Request, Target, check_pods,
    create_namespace, evaluate_pod, evaluate_template, update_namespace,
};
use serde_json::Value;

use super::lookup::StoreLookup;
use crate::base::object;
use crate::context::Context;
use crate::protocol::status::Status;

/// Checks a create or update, and records warnings and audit annotations.
pub(super) fn check(
    context: &Context,
    operation: Operation,
    subresource: &str,
    object: &Value,
    old: Option<&Value>,
) -> Result<(), Status> {
    let resource = &context.resource;
    if operation == Operation::Delete {
        return Ok(());
    }
    let Some(target) = Target::of(&resource.group, &resource.plural, subresource) else {
        return Ok(());
    };
    let configured = context.server.deps.options.pod_security.as_ref();
    let config = configured.map(|config| config.borrow().clone()).unwrap_or_default();
    if matches!(target, Target::Namespace) {
        return namespace(context, &config, object, old);
    }
    let Some(namespace) = StoreLookup(context).get_shared("", "namespaces", "", &context.info.namespace)? else {
        return Ok(());
    };
    let request = Request {
        namespace: &context.info.namespace,
        labels: &namespace["metadata"]["labels"],
        username: &context.identity.user,
    };
    let version = context.features().version();
    let outcome = match target {
        Target::Template(path) => {
            evaluate_template(version, &config, &request, object.pointer(path).unwrap_or(&Value::Null))
        }
        _ => evaluate_pod(version, &config, &request, object, old),
    };
    let labels = [
        if operation == Operation::Create {
            "create"
        } else {
            "update"
        },
        if target == Target::Pod { "pod" } else { "controller" },
        subresource,
    ];
    let counted = context.pod_security.lock().replace(outcome.clone());
    if counted.as_ref() != Some(&outcome) {
        let (policy, _) = Policy::from_labels(request.labels, &config.defaults);
        let metrics = &context.server.metrics.pod_security;
        metrics.record(labels, version, &policy, &outcome);
    }
    let Outcome {
        denied,
        warnings,
        audit,
    } = outcome;
    for (key, value) in audit {
        context.annotate(key.to_owned(), value);
    }
    if let Some(message) = denied {
        return Err(Status::forbidden(context.gr(), object::name(object), &message));
    }
    for warning in warnings {
        context.warn(warning);
    }
    Ok(())
}

/// Validates the Pod Security labels of a Namespace. If they become stricter, warns about existing pods that violate
/// them.
fn namespace(context: &Context, config: &Config, new: &Value, old: Option<&Value>) -> Result<(), Status> {
    let (name, labels) = (object::name(new), &new["metadata"]["labels"]);
    let Some(old) = old else {
        let warnings = create_namespace(config, name, labels).map_err(|errors| context.invalid(name, &errors))?;
        warnings.into_iter().for_each(|warning| context.warn(warning));
        return Ok(());
    };
    let update = update_namespace(config, name, labels, &old["metadata"]["labels"])
        .map_err(|errors| context.invalid(name, &errors))?;
    update.warnings.into_iter().for_each(|warning| context.warn(warning));
    let Some(enforce) = update.check else { return Ok(()) };
    let Ok(pods) = StoreLookup(context).list("", "pods", name) else {
        context.warn(PODS_NOT_LISTED);
        return Ok(());
    };
    let begun = Instant::now();
    let in_time = || begun.elapsed() < Duration::from_millis(NAMESPACE_POD_CHECK_TIMEOUT_MS);
    for warning in check_pods(context.features().version(), config, name, enforce, &pods, in_time) {
        context.warn(warning);
    }
    Ok(())
}
