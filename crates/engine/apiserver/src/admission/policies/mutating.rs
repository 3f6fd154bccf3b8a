//! MutatingAdmissionPolicy admission: applies the mutations of the bound policies, in the order of their names.

use engenho_cel::EvalError;
use serde_json::Value;
use tokio::time::Instant;

use super::attributes::{Attributes, Operation};
use super::authorizer::CachingAuthorizer;
use super::evaluate::{self, Inputs};
use super::matching::Matched;
use super::patch::{self, Failure};
use super::selection::Selector;
use super::versions;
use crate::admission::active;
use crate::admission::reinvocation::Reinvocation;
use crate::admission_config::policy::{Binding, Policy};
use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{Cause, Status};

/// Maximum number of errors in a denial.
const CAUSES_MAX: usize = 64;

/// Returns whether a mutating policy may match the request.
pub(in crate::admission) fn may_mutate(context: &Context) -> Result<bool, Status> {
    Ok(context.admits_with(engenho_admission::Plugin::MutatingAdmissionPolicy)
        && !active::mutating_policies(context)?.is_empty())
}

/// Runs one round of the mutating policies.
pub(in crate::admission) async fn mutate(
    attributes: &Attributes<'_>,
    object: &mut Value,
    reinvocation: &mut Reinvocation,
) -> Result<(), Status> {
    let context = attributes.context;
    if attributes.operation == Operation::Delete || !may_mutate(context)? {
        return Ok(());
    }
    let begun = Instant::now();
    let now = Attributes {
        object: &*object,
        ..*attributes
    };
    let result = Box::pin(dispatch(now, reinvocation)).await;
    let (metrics, operation) = (&context.server.metrics, attributes.operation.word());
    metrics.admission_plugin(
        "MutatingAdmissionPolicy",
        "admit",
        operation,
        result.is_err(),
        begun.elapsed(),
    );
    if let Some(patched) = result? {
        // As upstream, any applied patch reinvokes every `IfNeeded` policy, including its own.
        reinvocation.record_change();
        *object = patched;
    }
    Ok(())
}

/// Returns the object if a patch was applied. Selectors see the object as it was before the first policy.
async fn dispatch(attributes: Attributes<'_>, reinvocation: &mut Reinvocation) -> Result<Option<Value>, Status> {
    let context = attributes.context;
    let hooks = active::mutating_policies(context)?;
    let selector = Selector::new(attributes);
    let mut denials = Denials::default();
    let mut selected = Vec::new();
    for hook in hooks.iter() {
        match selector.select(hook) {
            Ok(Some(selection)) => {
                for (binding, params) in &selection.bindings {
                    if let Err(error) = params {
                        denials.add(&hook.policy, Some(*binding), "Forbidden", error);
                    }
                }
                selected.push((&*hook.policy, selection));
            }
            Ok(None) => {}
            Err(error) => denials.add(&hook.policy, None, "Forbidden", &error),
        }
    }
    let authorizer = CachingAuthorizer::new(context);
    let mut patched: Option<Value> = None;
    for (policy, selection) in &selected {
        let matched = &selection.matched;
        let request = attributes.request(&matched.resource, &matched.kind);
        for (binding, params) in &selection.bindings {
            let Ok(params) = params else { continue };
            for params in params {
                let invocation = Invocation {
                    attributes: Attributes {
                        object: patched.as_ref().unwrap_or(attributes.object),
                        ..attributes
                    },
                    policy,
                    binding,
                    params,
                    matched,
                    request: &request,
                    namespace: selector.namespace_object()?,
                    authorizer: &authorizer,
                };
                let result = invocation.run(reinvocation, &mut denials).await?;
                patched = result.or(patched);
            }
        }
    }
    denials.into_result(&attributes)?;
    Ok(patched)
}

/// A policy with one of its bindings and one parameter object.
struct Invocation<'a> {
    attributes: Attributes<'a>,
    policy: &'a Policy,
    binding: &'a Binding,
    params: &'a Value,
    matched: &'a Matched<'a>,
    request: &'a Value,
    namespace: &'a Value,
    authorizer: &'a CachingAuthorizer<'a>,
}

impl Invocation<'_> {
    fn inputs<'b>(&'b self, object: &'b Value, old: &'b Value) -> Inputs<'b> {
        Inputs {
            object,
            old,
            request: self.request,
            namespace: self.namespace,
            params: self.params,
            authorizer: self.authorizer,
            check: self.attributes.check(),
        }
    }

    /// Returns the object, in the version of the request, if a patch was applied.
    async fn run(&self, reinvocation: &mut Reinvocation, denials: &mut Denials) -> Result<Option<Value>, Status> {
        let (policy, binding) = (self.policy, self.binding);
        self.check_deadline()?;
        let (new, old) = match versions::to_matched(&self.attributes, self.matched).await {
            Ok(objects) => objects,
            Err(status) => {
                let error = format!("failed to configure policy: {}", status.message);
                denials.add(policy, None, "Forbidden", &error);
                return Ok(None);
            }
        };
        let conditions = || evaluate::applies(policy, &self.inputs(&new, &old));
        let applies = self.authorizer.settle(conditions).await;
        if let Err(error) = &applies {
            denials.add(policy, Some(binding), "Invalid", error);
        }
        // A binding has one policy, and its parameter objects are in one namespace.
        let key = format!("{}/{}", binding.name, object::name(self.params));
        if applies != Ok(true) || !reinvocation.is_due(&key) {
            return Ok(None);
        }
        if policy.reinvoked {
            reinvocation.record_call(key);
        }
        let Some(patched) = self.apply_mutations(&new, &old, denials).await? else {
            return Ok(None);
        };
        match versions::to_requested(&self.attributes, self.matched, patched).await {
            Ok(converted) => Ok(Some(converted)),
            Err(status) => Err(Status::internal(format!(
                "failed to convert object: {}",
                status.message
            ))),
        }
    }

    /// Applies the mutations in order. Each sees the result of the one before, and a failed one is skipped.
    async fn apply_mutations(&self, new: &Value, old: &Value, denials: &mut Denials) -> Result<Option<Value>, Status> {
        let (policy, binding) = (self.policy, self.binding);
        let metrics = &self.attributes.context.server.metrics;
        let mut patched: Option<Value> = None;
        for (patch_type, expression) in &policy.mutations {
            self.check_deadline()?;
            let begun = Instant::now();
            let current = patched.as_ref().unwrap_or(new);
            let mutation = || evaluate::mutation(policy, *patch_type, expression, &self.inputs(current, old));
            let patch = self.authorizer.settle(mutation).await;
            let result =
                patch.and_then(|patch| patch::apply(&self.attributes, self.matched, current, *patch_type, patch));
            let error_type = match &result {
                Ok(_) => "no_error",
                Err(_) if expression.program.is_err() => "compile_error",
                Err(Failure::OutOfBudget) => "out_of_budget",
                Err(_) => "invalid_error",
            };
            metrics.policy_mutation(&policy.name, &binding.name, error_type, begun.elapsed());
            match result {
                Ok(object) => patched = Some(object),
                Err(Failure::Policy(error)) => denials.add(policy, Some(binding), "Invalid", &error),
                Err(Failure::OutOfBudget) => denials.add(
                    policy,
                    Some(binding),
                    "Invalid",
                    &EvalError::BudgetExhausted.to_string(),
                ),
                Err(Failure::Request(status)) => return Err(status),
            }
        }
        Ok(patched)
    }

    /// Evaluation does not yield, so the request's timeout cannot interrupt it.
    fn check_deadline(&self) -> Result<(), Status> {
        if self.attributes.context.time_left().is_zero() {
            return Err(Status::allotted_timeout());
        }
        Ok(())
    }
}

/// The Status reasons and the messages of the errors that deny a request.
#[derive(Default)]
struct Denials(Vec<(&'static str, String)>);

impl Denials {
    /// Applies the failure policy to an error.
    fn add(&mut self, policy: &Policy, binding: Option<&Binding>, reason: &'static str, error: &str) {
        if !policy.fails || self.0.len() >= CAUSES_MAX {
            return;
        }
        let by = match binding {
            Some(binding) => format!("'{}' with binding '{}'", policy.name, binding.name),
            None => format!("{:?}", policy.name),
        };
        self.0.push((reason, format!("policy {by} denied request: {error}")));
    }

    /// The code is 403 whatever the reason, as upstream.
    fn into_result(self, attributes: &Attributes<'_>) -> Result<(), Status> {
        let Some((reason, message)) = self.0.first().cloned() else {
            return Ok(());
        };
        let mut status = Status::forbidden(attributes.context.gr(), attributes.shown_name(), "");
        status.reason = reason.to_owned();
        status.message = message;
        let causes = self.0.into_iter().map(|(_, message)| Cause {
            message,
            ..Cause::default()
        });
        Err(status.with_causes(causes.collect()))
    }
}
