//! Expressions that are ready to be evaluated.

use crate::bindings::Bindings;
use crate::environment::Environment;
use crate::error::{CompileError, EvalError};
use crate::eval::Evaluator;
use crate::expr::Expr;
use crate::meter::Budget;
use crate::types::Type;
use crate::value::Value;

/// An expression that was read and checked.
#[derive(Debug, Clone)]
pub struct Program {
    expr: Expr,
    result: Type,
}

/// Reads and checks an expression that is already stored. It accepts what earlier releases accepted; validation of a
/// write uses [`compile_new`].
///
/// # Errors
/// It is not of the language, refers to what the environment does not have, or its types do not fit.
pub fn compile(expression: &str, environment: &Environment) -> Result<Program, CompileError> {
    checked(expression, environment, false)
}

/// Like [`compile`], with all of Kubernetes' checks of literals.
///
/// # Errors
/// As [`compile`]; also if a list or map literal mixes `dyn` with another type, a constant format string does not fit
/// its arguments, or a constant pattern is invalid.
pub fn compile_new(expression: &str, environment: &Environment) -> Result<Program, CompileError> {
    let program = checked(expression, environment, true)?;
    match crate::literals::invalid_pattern(&program.expr) {
        Some(error) => Err(CompileError::Pattern(error)),
        None => Ok(program),
    }
}

fn checked(expression: &str, environment: &Environment, strict: bool) -> Result<Program, CompileError> {
    let invalid = |issues| CompileError::of_issues(issues, expression);
    let mut expr = crate::parse::parse(expression, environment.bind_macro).map_err(invalid)?;
    let result = crate::check::check(&mut expr, environment, expression, strict).map_err(invalid)?;
    Ok(Program { expr, result })
}

impl Program {
    /// The type of its result; `dyn` if only evaluating tells.
    pub fn result_type(&self) -> &Type {
        &self.result
    }

    /// The program, if its result is of one of the types wanted; `dyn` is of none of them.
    ///
    /// # Errors
    /// The result is of another type.
    pub fn expecting(self, wanted: &[Type]) -> Result<Self, CompileError> {
        if wanted.contains(&self.result) {
            return Ok(self);
        }
        Err(CompileError::ResultType {
            wanted: wanted.to_vec(),
            found: self.result,
        })
    }

    /// Whether the expression uses a variable. Rules that use `oldSelf` are for updates only.
    pub fn refers_to(&self, variable: &str) -> bool {
        self.expr.refers_to(variable)
    }

    /// Evaluates the expression, and takes what it cost off the budget.
    ///
    /// # Errors
    /// It has no value for what its variables are, or costs too much.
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
