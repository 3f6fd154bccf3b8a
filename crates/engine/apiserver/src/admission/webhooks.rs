//! MutatingAdmissionWebhook and ValidatingAdmissionWebhook admission.

mod review;

use std::time::Duration;

use engenho_admission::{Lookup, Plugin};
use engenho_cel::Bindings;
use engenho_patch::json_patch;
use futures_util::future::join_all;
use serde_json::{Value, json};

use review::ReviewVersion;

use super::lookup::StoreLookup;
use super::policies::{
    Attributes, CachingAuthorizer, Matched, by_rules, conditions_hold, in_namespace, selects_object, versions,
};
use super::reinvocation::Reinvocation;
use super::{active, annotation};
use crate::admission_config::webhook::Webhook;
use crate::base::random;
use crate::context::Context;
use crate::context::extension::{FailedCall, Write};
use crate::protocol::options::FieldValidation;
use crate::protocol::status::{GroupResource, Status};

/// Maximum size of a webhook's response.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Returns whether a webhook may match the request. If so, the caller reads linearizably first: other admission can be
/// retried after a stale read, but a webhook should be called only once.
pub(crate) fn may_call_webhooks(context: &Context) -> Result<bool, Status> {
    let resource = &context.resource;
    let about = |webhook: &std::sync::Arc<Webhook>| webhook.concerns(&resource.group, &resource.plural);
    Ok(
        active::mutating_webhooks(context)?.iter().any(about)
            || active::validating_webhooks(context)?.iter().any(about),
    )
}

/// Failure or denial of a webhook.
enum Failure {
    /// The call failed or the response is invalid. The failure policy applies.
    Call(String),
    /// The webhook denied the request, or its response cannot be applied. The failure policy does not apply.
    Refused(Status),
}

/// The objects of a request, converted to the version that a webhook matched.
struct VersionedAttributes<'a> {
    matched: Matched<'a>,
    object: Value,
    old: Value,
}

/// Returns the objects in the webhook's version; `None` if the webhook does not match the request.
async fn versioned<'a>(
    webhook: &Webhook,
    attributes: &Attributes<'a>,
) -> Result<Option<VersionedAttributes<'a>>, Status> {
    let Some(matched) = matches(webhook, attributes)? else {
        return Ok(None);
    };
    let (object, old) = versions::to_matched(attributes, &matched).await?;
    let versioned = VersionedAttributes { matched, object, old };
    Ok(holds(webhook, attributes, &versioned).await?.then_some(versioned))
}

/// Matches the request against a webhook's rules and selectors.
fn matches<'a>(webhook: &Webhook, attributes: &Attributes<'a>) -> Result<Option<Matched<'a>>, Status> {
    let namespace = || {
        let name = attributes.namespace();
        let found = StoreLookup(attributes.context).get("", "namespaces", "", name)?;
        found.ok_or_else(|| {
            let namespaces = GroupResource {
                group: "",
                resource: "namespaces",
            };
            Status::not_found(namespaces, name)
        })
    };
    let inside = in_namespace(&webhook.namespace_selector, attributes, &namespace);
    if matches!(inside, Ok(false)) || !selects_object(&webhook.object_selector, attributes) {
        return Ok(None);
    }
    let matched = by_rules(&webhook.rules, !webhook.equivalent, attributes);
    match inside {
        Err(status) if matched.is_some() => Err(status),
        _ => Ok(matched),
    }
}

/// Evaluates a webhook's `matchConditions`.
async fn holds(
    webhook: &Webhook,
    attributes: &Attributes<'_>,
    versioned: &VersionedAttributes<'_>,
) -> Result<bool, Status> {
    if webhook.conditions.is_empty() {
        return Ok(true);
    }
    let context = attributes.context;
    let requested = attributes.requested();
    let request = attributes.request(&requested, &versioned.matched.kind);
    let authorizer = CachingAuthorizer::new(context);
    let evaluate = || {
        let bindings = Bindings::new()
            .with("object", &versioned.object)
            .with("oldObject", &versioned.old)
            .with("request", &request)
            .with("namespaceObject", &Value::Null)
            .with_authorizer(&authorizer, attributes.check());
        conditions_hold(&webhook.conditions, !webhook.ignores_failure, &bindings)
    };
    let held = authorizer.settle(evaluate).await;
    held.map_err(|error| Status::forbidden(context.gr(), attributes.name, &error))
}

/// Sends an AdmissionReview to a webhook.
async fn call(
    webhook: &Webhook,
    attributes: &Attributes<'_>,
    versioned: &VersionedAttributes<'_>,
    mutating: bool,
) -> Result<review::AdmissionResponse, Failure> {
    let context = attributes.context;
    let server = &context.server;
    if attributes.dry_run && webhook.side_effects {
        let text = format!("admission webhook {:?} does not support dry run", webhook.name);
        return Err(Failure::Refused(Status::bad_request(text)));
    }
    let version = ReviewVersion::choose(&webhook.review_versions).map_err(Failure::Call)?;
    let uid = random::uuid(&*server.deps.entropy);
    let mut request = attributes.request(&versioned.matched.resource, &versioned.matched.kind);
    request["uid"] = uid.as_str().into();
    request["object"] = versioned.object.clone();
    request["oldObject"] = versioned.old.clone();
    let review = version.wrap(request);
    let timeout = webhook.timeout.min(context.time_left());
    let result = webhook
        .client
        .post(&server.egress(), &review, timeout, RESPONSE_BYTES_MAX)
        .await;
    let result = result.map_err(|reason| Failure::Call(format!("failed to call webhook: {reason}")))?;
    let response = review::read(version, &uid, mutating, &result).map_err(Failure::Call)?;
    for (key, value) in &response.annotations {
        context.annotate(format!("{}/{key}", webhook.name), value.clone());
    }
    for warning in &response.warnings {
        context.warn(warning);
    }
    if response.allowed {
        return Ok(response);
    }
    Err(Failure::Refused(review::denial(&webhook.name, &response.status)))
}

/// Returns whether the request proceeds after a failed call, by the failure policy or an extension's exception to it.
fn fails_open(webhook: &Webhook, attributes: &Attributes<'_>) -> bool {
    let context = attributes.context;
    let write = Write {
        context,
        old: Some(attributes.old).filter(|old| !old.is_null()),
        dry_run: attributes.dry_run,
    };
    let call = FailedCall {
        service: webhook.client.service(),
        fails_open: webhook.ignores_failure,
        info: &context.info,
        object: attributes.object,
    };
    let admitters = &context.server.deps.options.extensions.admitters;
    call.fails_open != admitters.iter().any(|one| one.inverts_failure_policy(&write, &call))
}

/// Applies the webhook's failure policy. `failed_open` is the key of the audit annotation for an ignored failure.
fn apply_failure_policy(
    webhook: &Webhook,
    attributes: &Attributes<'_>,
    failure: Failure,
    failed_open: String,
) -> Result<(), Status> {
    let context = attributes.context;
    match failure {
        Failure::Call(reason) => {
            let text = format!("failed calling webhook {:?}: {reason}", webhook.name);
            if !fails_open(webhook, attributes) {
                return Err(Status::internal(text));
            }
            tracing::warn!(error = %text, "failed to call admission webhook; failing open");
            context.annotate(failed_open, webhook.name.clone());
            if context.time_left() == Duration::ZERO {
                return Err(Status::allotted_timeout());
            }
            Ok(())
        }
        Failure::Refused(status) => Err(status),
    }
}

/// Calls the mutating webhooks in order.
pub(super) async fn mutate(
    attributes: &Attributes<'_>,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    let context = attributes.context;
    if !context.admits_with(Plugin::MutatingAdmissionWebhook) {
        return Ok(());
    }
    let webhooks = active::mutating_webhooks(context)?;
    let round = reinvocation.round();
    for (i, webhook) in webhooks.iter().enumerate() {
        let changed = {
            let now = Attributes {
                object: &*object,
                ..*attributes
            };
            let Some(versioned) = versioned(webhook, &now).await? else {
                continue;
            };
            if !reinvocation.is_due(&webhook.uid) {
                continue;
            }
            let called = Box::pin(change(webhook, &now, &versioned, (round, i))).await;
            let mutated = matches!(&called, Ok(Some(changed)) if changed.mutated);
            let note = annotation::encode(&[
                ("configuration", json!(webhook.configuration)),
                ("webhook", json!(webhook.name)),
                ("mutated", json!(mutated)),
            ]);
            let key = format!("mutation.webhook.admission.k8s.io/round_{round}_index_{i}");
            context.annotate(key, note);
            if mutated {
                reinvocation.record_change();
            }
            if webhook.reinvoked {
                reinvocation.record_call(webhook.uid.clone());
            }
            match called {
                Ok(changed) => changed,
                Err(failure) => {
                    let key = format!("failed-open.mutation.webhook.admission.k8s.io/round_{round}_index_{i}");
                    apply_failure_policy(webhook, &now, failure, key)?;
                    None
                }
            }
        };
        if let Some(changed) = changed {
            *object = changed.object;
        }
    }
    Ok(())
}

/// The object after a webhook's patch.
struct Changed {
    object: Value,
    mutated: bool,
}

/// Calls a mutating webhook and applies its patch.
async fn change(
    webhook: &Webhook,
    attributes: &Attributes<'_>,
    versioned: &VersionedAttributes<'_>,
    (round, index): (usize, usize),
) -> Result<Option<Changed>, Failure> {
    let response = call(webhook, attributes, versioned, true).await?;
    if response.patch.is_empty() {
        return Ok(None);
    }
    let patch = json_patch::parse(&response.patch)
        .map_err(|error| Failure::Call(format!("received undecodable patch in webhook response: {error}")))?;
    if patch.is_empty() {
        return Ok(None);
    }
    let internal = |text: String| Failure::Refused(Status::internal(text));
    if versioned.object.is_null() {
        return Err(internal(format!(
            "admission webhook {:?} attempted to modify the object, which is not supported for this operation",
            webhook.name
        )));
    }
    if response.patch_type != "JSONPatch" {
        let text = format!("unsupported patch type {:?}", response.patch_type);
        return Err(Failure::Call(text));
    }
    let patched = patch
        .apply(versioned.object.clone())
        .map_err(|error| internal(error.to_string()))?;
    let context = attributes.context;
    let matched = &versioned.matched;
    let mut object = versions::decode(attributes, matched, patched.to_string(), FieldValidation::Ignore)
        .map_err(|status| internal(status.message))?;
    let mutated = object != versioned.object;
    // The patch has content of the object, such as a Secret's data.
    if context.audits_requests() {
        let note = annotation::encode(&[
            ("configuration", json!(webhook.configuration)),
            ("webhook", json!(webhook.name)),
            ("patch", serde_json::from_slice(&response.patch).unwrap_or_default()),
            ("patchType", json!(response.patch_type)),
        ]);
        let key = format!("patch.webhook.admission.k8s.io/round_{round}_index_{index}");
        context.annotate(key, note);
    }
    versions::default(attributes, matched, &mut object);
    let object = versions::to_requested(attributes, matched, object)
        .await
        .map_err(|status| internal(status.message))?;
    Ok(Some(Changed { object, mutated }))
}

/// Calls the validating webhooks concurrently. Returns the first denial.
pub(super) async fn validate(attributes: &Attributes<'_>) -> Result<(), Status> {
    let context = attributes.context;
    if !context.admits_with(Plugin::ValidatingAdmissionWebhook) {
        return Ok(());
    }
    let webhooks = active::validating_webhooks(context)?;
    let mut matching = Vec::new();
    for webhook in webhooks.iter() {
        if let Some(versioned) = versioned(webhook, attributes).await? {
            matching.push((webhook, versioned));
        }
    }
    if matching.is_empty() {
        return Ok(());
    }
    let calls = matching.iter().enumerate().map(|(i, (webhook, versioned))| async move {
        match call(webhook, attributes, versioned, false).await {
            Ok(_) => Ok(()),
            Err(failure) => {
                let key = format!("failed-open.validating.webhook.admission.k8s.io/round_0_index_{i}");
                apply_failure_policy(webhook, attributes, failure, key)
            }
        }
    });
    join_all(calls).await.into_iter().collect()
}
