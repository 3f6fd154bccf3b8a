//! CEL type checker: name resolution, type inference and overload resolution.

use std::sync::Arc;

use crate::declarations::{FUNCTIONS, Overload, type_named};
use crate::environment::{Dialect, Environment};
use crate::error::Issue;
use crate::expr::{Call, Comprehension, Expr, Initializer, Kind, Select};
use crate::patch_types;
use crate::types::{Substitutions, Type, instantiate, more_general};
use crate::value::Value;

/// Maximum depth of the syntax tree. Evaluation recurses once per level.
const DEPTH_MAX: usize = 700;

/// Type-checks an expression and rewrites its identifiers to fully qualified names.
pub(crate) fn check(
    expr: &mut Expr,
    environment: &Environment,
    source: &str,
    dialect: Dialect,
) -> Result<Type, Vec<Issue>> {
    let mut checker = Checker {
        environment,
        dialect,
        lines: Lines::of(source),
        found: Substitutions::default(),
        locals: Vec::new(),
        next: Type::FIRST_VARIABLE,
        issues: Vec::new(),
        depth: 0,
    };
    let of = checker.check(expr);
    let of = checker.found.apply(&of, true);
    if checker.issues.is_empty() {
        checker.finalize(expr);
        for (at, message) in crate::literals::check(expr, dialect.strict) {
            checker.report(at, message);
        }
    }
    if checker.issues.is_empty() {
        Ok(of)
    } else {
        Err(checker.issues)
    }
}

/// Byte offsets of the line starts in the source.
struct Lines<'e> {
    source: &'e str,
    starts: Vec<usize>,
}

impl<'e> Lines<'e> {
    fn of(source: &'e str) -> Self {
        let after = source.match_indices('\n').map(|(at, _)| at + 1);
        let starts = std::iter::once(0).chain(after).collect();
        Self { source, starts }
    }

    /// Returns the line (from 1) and the column (in characters, from 0) of a byte offset.
    fn line_and_column(&self, at: usize) -> (usize, usize) {
        let line = self.starts.partition_point(|start| *start <= at);
        let start = self.starts.get(line.saturating_sub(1)).copied().unwrap_or_default();
        let before = self.source.get(start..at).unwrap_or_default();
        (line, before.chars().count())
    }
}

struct Checker<'e> {
    environment: &'e Environment,
    dialect: Dialect,
    lines: Lines<'e>,
    found: Substitutions,
    /// Comprehension variables in scope, innermost last.
    locals: Vec<(Arc<str>, Type)>,
    next: u32,
    issues: Vec<Issue>,
    depth: usize,
}

impl Checker<'_> {
    fn report(&mut self, at: usize, message: String) -> Type {
        let (line, column) = self.lines.line_and_column(at);
        self.issues.push(Issue { line, column, message });
        Type::Error
    }

    fn variable(&mut self) -> Type {
        self.next += 1;
        Type::Param(self.next - 1)
    }

    fn local(&self, name: &str) -> Option<&Type> {
        self.locals
            .iter()
            .rev()
            .find(|(known, _)| **known == *name)
            .map(|(_, of)| of)
    }

    /// Resolves a qualified name in the global scope. Returns its type, and `true` if it names a type.
    fn global(&self, name: &str) -> Option<(Type, bool)> {
        if let Some(of) = self.environment.variables.get(name) {
            return Some((of.clone(), false));
        }
        if self.dialect.strict_names() && name == "dyn" {
            return None;
        }
        let named = type_named(name).or_else(|| self.patch_type(name));
        named.map(|of| (Type::Type(Some(Arc::new(of))), true))
    }

    fn patch_type(&self, name: &str) -> Option<Type> {
        (self.environment.patch_types && patch_types::is_type(name)).then(|| Type::opaque(name))
    }

    /// Returns the name and the overloads of a function, if the dialect has it.
    fn function(&self, name: &str) -> Option<(&'static String, &'static Vec<Overload>)> {
        if !self.dialect.lists && crate::lists::NAMES.contains(&name) {
            return None;
        }
        if !self.environment.patch_types && name == patch_types::ESCAPE_KEY {
            return None;
        }
        FUNCTIONS.get_key_value(name)
    }

    fn check(&mut self, expr: &mut Expr) -> Type {
        if self.depth >= DEPTH_MAX {
            if self.issues.is_empty() {
                self.issues.push(Issue {
                    line: 0,
                    column: 0,
                    message: format!("expression recursion limit exceeded: {DEPTH_MAX}"),
                });
            }
            return Type::Error;
        }
        self.depth += 1;
        let of = self.check_kind(expr);
        expr.of = of.clone();
        self.depth -= 1;
        of
    }

    fn check_kind(&mut self, expr: &mut Expr) -> Type {
        let at = expr.at;
        match &mut expr.kind {
            Kind::Missing => Type::Error,
            Kind::Literal(value) => type_of_literal(value),
            Kind::TypeName(name) => type_named(name).map_or(Type::Error, |of| Type::Type(Some(Arc::new(of)))),
            Kind::Ident(name) => {
                let name = name.strip_prefix('.').map_or_else(|| Arc::clone(name), Arc::from);
                if let Some(of) = self.local(&name) {
                    return of.clone();
                }
                match self.global(&name) {
                    Some((of, is_type)) => {
                        expr.kind = if is_type {
                            Kind::TypeName(name)
                        } else {
                            Kind::Ident(name)
                        };
                        of
                    }
                    None => self.report(at, format!("undeclared reference to '{name}' (in container '')")),
                }
            }
            Kind::Struct(object) => self.check_initializer(at, object),
            Kind::Select(_) => self.check_select(expr),
            Kind::Call(call) => self.check_call(at, call),
            Kind::List(elements) => {
                let mut of = None;
                for element in elements {
                    let place = element.value.at;
                    let found = self.check(&mut element.value);
                    let found = self.element(place, found, element.optional);
                    of = Some(self.join(of, found));
                }
                Type::list(of.unwrap_or_else(|| self.variable()))
            }
            Kind::Map(entries) => {
                let (mut keys, mut values) = (None, None);
                for entry in entries {
                    let key = self.check(&mut entry.key);
                    keys = Some(self.join(keys, key));
                    let place = entry.value.at;
                    let value = self.check(&mut entry.value);
                    let value = self.element(place, value, entry.optional);
                    values = Some(self.join(values, value));
                }
                let key = keys.unwrap_or_else(|| self.variable());
                let value = values.unwrap_or_else(|| self.variable());
                Type::map(key, value)
            }
            Kind::Comprehension(fold) => self.check_fold(fold),
        }
    }

    fn check_initializer(&mut self, at: usize, object: &mut Initializer) -> Type {
        let name: Arc<str> = Arc::from(object.name.trim_start_matches('.'));
        let Some(of) = self.patch_type(&name) else {
            let message = if type_named(&object.name).is_some() {
                format!("'{}' is not a message type", object.name)
            } else {
                format!("undeclared reference to '{}' (in container '')", object.name)
            };
            return self.report(at, message);
        };
        for field in &mut object.fields {
            let found = self.check(&mut field.value);
            let found = self.element(field.value.at, found, field.optional);
            let Some(wanted) = patch_types::field_type(&name, &field.name) else {
                self.report(field.at, format!("undefined field '{}'", field.name));
                continue;
            };
            if !self.found.assign(&wanted, &found) {
                let message = format!(
                    "expected type of field '{}' is '{wanted}' but provided type is '{found}'",
                    field.name
                );
                self.report(field.at, message);
            }
        }
        object.name = name;
        of
    }

    /// Returns the type of a list or map element, unwrapping the optional if the element is marked with `?`.
    fn element(&mut self, at: usize, found: Type, optional: bool) -> Type {
        if !optional {
            return found;
        }
        let (of, was_optional) = self.found.apply(&found, false).unwrap_optional();
        if !was_optional && !of.is_dyn() {
            let wanted = Type::optional(of.clone());
            self.mismatch(at, &wanted, &of);
        }
        of
    }

    fn mismatch(&mut self, at: usize, wanted: &Type, found: &Type) -> Type {
        let (wanted, found) = (self.found.apply(wanted, false), self.found.apply(found, false));
        self.report(at, format!("expected type '{wanted}' but found '{found}'"))
    }

    /// Returns the common type of the members of a list or map, or `dyn` if there is none.
    fn join(&mut self, before: Option<Type>, found: Type) -> Type {
        let Some(before) = before else { return found };
        if self.found.assign(&before, &found) {
            return more_general(&before, &found);
        }
        Type::Dyn
    }

    fn check_select(&mut self, expr: &mut Expr) -> Type {
        if let Some(name) = expr.dotted_name() {
            let root = name.split('.').next().unwrap_or_default();
            if self.local(root).is_none()
                && let Some((of, is_type)) = self.global(name.trim_start_matches('.'))
            {
                let name = Arc::from(name.trim_start_matches('.'));
                expr.kind = if is_type {
                    Kind::TypeName(name)
                } else {
                    Kind::Ident(name)
                };
                return of;
            }
        }
        let at = expr.at;
        let Kind::Select(select) = &mut expr.kind else {
            return Type::Error;
        };
        let operand = self.check(&mut select.operand);
        let (operand, was_optional) = self.found.apply(&operand, false).unwrap_optional();
        let of = self.field(at, &operand, select);
        if select.test {
            Type::Bool
        } else if was_optional || select.optional {
            Type::optional(of)
        } else {
            of
        }
    }

    fn field(&mut self, at: usize, operand: &Type, select: &Select) -> Type {
        match operand {
            Type::Map(_, value) => (**value).clone(),
            Type::Struct(of) => {
                let declared = match self.patch_type(&of.name) {
                    Some(_) => patch_types::field_type(&of.name, &select.field),
                    None => of.field(&select.field).cloned(),
                };
                declared.unwrap_or_else(|| self.report(at, format!("undefined field '{}'", select.field)))
            }
            Type::Param(_) => {
                self.found.assign(&Type::Dyn, operand);
                Type::Dyn
            }
            Type::Dyn | Type::Any | Type::Error => Type::Dyn,
            other => {
                self.report(at, format!("type '{other}' does not support field selection"));
                Type::Dyn
            }
        }
    }

    fn check_call(&mut self, at: usize, call: &mut Call) -> Type {
        let mut arguments = Vec::with_capacity(call.arguments.len() + 1);
        for argument in &mut call.arguments {
            arguments.push(self.check(argument));
        }
        let Some(target) = &mut call.target else {
            return self.check_function(at, call, arguments);
        };
        if let Some(prefix) = target.dotted_name() {
            let full = format!("{prefix}.{}", call.function);
            let full = full.trim_start_matches('.');
            let shadowed = self.local(prefix.split('.').next().unwrap_or_default()).is_some();
            if !shadowed && self.function(full).is_some() {
                call.function = Arc::from(full);
                call.target = None;
                return self.check_function(at, call, arguments);
            }
        }
        let on = self.check(target);
        arguments.insert(0, on);
        self.check_function(at, call, arguments)
    }

    fn check_function(&mut self, at: usize, call: &mut Call, arguments: Vec<Type>) -> Type {
        let Some((name, overloads)) = self.function(call.function.trim_start_matches('.')) else {
            return self.report(
                at,
                format!("undeclared reference to '{}' (in container '')", call.function),
            );
        };
        if call.function.starts_with('.') {
            call.function = Arc::from(name.as_str());
        }
        if matches!(name.as_str(), "_&&_" | "_||_") {
            let mut of = Type::Bool;
            for (argument, found) in call.arguments.iter().zip(&arguments) {
                if !self.found.assign(found, &Type::Bool) {
                    of = self.mismatch(argument.at, &Type::Bool, found);
                }
            }
            call.overloads.extend(overloads);
            return of;
        }
        let member = call.target.is_some();
        let mut result: Option<Type> = None;
        for overload in overloads.iter().filter(|overload| overload.member == member) {
            let Some(of) = self.fit(overload, &arguments) else {
                continue;
            };
            call.overloads.push(overload);
            result = Some(match result {
                None => of,
                Some(before) if before.is_dyn() || before == of => before,
                Some(_) => Type::Dyn,
            });
        }
        result.unwrap_or_else(|| self.no_overload(at, name, member, &arguments))
    }

    fn fit(&mut self, overload: &Overload, arguments: &[Type]) -> Option<Type> {
        let first = self.next;
        self.next = self.next.saturating_add(overload.parameters);
        let wanted: Vec<Type> = overload.arguments.iter().map(|of| instantiate(of, first)).collect();
        if !self.found.assign_all(arguments, &wanted) {
            return None;
        }
        Some(self.found.apply(&instantiate(&overload.result, first), false))
    }

    fn no_overload(&mut self, at: usize, name: &str, member: bool, arguments: &[Type]) -> Type {
        let names: Vec<String> = arguments
            .iter()
            .map(|of| self.found.apply(of, true).to_string())
            .collect();
        let applied = match names.split_first() {
            Some((on, rest)) if member => format!("{on}.({})", rest.join(", ")),
            _ => format!("({})", names.join(", ")),
        };
        self.report(
            at,
            format!("found no matching overload for '{name}' applied to '{applied}'"),
        )
    }

    fn check_fold(&mut self, fold: &mut Comprehension) -> Type {
        let range_at = fold.range.at;
        let range = self.check(&mut fold.range);
        let start = self.check(&mut fold.start);
        let range = self.found.apply(&range, false);
        let second = fold.second.clone();
        let (first, other) = match &range {
            Type::List(of) if second.is_some() => (Type::Int, (**of).clone()),
            Type::List(of) => ((**of).clone(), Type::Error),
            Type::Map(key, value) => ((**key).clone(), (**value).clone()),
            Type::Dyn | Type::Error | Type::Param(_) => {
                self.found.assign(&Type::Dyn, &range);
                (Type::Dyn, Type::Dyn)
            }
            other => {
                let message = format!(
                    "expression of type '{other}' cannot be range of a comprehension (must be list, map, or dynamic)"
                );
                (self.report(range_at, message), Type::Error)
            }
        };
        let outside = self.locals.len();
        self.locals.push((Arc::clone(&fold.accumulator), start.clone()));
        let accumulator_scope = self.locals.len();
        self.locals.push((Arc::clone(&fold.variable), first));
        if let Some(second) = second {
            self.locals.push((second, other));
        }
        let condition = self.check(&mut fold.condition);
        self.wanted(fold.condition.at, &Type::Bool, &condition);
        let step = self.check(&mut fold.step);
        self.wanted(fold.step.at, &start, &step);
        self.locals.truncate(accumulator_scope);
        let result = self.check(&mut fold.result);
        self.locals.truncate(outside);
        self.found.apply(&result, false)
    }

    fn wanted(&mut self, at: usize, wanted: &Type, found: &Type) {
        if !self.found.assign(wanted, found) {
            self.mismatch(at, wanted, found);
        }
    }

    /// Final pass after type inference: substitutes type variables and parses literal durations, timestamps and regular
    /// expressions, so that invalid ones fail at compile time.
    fn finalize(&mut self, expr: &mut Expr) {
        expr.of = self.found.apply(&expr.of, true);
        if let Kind::Call(call) = &mut expr.kind {
            let literal = call
                .arguments
                .first()
                .map(|first| (first.at, first.literal_text().map(str::to_owned)));
            if let Some((at, Some(text))) = literal {
                let readable = match &*call.function {
                    "duration" => crate::time::Duration::parse(&text).is_some(),
                    "timestamp" => crate::time::Timestamp::parse(&text).is_some(),
                    "matches" if call.target.is_some() => crate::patterns::Pattern::parse(&text).is_ok(),
                    _ => true,
                };
                if !readable {
                    self.report(at, format!("invalid {} argument", call.function));
                }
            }
            call.pattern = crate::literals::pattern(call).and_then(Result::ok);
        }
        let mut each = |part: &mut Expr| self.finalize(part);
        match &mut expr.kind {
            Kind::Select(select) => each(&mut select.operand),
            Kind::Call(call) => call.target.iter_mut().chain(&mut call.arguments).for_each(each),
            Kind::List(elements) => elements.iter_mut().for_each(|element| each(&mut element.value)),
            Kind::Map(entries) => entries.iter_mut().for_each(|entry| {
                each(&mut entry.key);
                each(&mut entry.value);
            }),
            Kind::Comprehension(fold) => {
                let Comprehension {
                    range,
                    start,
                    condition,
                    step,
                    result,
                    ..
                } = &mut **fold;
                [range, start, condition, step, result].into_iter().for_each(each);
            }
            Kind::Struct(object) => object.fields.iter_mut().for_each(|field| each(&mut field.value)),
            Kind::Missing | Kind::Literal(_) | Kind::Ident(_) | Kind::TypeName(_) => {}
        }
    }
}

fn type_of_literal(value: &Value<'_>) -> Type {
    match value {
        Value::Null => Type::Null,
        Value::Bool(_) => Type::Bool,
        Value::Int(_) => Type::Int,
        Value::Uint(_) => Type::Uint,
        Value::Double(_) => Type::Double,
        Value::String(_) => Type::String,
        Value::Bytes(_) => Type::Bytes,
        _ => Type::Dyn,
    }
}
