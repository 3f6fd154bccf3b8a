//! Compiled CEL programs.

use crate::bindings::Bindings;
use crate::environment::Environment;
use crate::error::{CompileError, EvalError};
use crate::eval::Evaluator;
use crate::expr::Expr;
use crate::meter::Budget;
use crate::types::Type;
use crate::value::Value;

/// A parsed and type-checked expression.
#[derive(Debug, Clone)]
pub struct Program {
    expr: Expr,
    result: Type,
}

/// Compiles a stored expression (upstream's `StoredExpressions` mode), accepting everything that earlier releases
/// accepted. To validate a write, use [`compile_new`].
///
/// # Errors
/// Fails on a syntax error, an undeclared reference or a type error.
pub fn compile(expression: &str, environment: &Environment) -> Result<Program, CompileError> {
    checked(expression, environment, false)
}

/// Like [`compile`], with all of Kubernetes' checks of literals, and without the one-variable `existsOne`. The list
/// extension (`sort` and others) depends on [`Environment::with_features`].
///
/// # Errors
/// As [`compile`]; also if a list or map literal mixes `dyn` with another type, a constant format string does not fit
/// its arguments, or a constant pattern or conversion is invalid.
pub fn compile_new(expression: &str, environment: &Environment) -> Result<Program, CompileError> {
    let program = checked(expression, environment, true)?;
    match crate::literals::invalid_pattern(&program.expr) {
        Some(error) => Err(CompileError::Pattern(error)),
        None => Ok(program),
    }
}

fn checked(expression: &str, environment: &Environment, is_new: bool) -> Result<Program, CompileError> {
    let dialect = environment.dialect(is_new);
    let invalid = |issues| CompileError::of_issues(issues, expression);
    let mut expr = crate::parse::parse(expression, dialect).map_err(invalid)?;
    let result = crate::check::check(&mut expr, environment, expression, dialect).map_err(invalid)?;
    Ok(Program { expr, result })
}

impl Program {
    /// Returns the result type, which is `dyn` if it is only known at runtime.
    pub fn result_type(&self) -> &Type {
        &self.result
    }

    /// Returns the program if its result type is one of `wanted`. `dyn` does not match other types.
    ///
    /// # Errors
    /// Fails if the result has another type.
    pub fn expecting(self, wanted: &[Type]) -> Result<Self, CompileError> {
        if wanted.contains(&self.result) {
            return Ok(self);
        }
        Err(CompileError::ResultType {
            wanted: wanted.to_vec(),
            found: self.result,
        })
    }

    /// Returns whether the expression references a variable. Rules that reference `oldSelf` are transition rules, which
    /// run only on update.
    pub fn refers_to(&self, variable: &str) -> bool {
        self.expr.refers_to(variable)
    }

    /// Evaluates the expression and deducts its cost from the budget.
    ///
    /// # Errors
    /// Fails on a runtime error, or if the cost limit or the budget is exceeded.
    pub fn evaluate<'a>(&self, bindings: &Bindings<'a>, budget: &mut Budget) -> Result<Value<'a>, EvalError> {
        let mut evaluator = Evaluator::new(bindings, budget);
        let result = evaluator.eval(&self.expr);
        evaluator.finish();
        result
    }

    pub(crate) fn expr(&self) -> &Expr {
        &self.expr
    }
}
