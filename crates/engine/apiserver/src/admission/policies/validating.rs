//! ValidatingAdmissionPolicy admission: evaluates the CEL expressions of the bound policies.

use std::borrow::Cow;
use std::collections::BTreeMap;

use engenho_catalog::Resource;
use serde_json::{Value, json};

use super::attributes::Attributes;
use super::authorizer::CachingAuthorizer;
use super::evaluate::{Annotation, Decision, Inputs, Outcome, evaluate};
use super::matching::Matched;
use super::selection::Selector;
use crate::admission::active;
use crate::admission_config::policies::PolicyHook;
use crate::admission_config::policy::{Binding, Policy};
use crate::protocol::status::{Cause, Status};
use crate::strategy::convert;

/// Maximum length of an audit annotation's value.
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;

/// A policy's denial of a request.
struct Denied {
    message: String,
    reason: String,
}

impl Denied {
    fn new(policy: &Policy, binding: Option<&Binding>, message: &str, reason: &str) -> Self {
        let by = match binding {
            Some(binding) => format!(" with binding '{}'", binding.name),
            None => String::new(),
        };
        Self {
            message: format!(
                "ValidatingAdmissionPolicy '{}'{by} denied request: {message}",
                policy.name
            ),
            reason: reason.to_owned(),
        }
    }
}

/// Evaluates all matching policies and records their warnings and audit annotations. Returns the first denial.
pub(crate) async fn check(attributes: &Attributes<'_>) -> Result<(), Status> {
    let context = attributes.context;
    if !context.admits_with(engenho_admission::Plugin::ValidatingAdmissionPolicy) {
        return Ok(());
    }
    let hooks = active::validating_policies(context)?;
    if hooks.is_empty() {
        return Ok(());
    }
    let authorizer = CachingAuthorizer::new(context);
    let dispatch = || {
        let mut dispatcher = Dispatcher {
            attributes,
            authorizer: &authorizer,
            selector: Selector::new(*attributes),
            denied: None,
            diagnostics: Vec::new(),
        };
        let result = hooks.iter().try_for_each(|hook| dispatcher.hook(hook));
        let denied = dispatcher.denied;
        (dispatcher.diagnostics, result.map(|()| denied))
    };
    let (diagnostics, result) = authorizer.settle(dispatch).await;
    for diagnostic in diagnostics {
        match diagnostic {
            Diagnostic::Warning(text) => context.warn(text),
            Diagnostic::Annotation(key, value) => context.annotate(key, value),
        }
    }
    let Some(denied) = result? else { return Ok(()) };
    let mut status = Status::forbidden(context.gr(), attributes.shown_name(), &denied.message);
    status.code = match denied.reason.as_str() {
        "Forbidden" => 403,
        "Unauthorized" => 401,
        "RequestEntityTooLarge" => 413,
        _ => 422,
    };
    status.reason = denied.reason;
    let cause = Cause {
        reason: String::new(),
        message: denied.message,
        field: String::new(),
    };
    Err(status.with_causes(vec![cause]))
}

/// Output of a policy other than its decision.
enum Diagnostic {
    /// A warning for the client.
    Warning(String),
    /// Key and value of an audit annotation.
    Annotation(String, String),
}

/// Evaluation of all policies for one request.
struct Dispatcher<'a> {
    attributes: &'a Attributes<'a>,
    authorizer: &'a CachingAuthorizer<'a>,
    selector: Selector<'a>,
    denied: Option<Denied>,
    diagnostics: Vec<Diagnostic>,
}

impl<'a> Dispatcher<'a> {
    fn deny(&mut self, policy: &Policy, binding: Option<&Binding>, message: &str, reason: &str) {
        if self.denied.is_none() {
            self.denied = Some(Denied::new(policy, binding, message, reason));
        }
    }

    /// Applies the failure policy to a misconfigured policy or binding.
    fn misconfigured(&mut self, policy: &Policy, binding: Option<&Binding>, error: &str) {
        if policy.fails {
            self.deny(policy, binding, error, "Invalid");
        }
    }

    fn hook(&mut self, hook: &'a PolicyHook) -> Result<(), Status> {
        let policy = &*hook.policy;
        let selection = match self.selector.select(hook) {
            Ok(Some(selection)) => selection,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.misconfigured(policy, None, &error);
                return Ok(());
            }
        };
        let versioned = VersionedAttributes::new(self.attributes, &selection.matched);
        let mut annotations: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for (binding, collected) in selection.bindings {
            let params = match collected {
                Ok(params) => params,
                Err(error) => {
                    self.misconfigured(policy, Some(binding), &error);
                    continue;
                }
            };
            for params in &params {
                let outcome = self.evaluate(policy, &versioned, params)?;
                self.apply_actions(policy, binding, outcome, &mut annotations);
            }
        }
        for (key, values) in annotations {
            let key = format!("{}/{key}", policy.name);
            self.diagnostics.push(Diagnostic::Annotation(key, values.join(", ")));
        }
        Ok(())
    }

    fn evaluate(
        &self,
        policy: &Policy,
        versioned: &VersionedAttributes<'_>,
        params: &Value,
    ) -> Result<Outcome, Status> {
        let attributes = self.attributes;
        let namespace = self.selector.namespace_object()?;
        let inputs = Inputs {
            object: &versioned.object,
            old: &versioned.old,
            request: &versioned.request,
            namespace,
            params,
            authorizer: self.authorizer,
            check: attributes.check(),
        };
        Ok(evaluate(policy, &inputs))
    }

    /// Applies the binding's `validationActions` to the outcome.
    fn apply_actions(
        &mut self,
        policy: &Policy,
        binding: &Binding,
        outcome: Outcome,
        annotations: &mut BTreeMap<String, Vec<String>>,
    ) {
        for (i, decision) in outcome.decisions.into_iter().enumerate() {
            let Decision::Deny { message, reason } = decision else {
                continue;
            };
            for action in &binding.actions {
                match action.as_str() {
                    "Deny" => self.deny(policy, Some(binding), &message, &reason),
                    "Warn" => self.diagnostics.push(Diagnostic::Warning(format!(
                        "Validation failed for ValidatingAdmissionPolicy '{}' with binding '{}': {message}",
                        policy.name, binding.name
                    ))),
                    "Audit" => {
                        let failure = crate::admission::annotation::encode(&[
                            ("message", json!(message)),
                            ("policy", json!(policy.name)),
                            ("binding", json!(binding.name)),
                            ("expressionIndex", json!(i)),
                            ("validationActions", json!(binding.actions)),
                        ]);
                        let key = "validation.policy.admission.k8s.io/validation_failure";
                        self.diagnostics
                            .push(Diagnostic::Annotation(key.to_owned(), format!("[{failure}]")));
                    }
                    _ => {}
                }
            }
        }
        for annotation in outcome.annotations {
            match annotation {
                Annotation::Failed(message) => self.deny(policy, Some(binding), &message, "Invalid"),
                Annotation::Publish { key, mut value } => {
                    value.truncate(value.floor_char_boundary(ANNOTATION_BYTES_MAX));
                    let values = annotations.entry(key).or_default();
                    if !values.contains(&value) {
                        values.push(value);
                    }
                }
            }
        }
    }
}

/// The objects and the `request` variable, converted to the version that a policy matched.
struct VersionedAttributes<'a> {
    object: Cow<'a, Value>,
    old: Cow<'a, Value>,
    request: Value,
}

impl<'a> VersionedAttributes<'a> {
    fn new(attributes: &Attributes<'a>, matched: &Matched<'_>) -> Self {
        let own = attributes.kind().name == attributes.context.resource.kind.as_ref();
        let version = matched.version.filter(|_| own);
        let versioned = |object: &'a Value| match version {
            Some(version) if object.is_object() => Cow::Owned(in_version(attributes, version, object)),
            _ => Cow::Borrowed(object),
        };
        Self {
            object: versioned(attributes.object),
            old: versioned(attributes.old),
            request: attributes.request(&matched.resource, &matched.kind),
        }
    }
}

fn in_version(attributes: &Attributes<'_>, version: &Resource, object: &Value) -> Value {
    let stored = convert::to_storage(&attributes.context.resource, object.clone());
    let mut converted = convert::from_storage(version, stored);
    converted["apiVersion"] = version.api_version().into();
    converted
}
