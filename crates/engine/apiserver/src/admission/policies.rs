//! ValidatingAdmissionPolicy admission: evaluates the CEL expressions of the bound policies.

mod attributes;
mod authorizer;
mod evaluate;
mod matching;
mod params;

use std::borrow::Cow;
use std::cell::OnceCell;
use std::collections::BTreeMap;

use engenho_admission::Lookup;
use engenho_catalog::Resource;
use serde_json::{Value, json};

pub(crate) use attributes::{Attributes, Operation, options};
pub(super) use authorizer::CachingAuthorizer;
pub(super) use evaluate::conditions_hold;
use evaluate::{Annotation, Decision, Inputs, Outcome, evaluate};
use matching::matches;
pub(super) use matching::{Matched, by_rules, in_namespace, selects_object};

use super::lookup::StoreLookup;
use crate::admission_config::policies::PolicyHook;
use crate::admission_config::policy::{Binding, Policy};
use crate::protocol::status::{Cause, GroupResource, Status};
use crate::strategy::convert;

/// Resources that are exempt from policies. Otherwise a policy that denies everything could never be removed.
const EXEMPT: [&str; 4] = [
    "validatingadmissionpolicies",
    "validatingadmissionpolicybindings",
    "mutatingadmissionpolicies",
    "mutatingadmissionpolicybindings",
];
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
    let exempt =
        context.resource.group == "admissionregistration.k8s.io" && EXEMPT.contains(&&*context.resource.plural);
    if exempt || context.storage().is_replaying() {
        return Ok(());
    }
    let hooks = context.server.policies.current(&context.server.storage)?;
    if hooks.is_empty() {
        return Ok(());
    }
    let authorizer = CachingAuthorizer::new(context);
    let (diagnostics, result) = loop {
        let mut dispatcher = Dispatcher {
            attributes,
            authorizer: &authorizer,
            namespace: OnceCell::new(),
            denied: None,
            diagnostics: Vec::new(),
        };
        let result = hooks.iter().try_for_each(|hook| dispatcher.hook(hook));
        let (diagnostics, denied) = (dispatcher.diagnostics, dispatcher.denied);
        if !authorizer.resolve_pending().await {
            break (diagnostics, result.map(|()| denied));
        }
    };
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
    namespace: OnceCell<Result<Value, Status>>,
    denied: Option<Denied>,
    diagnostics: Vec<Diagnostic>,
}

impl Dispatcher<'_> {
    fn deny(&mut self, policy: &Policy, binding: Option<&Binding>, message: &str, reason: &str) {
        if self.denied.is_none() {
            self.denied = Some(Denied::new(policy, binding, message, reason));
        }
    }

    /// Applies the failure policy to a misconfigured policy or binding.
    fn misconfigured(&mut self, policy: &Policy, binding: Option<&Binding>, error: &str) {
        if policy.fails {
            let what = if binding.is_some() { "binding" } else { "policy" };
            let message = format!("failed to configure {what}: {error}");
            self.deny(policy, binding, &message, "Invalid");
        }
    }

    /// Returns the stored Namespace of the request.
    fn namespace(&self) -> &Result<Value, Status> {
        self.namespace.get_or_init(|| {
            let name = self.attributes.namespace();
            let found = StoreLookup(self.attributes.context).get("", "namespaces", "", name)?;
            found.ok_or_else(|| {
                let namespaces = GroupResource {
                    group: "",
                    resource: "namespaces",
                };
                Status::not_found(namespaces, name)
            })
        })
    }

    fn hook(&mut self, hook: &PolicyHook) -> Result<(), Status> {
        let attributes = self.attributes;
        let context = attributes.context;
        let policy = &*hook.policy;
        let namespace = || self.namespace().clone().map_err(|status| status.message);
        let matched = match matches(&policy.constraints, attributes, &namespace) {
            Ok(Some(matched)) => matched,
            Ok(None) => return Ok(()),
            Err(error) => {
                self.misconfigured(policy, None, &error);
                return Ok(());
            }
        };
        let kind = policy.param_kind.as_ref();
        let params_of = kind.and_then(|of| context.catalog.kind(&of.group, &of.version, &of.kind));
        if let (Some(of), None) = (kind, params_of) {
            let error = format!(
                "failed to find resource referenced by paramKind: '{}/{}, Kind={}'",
                of.group, of.version, of.kind
            );
            self.misconfigured(policy, None, &error);
            return Ok(());
        }
        let versioned = VersionedAttributes::new(attributes, &matched);
        let mut annotations: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for binding in &hook.bindings {
            let namespace = || self.namespace().clone().map_err(|status| status.message);
            let bound = match &binding.resources {
                Some(resources) => matches(resources, attributes, &namespace).map(|matched| matched.is_some()),
                None => Ok(true),
            };
            let collected = match bound {
                Ok(true) => params::collect(params_of.map(|of| &**of), binding, attributes),
                Ok(false) => continue,
                Err(error) => Err(error),
            };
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
        let inside = !attributes.is_namespace() && !attributes.namespace().is_empty();
        let namespace = match inside.then(|| self.namespace()) {
            Some(Ok(namespace)) => namespace,
            Some(Err(status)) => return Err(status.clone()),
            None => &Value::Null,
        };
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
                        let failure = json!([{
                            "message": message,
                            "policy": policy.name,
                            "binding": binding.name,
                            "expressionIndex": i,
                            "validationActions": binding.actions,
                        }]);
                        let key = "validation.policy.admission.k8s.io/validation_failure";
                        self.diagnostics
                            .push(Diagnostic::Annotation(key.to_owned(), failure.to_string()));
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
