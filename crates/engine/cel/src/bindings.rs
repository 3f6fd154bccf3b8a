//! Variable bindings (cel-go's activation) for evaluating expressions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use engenho_apimachinery::quote::go_quoted;
use serde_json::Value as Json;

use crate::authorizer::{Authorizer, Identity, ResourceCheck};
use crate::error::EvalError;
use crate::program::Program;
use crate::value::Value;

/// Values of the CEL variables in one request. A policy's composited variables are evaluated lazily, and cached for all
/// expressions that use the same bindings.
#[derive(Default)]
pub struct Bindings<'a> {
    values: BTreeMap<String, Value<'a>>,
    composed: BTreeMap<String, RefCell<CompositedVariable<'a>>>,
    pub(crate) authorizer: Option<&'a dyn Authorizer>,
    pub(crate) unescapes_fields: bool,
}

/// Evaluation state of a policy's composited variable (`variables.NAME`).
#[derive(Debug, Clone)]
pub(crate) enum CompositedVariable<'a> {
    /// Not used yet.
    Pending(&'a Program),
    /// Being evaluated.
    Running,
    /// Evaluated, or failed to compile.
    Done(Result<Value<'a>, EvalError>),
}

impl fmt::Debug for Bindings<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Bindings")
            .field("values", &self.values)
            .finish_non_exhaustive()
    }
}

impl<'a> Bindings<'a> {
    /// Creates empty bindings.
    pub fn new() -> Self {
        Self::default()
    }

    /// Lets an escaped field or index such as `a__dot__b` select the key `a.b` of a map, as in JWT claim expressions.
    #[must_use]
    pub fn with_escaped_fields(mut self) -> Self {
        self.unescapes_fields = true;
        self
    }

    /// Binds a variable to a JSON value. Pass [`Json::Null`] for an absent object.
    #[must_use]
    pub fn with(self, name: &str, object: &'a Json) -> Self {
        self.with_value(name, crate::json::value(object, None))
    }

    /// Binds a variable to a JSON value that is typed by a structural schema, as in CRD validation rules.
    #[must_use]
    pub fn with_schema(self, name: &str, object: &'a Json, schema: &'a Json) -> Self {
        self.with_value(name, crate::json::value(object, Some(schema)))
    }

    /// Binds a variable to an optional value, for rules with `optionalOldSelf`.
    #[must_use]
    pub fn with_optional(self, name: &str, object: Option<&'a Json>, schema: &'a Json) -> Self {
        let value = object.map(|object| Arc::new(crate::json::value(object, Some(schema))));
        self.with_value(name, Value::Optional(value))
    }

    /// Binds a variable to a CEL value.
    #[must_use]
    pub fn with_value(mut self, name: &str, value: Value<'a>) -> Self {
        self.values.insert(name.to_owned(), value);
        self
    }

    /// Binds `authorizer`, and `authorizer.requestResource` to the resource of the current request.
    #[must_use]
    pub fn with_authorizer(mut self, authorizer: &'a dyn Authorizer, request: ResourceCheck) -> Self {
        self.authorizer = Some(authorizer);
        self.with_value("authorizer", Value::Authorizer(Identity::Requester))
            .with_value("authorizer.requestResource", Value::ResourceCheck(Arc::new(request)))
    }

    /// Adds the composited variable `variables.NAME`.
    #[must_use]
    pub fn with_variable(mut self, name: &str, program: &'a Program) -> Self {
        self.composed
            .insert(name.to_owned(), RefCell::new(CompositedVariable::Pending(program)));
        self
    }

    /// Adds a composited variable that failed to compile. Using it fails with the compile error `why`.
    #[must_use]
    pub fn with_failed_variable(mut self, name: &str, why: &str) -> Self {
        let why = format!("composited variable {} fails to compile: {why}", go_quoted(name));
        let failed = CompositedVariable::Done(Err(EvalError::failed(why)));
        self.composed.insert(name.to_owned(), RefCell::new(failed));
        self
    }

    pub(crate) fn value(&self, name: &str) -> Option<Value<'a>> {
        self.values.get(name).cloned()
    }

    pub(crate) fn has_composed(&self) -> bool {
        !self.composed.is_empty()
    }

    pub(crate) fn composed(&self, name: &str) -> Option<&RefCell<CompositedVariable<'a>>> {
        self.composed.get(name)
    }
}
