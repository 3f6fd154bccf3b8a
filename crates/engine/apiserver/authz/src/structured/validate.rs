//! Validation and compilation of an AuthorizationConfiguration, with upstream's error messages.

use engenho_apimachinery::duration;
use engenho_validation::names;
use serde_json::json;

use super::conditions::{Compiler, MatchConditions};
use super::{
    AUTHORIZERS_MAX, AuthorizerConfig, AuthorizerDocument, AuthorizerKind, CONDITIONS_MAX, ConfigError, Document,
    FailurePolicy, ReviewVersion, ValidationContext, WebhookConfig, WebhookDocument,
};

/// The authorizer types, sorted by name.
const TYPES: [&str; 6] = ["ABAC", "AlwaysAllow", "AlwaysDeny", "Node", "RBAC", "Webhook"];
const SECOND_NS: i64 = 1_000_000_000;
/// Maximum webhook timeout.
const TIMEOUT_NS_MAX: i64 = 30 * SECOND_NS;
/// Default `authorizedTTL`.
const AUTHORIZED_NS: i64 = 5 * 60 * SECOND_NS;
/// Default `unauthorizedTTL`.
const UNAUTHORIZED_NS: i64 = 30 * SECOND_NS;

/// Collects formatted field errors.
#[derive(Default)]
struct ErrorList(Vec<String>);

impl ErrorList {
    fn invalid(&mut self, field: &str, value: &str, detail: &str) {
        self.0.push(format!("{field}: Invalid value: {value:?}: {detail}"));
    }

    fn required(&mut self, field: &str, detail: &str) {
        let colon = if detail.is_empty() { "" } else { ": " };
        self.0.push(format!("{field}: Required value{colon}{detail}"));
    }

    fn duplicate(&mut self, field: &str, value: &str) {
        self.0.push(format!("{field}: Duplicate value: {value:?}"));
    }

    fn unsupported(&mut self, field: &str, shown: &str, supported: &[&str]) {
        let supported: Vec<String> = supported.iter().map(|one| format!("{one:?}")).collect();
        let supported = supported.join(", ");
        self.0.push(format!(
            "{field}: Unsupported value: {shown}: supported values: {supported}"
        ));
    }
}

/// Compiles a document, or returns all of its validation errors.
pub(super) fn compile(
    document: &Document,
    context: ValidationContext<'_>,
) -> Result<Vec<AuthorizerConfig>, ConfigError> {
    let mut errors = ErrorList::default();
    let all = document.authorizers.as_deref().unwrap_or_default();
    if all.is_empty() {
        errors.required("authorizers", "at least one authorization mode must be defined");
    }
    if all.len() > AUTHORIZERS_MAX {
        errors.0.push(format!(
            "authorizers: Too many: {}: must have at most {AUTHORIZERS_MAX} items",
            all.len()
        ));
        return Err(ConfigError::Invalid { errors: errors.0 });
    }
    let compiler = Compiler::new();
    let (mut types, mut seen): (Vec<&str>, Vec<&str>) = (Vec::new(), Vec::new());
    let mut webhooks = Vec::new();
    for (at, one) in all.iter().enumerate() {
        let field = format!("authorizers[{at}]");
        let kind = one.kind.as_str();
        webhooks.push(None);
        if kind.is_empty() {
            errors.required(&format!("{field}.type"), "");
            continue;
        }
        if !TYPES.contains(&kind) {
            errors.unsupported(&format!("{field}.type"), &format!("{kind:?}"), &TYPES);
            continue;
        }
        if types.contains(&kind) && kind != "Webhook" {
            errors.duplicate(&format!("{field}.type"), kind);
            continue;
        }
        types.push(kind);
        name(&one.name, &format!("{field}.name"), &seen, &mut errors);
        seen.push(&one.name);
        match (&one.webhook, kind == "Webhook") {
            (None, true) => errors.required(&format!("{field}.webhook"), "required when type=Webhook"),
            (Some(_), false) => errors.invalid(
                &format!("{field}.webhook"),
                "non-null",
                "may only be specified when type=Webhook",
            ),
            (Some(document), true) => {
                let compiled = webhook(document, &field, &compiler, context, &mut errors);
                webhooks[at] = compiled;
            }
            (None, false) => {}
        }
    }
    if !errors.0.is_empty() {
        return Err(ConfigError::Invalid { errors: errors.0 });
    }
    all.iter().zip(webhooks).map(authorizer).collect()
}

fn authorizer(
    (document, webhook): (&AuthorizerDocument, Option<WebhookConfig>),
) -> Result<AuthorizerConfig, ConfigError> {
    let expected = document.kind.to_ascii_lowercase();
    if document.kind != "Webhook" && document.name != expected {
        return Err(ConfigError::Name {
            expected,
            kind: document.kind.clone(),
            found: document.name.clone(),
        });
    }
    let kind = match (document.kind.as_str(), webhook) {
        ("Node", _) => AuthorizerKind::Node,
        ("RBAC", _) => AuthorizerKind::Rbac,
        ("AlwaysAllow", _) => AuthorizerKind::AlwaysAllow,
        ("AlwaysDeny", _) => AuthorizerKind::AlwaysDeny,
        (_, Some(webhook)) => AuthorizerKind::Webhook(Box::new(webhook)),
        (_, None) if document.webhook.is_none() => return Err(ConfigError::Abac),
        (_, None) => {
            return Err(ConfigError::InCluster {
                name: document.name.clone(),
            });
        }
    };
    Ok(AuthorizerConfig {
        name: document.name.clone(),
        kind,
    })
}

fn name(name: &str, field: &str, seen: &[&str], errors: &mut ErrorList) {
    if name.is_empty() {
        return errors.required(field, "");
    }
    if seen.contains(&name) {
        return errors.duplicate(field, name);
    }
    let wrong = names::dns_subdomain(name);
    if !wrong.is_empty() {
        let detail = format!("authorizer name is invalid: {}", wrong.join(", "));
        errors.invalid(field, name, &detail);
    }
}

/// Validates and compiles a webhook. Returns `None` if `connectionInfo` is invalid or unsupported.
fn webhook(
    document: &WebhookDocument,
    field: &str,
    compiler: &Compiler,
    context: ValidationContext<'_>,
    errors: &mut ErrorList,
) -> Option<WebhookConfig> {
    let at = |name: &str| format!("{field}.{name}");
    let timeout = span(document.timeout.as_deref(), 0, &at("timeout"), errors);
    if timeout == 0 {
        errors.required(&at("timeout"), "");
    } else if !(0..=TIMEOUT_NS_MAX).contains(&timeout) {
        errors.invalid(&at("timeout"), &duration::format(timeout), "must be > 0s and <= 30s");
    }
    let mut ttl = |value: &Option<String>, default: i64, name: &str| {
        let found = span(value.as_deref(), default, &at(name), errors);
        if found < 0 {
            errors.invalid(&at(name), &duration::format(found), "must be > 0s");
        }
        found
    };
    let authorized = ttl(&document.authorized_ttl, AUTHORIZED_NS, "authorizedTTL");
    let unauthorized = ttl(&document.unauthorized_ttl, UNAUTHORIZED_NS, "unauthorizedTTL");

    let version = match document.subject_access_review_version.as_str() {
        "v1beta1" => ReviewVersion::V1beta1,
        "v1" => ReviewVersion::V1,
        "" => {
            errors.required(&at("subjectAccessReviewVersion"), "");
            ReviewVersion::V1
        }
        other => {
            errors.unsupported(
                &at("subjectAccessReviewVersion"),
                &format!("{other:?}"),
                &["v1", "v1beta1"],
            );
            ReviewVersion::V1
        }
    };
    let conditions = document.match_conditions.as_deref().unwrap_or_default();
    match document.match_condition_subject_access_review_version.as_str() {
        "v1" => {}
        "" if conditions.is_empty() => {}
        "" => errors.required(
            &at("matchConditionSubjectAccessReviewVersion"),
            "required if match conditions are specified",
        ),
        other => {
            let field = at("matchConditionSubjectAccessReviewVersion");
            errors.unsupported(&field, &format!("{other:?}"), &["v1"]);
        }
    }
    let failure_policy = match document.failure_policy.as_str() {
        "NoOpinion" => FailurePolicy::NoOpinion,
        "Deny" => FailurePolicy::Deny,
        "" => {
            errors.required(&at("failurePolicy"), "");
            FailurePolicy::Deny
        }
        other => {
            errors.unsupported(&at("failurePolicy"), &format!("{other:?}"), &["NoOpinion", "Deny"]);
            FailurePolicy::Deny
        }
    };
    let kubeconfig = connection(document, &at("connectionInfo"), context, errors);
    let conditions = compile_conditions(conditions, &at("matchConditions"), compiler, errors);
    let kept_ms = |span: i64, keeps: Option<bool>| if keeps == Some(false) { 0 } else { milliseconds(span) };
    Some(WebhookConfig {
        authorized_ms: kept_ms(authorized, document.cache_authorized_requests),
        unauthorized_ms: kept_ms(unauthorized, document.cache_unauthorized_requests),
        timeout_ms: milliseconds(timeout).max(1),
        version,
        failure_policy,
        kubeconfig: kubeconfig?,
        conditions,
    })
}

/// Validates `connectionInfo` and returns the kubeconfig path.
fn connection(
    document: &WebhookDocument,
    field: &str,
    context: ValidationContext<'_>,
    errors: &mut ErrorList,
) -> Option<String> {
    let connection = &document.connection_info;
    let file_field = format!("{field}.kubeConfigFile");
    let file = connection.kube_config_file.as_deref();
    match connection.kind.as_str() {
        "" => errors.required(&format!("{field}.type"), ""),
        "InClusterConfig" => {
            if let Some(file) = file {
                errors.invalid(&file_field, file, "can only be set when type=KubeConfigFile");
            }
        }
        "KubeConfigFile" => match file {
            None | Some("") => errors.required(&file_field, ""),
            Some(file) if !file.starts_with('/') => {
                errors.invalid(&file_field, file, "must be an absolute path");
            }
            Some(file) => match (context.check_file)(file) {
                Some(wrong) => errors.invalid(&file_field, file, &wrong),
                None => return Some(file.to_owned()),
            },
        },
        other => {
            // Keys are in the field order of the Go struct.
            let shown = format!(r#"{{"Type":{},"KubeConfigFile":{}}}"#, json!(other), json!(file));
            let supported = ["InClusterConfig", "KubeConfigFile"];
            errors.unsupported(&format!("{field}.type"), &shown, &supported);
        }
    }
    None
}

fn compile_conditions(
    documents: &[super::ConditionDocument],
    field: &str,
    compiler: &Compiler,
    errors: &mut ErrorList,
) -> MatchConditions {
    let mut conditions = MatchConditions::default();
    if documents.len() > CONDITIONS_MAX {
        errors.0.push(format!(
            "{field}: Too many: {}: must have at most {CONDITIONS_MAX} items",
            documents.len()
        ));
        return conditions;
    }
    let mut seen: Vec<&str> = Vec::new();
    for (at, document) in documents.iter().enumerate() {
        let field = format!("{field}[{at}].expression");
        let expression = document.expression.as_str();
        if expression.trim().is_empty() {
            errors.required(&field, "");
        } else if seen.contains(&expression) {
            errors.duplicate(&field, expression);
        } else {
            seen.push(expression);
            if let Err(error) = compiler.add(&mut conditions, expression) {
                errors.invalid(&field, expression, &error);
            }
        }
    }
    conditions
}

/// Parses a duration into nanoseconds. As upstream, a missing or zero duration takes the default.
fn span(text: Option<&str>, default: i64, field: &str, errors: &mut ErrorList) -> i64 {
    let Some(text) = text else { return default };
    match duration::parse(text) {
        Some(0) => default,
        Some(span) => span,
        None => {
            errors.invalid(field, text, &format!("time: invalid duration {text:?}"));
            // Return a valid duration, so that the field gets no second error.
            SECOND_NS
        }
    }
}

fn milliseconds(span_ns: i64) -> u64 {
    u64::try_from(span_ns / 1_000_000).unwrap_or_default()
}
