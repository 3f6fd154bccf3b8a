//! Create-only resources that are never stored: SubjectAccessReview, TokenReview, the other reviews, and `bindings`.

use engenho_validation::Validator;
use http::{Response, StatusCode};
use serde_json::{Value, json};

use super::{decode, pods, token_review};
use crate::admission::Admission;
use crate::authorizer::{Identity, read_attributes, selector_errors};
use crate::base::object;
use crate::context::Context;
use crate::protocol::body::Body;
use crate::protocol::codec::{self, Expected};
use crate::protocol::options::WriteOptions;
use crate::protocol::status::Status;
use crate::registry::check_namespace;
use crate::strategy::fields;

/// Kind of review.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Review {
    /// SelfSubjectAccessReview: authorizes an action of the requesting user.
    SelfAccess,
    /// SubjectAccessReview and LocalSubjectAccessReview: authorize an action of any user.
    Access,
    /// SelfSubjectRulesReview: the user's rights in a namespace.
    SelfRules,
    /// SelfSubjectReview: the user's identity.
    SelfSubject,
    /// TokenReview: authenticates a bearer token.
    Token,
}

/// Serves a POST of a review.
pub(super) async fn create(context: &Context, kind: Review) -> Result<Response<Body>, Status> {
    let (mut review, options) = body(context).await?;
    review = fields::update(context, "", None, review, &options.manager, &context.now());
    let name = object::name(&review).to_owned();
    let admission = Admission::create(context, &name, options.dry_run);
    Box::pin(admission.mutate(&mut review, None)).await?;
    let status = evaluate(context, kind, &review).await?;
    Box::pin(admission.validate(&review, None)).await?;
    match kind {
        // These two return a new object instead of the one that was sent.
        Review::SelfRules => (review["metadata"], review["spec"]) = (json!({}), json!({})),
        Review::SelfSubject => review["metadata"] = json!({"creationTimestamp": context.now()}),
        Review::SelfAccess | Review::Access | Review::Token => {}
    }
    let meta = review["metadata"].as_object().cloned().unwrap_or_default();
    review["metadata"] = Value::Object(meta);
    review["status"] = status;
    context.object(StatusCode::CREATED, &review)
}

/// Serves a POST to `bindings`, the older form of `pods/NAME/binding`.
pub(super) async fn create_binding(context: &Context) -> Result<Response<Body>, Status> {
    let (mut binding, options) = body(context).await?;
    let name = object::name(&binding).to_owned();
    if name.is_empty() {
        return Err(Status::bad_request("Name parameter required."));
    }
    if let Some(reason) = engenho_validation::names::path_segment(&name).first() {
        return Err(Status::bad_request(format!(
            "Name parameter invalid: {name:?}: {reason}"
        )));
    }
    Admission::create(context, &name, options.dry_run)
        .review_with_extensions(&mut binding)
        .await?;
    pods::bind(context, &binding, &options).await
}

async fn body(context: &Context) -> Result<(Value, WriteOptions), Status> {
    let options = WriteOptions::read(&context.info.query, &context.headers, "CreateOptions", false)?;
    let bytes = context.read_body().await?;
    let format = codec::format(&context.headers)?;
    let mut review = decode::built_in(context, &bytes, format, &Expected::of(&context.resource), &options)?;
    context.audit_object(&review);
    for field in [
        "uid",
        "creationTimestamp",
        "deletionTimestamp",
        "deletionGracePeriodSeconds",
        "selfLink",
    ] {
        object::remove_meta(&mut review, field);
    }
    check_namespace(context, &review)?;
    if context.resource.namespaced {
        object::set_meta(&mut review, "namespace", context.info.namespace.as_str());
    } else {
        object::remove_meta(&mut review, "namespace");
    }
    Ok((review, options))
}

async fn evaluate(context: &Context, kind: Review, review: &Value) -> Result<Value, Status> {
    let authorizer = &context.server.deps.authorizer;
    let spec = &review["spec"];
    match kind {
        Review::SelfAccess => {
            check(context, review)?;
            Ok(decision(context, spec, context.identity.clone()).await)
        }
        Review::Access => {
            check(context, review)?;
            Ok(decision(context, spec, subject(spec)).await)
        }
        Review::SelfRules => {
            let namespace = spec["namespace"].as_str().unwrap_or_default();
            if namespace.is_empty() {
                return Err(Status::bad_request("no namespace on request"));
            }
            serde_json::to_value(authorizer.rules(&context.identity, namespace)).map_err(Status::internal)
        }
        Review::SelfSubject => Ok(json!({ "userInfo": user_info(&context.identity) })),
        Review::Token => token_review::evaluate(context, spec).await,
    }
}

/// Validates a review. As upstream, the 422 names no kind.
fn check(context: &Context, review: &Value) -> Result<(), Status> {
    let resource = &context.resource;
    let validator = Validator::new(context.features());
    let errors = validator.create(&resource.group, &resource.version, &resource.plural, review);
    if errors.is_empty() {
        return Ok(());
    }
    Err(Status::invalid(&resource.group, "", "", &errors))
}

fn subject(spec: &Value) -> Identity {
    let list = |v: &Value| {
        v.as_array()
            .into_iter()
            .flatten()
            .filter_map(|s| s.as_str().map(str::to_owned))
            .collect()
    };
    Identity {
        user: spec["user"].as_str().unwrap_or_default().into(),
        uid: spec["uid"].as_str().unwrap_or_default().into(),
        groups: list(&spec["groups"]),
        extra: spec["extra"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(k, v)| (k.to_lowercase(), list(v)))
            .collect(),
    }
}

async fn decision(context: &Context, spec: &Value, identity: Identity) -> Value {
    let attributes = read_attributes(spec, identity);
    let decision = context.server.deps.authorizer.authorize(&attributes).await;
    let mut status = json!({"allowed": decision.allowed()});
    if decision.verdict == crate::authorizer::Verdict::Deny {
        status["denied"] = true.into();
    }
    if !decision.reason.is_empty() {
        status["reason"] = decision.reason.into();
    }
    let errors: Vec<String> = decision.error.into_iter().chain(selector_errors(spec)).collect();
    if !errors.is_empty() {
        status["evaluationError"] = errors.join("; ").into();
    }
    status
}

/// Converts an identity to a UserInfo.
pub(crate) fn user_info(user: &Identity) -> Value {
    let mut info = json!({ "username": user.user });
    if !user.uid.is_empty() {
        info["uid"] = user.uid.as_str().into();
    }
    if !user.groups.is_empty() {
        info["groups"] = json!(user.groups);
    }
    if !user.extra.is_empty() {
        info["extra"] = json!(user.extra);
    }
    info
}
