//! Compile and result type checks for the CEL expressions of admission policies and webhooks.

use engenho_cel::mutation::PatchType;
use engenho_cel::{CompileError, Environment, Type, compile_new};
use engenho_features::Features;

use crate::{FieldError, Path};

/// The purpose of an expression, which determines its result type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    /// A match condition or validation. Must evaluate to a bool.
    Condition,
    /// The `messageExpression` of a validation.
    Message,
    /// The `valueExpression` of an audit annotation.
    Annotation,
    /// The expression of a mutation.
    Mutation(PatchType),
}

impl Kind {
    fn result_types(self) -> Vec<Type> {
        match self {
            Self::Condition => vec![Type::Bool],
            Self::Message => vec![Type::String],
            Self::Annotation => vec![Type::String, Type::Null],
            Self::Mutation(patch_type) => vec![patch_type.result_type()],
        }
    }
}

/// Checks that an expression compiles and has the result type for `kind`.
pub(super) fn validate(expression: &str, environment: &Environment, kind: Kind, path: &Path<'_>) -> Option<FieldError> {
    validate_as(expression, expression, environment, kind, path)
}

/// Like [`validate`], but the error shows `written`, the expression before trimming.
pub(super) fn validate_as(
    expression: &str,
    written: &str,
    environment: &Environment,
    kind: Kind,
    path: &Path<'_>,
) -> Option<FieldError> {
    let program = compile_new(expression, environment).and_then(|program| program.expecting(&kind.result_types()));
    program.err().map(|error| invalid(written, &error, path))
}

fn invalid(expression: &str, error: &CompileError, path: &Path<'_>) -> FieldError {
    FieldError::invalid(path, expression, &error.to_string())
}

/// The CEL environments for the expressions of one policy.
#[derive(Debug)]
pub(super) struct Scope {
    /// The environment with `authorizer`.
    pub all: Environment,
    /// The environment without `authorizer`, for message expressions.
    pub messages: Environment,
}

impl Scope {
    /// Creates the environments. `params` and `variables` are true if the policy has a `paramKind` and variables.
    pub(crate) fn new(params: bool, variables: bool, features: Features) -> Self {
        let environment = match variables {
            true => Environment::admission_policy,
            false => Environment::admission,
        };
        Self {
            all: environment(params, true).with_features(features),
            messages: environment(params, false).with_features(features),
        }
    }

    /// Declares a variable and returns the compile error of its expression, if any.
    pub(crate) fn add(&mut self, name: &str, expression: &str, path: &Path<'_>) -> Option<FieldError> {
        let (of, error) = match compile_new(expression, &self.all) {
            Ok(program) => (program.result_type().clone(), None),
            Err(error) => (Type::Dyn, Some(invalid(expression, &error, path))),
        };
        let add = |environment: &mut Environment| {
            *environment = std::mem::take(environment).with_variable(name, of.clone());
        };
        add(&mut self.all);
        add(&mut self.messages);
        error
    }
}
