//! CEL interpreter: evaluates a type-checked syntax tree and tracks its runtime cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use engenho_apimachinery::quote::go_quoted;

use crate::bindings::{Bindings, CompositedVariable};
use crate::error::EvalError;
use crate::expr::{Call, Comprehension, Element, Entry, Expr, Initializer, Kind, Select};
use crate::meter::{Budget, LIST_COST, MAP_COST, Meter, STRUCT_COST, call_cost, result_cost};
use crate::operators;
use crate::time::Duration;
use crate::types::Type;
use crate::value::{Key, List, Map, Text, Value};

type Result<T> = std::result::Result<T, EvalError>;

/// State of one expression's evaluation.
pub(crate) struct Evaluator<'a, 'b> {
    bindings: &'b Bindings<'a>,
    budget: &'b mut Budget,
    meter: Meter,
    /// Comprehension variables in scope, innermost last. The accumulator may hold an error that a later element
    /// absorbs.
    locals: Vec<(Arc<str>, Result<Value<'a>>)>,
}

impl<'a, 'b> Evaluator<'a, 'b> {
    pub(crate) fn new(bindings: &'b Bindings<'a>, budget: &'b mut Budget) -> Self {
        Self {
            meter: Meter::new(budget),
            bindings,
            budget,
            locals: Vec::new(),
        }
    }

    /// Deducts the accumulated cost from the budget.
    pub(crate) fn finish(self) {
        self.budget.remaining = self.budget.remaining.saturating_sub(self.meter.cost);
    }

    pub(crate) fn eval(&mut self, expr: &Expr) -> Result<Value<'a>> {
        self.meter.step(1)?;
        match &expr.kind {
            Kind::Literal(value) => Ok(value.clone()),
            Kind::TypeName(name) => Ok(Value::Type(Arc::clone(name))),
            Kind::Ident(name) => {
                self.meter.charge(1)?;
                self.variable(name)
            }
            Kind::Select(select) => self.select(select),
            Kind::Call(call) => self.call(call),
            Kind::List(elements) => self.list(elements),
            Kind::Map(entries) => self.map(entries),
            Kind::Comprehension(fold) => self.fold(fold),
            Kind::Struct(object) => self.initializer(object),
            Kind::Missing => Err(EvalError::no_overload()),
        }
    }

    fn variable(&self, name: &str) -> Result<Value<'a>> {
        if let Some((_, value)) = self.locals.iter().rev().find(|(known, _)| **known == *name) {
            return value.clone();
        }
        let missing = || EvalError::failed(format!("no such attribute(s): {name}"));
        self.bindings.value(name).ok_or_else(missing)
    }

    fn is_composed(&self, operand: &Expr) -> bool {
        matches!(&operand.kind, Kind::Ident(name) if **name == *"variables")
            && self.bindings.has_composed()
            && !self.locals.iter().any(|(known, _)| **known == *"variables")
    }

    /// Returns the value of a composited variable, evaluating it on first use.
    fn composed(&mut self, name: &str) -> Result<Value<'a>> {
        let missing = || EvalError::failed(format!("no such key: {name}"));
        let cell = self.bindings.composed(name).ok_or_else(missing)?;
        let state = cell.replace(CompositedVariable::Running);
        let result = match state {
            CompositedVariable::Done(result) => result,
            CompositedVariable::Running => return Err(missing()),
            CompositedVariable::Pending(program) => {
                let mut inner = Evaluator::new(self.bindings, self.budget);
                let result = inner.eval(program.expr());
                inner.finish();
                result.map_err(|why| match why {
                    EvalError::BudgetExhausted => why,
                    why => EvalError::failed(format!(
                        "composited variable {} fails to evaluate: {why}",
                        go_quoted(name)
                    )),
                })
            }
        };
        cell.replace(CompositedVariable::Done(result.clone()));
        result
    }

    fn select(&mut self, select: &Select) -> Result<Value<'a>> {
        if self.is_composed(&select.operand) {
            self.meter.charge(if select.test { 1 } else { 2 })?;
            if select.test {
                return Ok(Value::Bool(self.bindings.composed(&select.field).is_some()));
            }
            let value = self.composed(&select.field)?;
            return Ok(if select.optional { value.some() } else { value });
        }
        let operand = self.eval(&select.operand)?;
        if !select.test {
            self.meter.charge(1)?;
        }
        let (of, was_optional) = match &operand {
            Value::Optional(None) => (None, true),
            Value::Optional(Some(of)) => (Some(&**of), true),
            other => (Some(other), false),
        };
        // Selecting a field of a scalar finds no key, whereas a list rejects string indices.
        let found = match of {
            Some(Value::Map(map)) if self.bindings.unescapes_fields => map
                .field(&crate::unescape(&select.field))
                .or_else(|| map.field(&select.field)),
            Some(Value::Map(map)) => map.field(&select.field),
            Some(Value::List(_)) => return Err(EvalError::failed("unsupported index type 'string' in list")),
            _ => None,
        };
        if select.test {
            return Ok(Value::Bool(found.is_some()));
        }
        if select.optional || was_optional {
            return Ok(found.map_or(Value::Optional(None), Value::some));
        }
        found.ok_or_else(|| operators::no_such_key(&Value::text(&*select.field)))
    }

    fn call(&mut self, call: &Call) -> Result<Value<'a>> {
        match (&*call.function, call.arguments.as_slice()) {
            ("_&&_", [a, b]) => return self.logical(a, b, false),
            ("_||_", [a, b]) => return self.logical(a, b, true),
            ("_?_:_", [condition, yes, no]) => {
                return match self.eval(condition)? {
                    Value::Bool(true) => self.branch(yes),
                    Value::Bool(false) => self.branch(no),
                    _ => Err(EvalError::no_overload()),
                };
            }
            ("_[_]" | "_[?_]", [of, at]) if matches!(at.kind, Kind::Ident(_)) => {
                let of = self.eval(of)?;
                let at = self.branch(at)?;
                return self.apply(call, &[of, at]);
            }
            ("@not_strictly_false", [of]) => {
                self.meter.charge(1)?;
                return match self.eval(of) {
                    Ok(value) => Ok(Value::Bool(value.as_bool().unwrap_or(true))),
                    Err(why) if why.can_be_absorbed() => Ok(Value::Bool(true)),
                    Err(why) => Err(why),
                };
            }
            ("or" | "orValue", [other]) => {
                if let Some(target) = &call.target {
                    return self.or(target, other, &call.function);
                }
            }
            _ => {}
        }
        let mut arguments = Vec::with_capacity(call.arguments.len() + 1);
        for part in call.target.iter().chain(&call.arguments) {
            arguments.push(self.eval(part)?);
        }
        self.apply(call, &arguments)
    }

    fn apply(&mut self, call: &Call, arguments: &[Value<'a>]) -> Result<Value<'a>> {
        let function = &*call.function;
        if !call.is_folded() {
            let cost = call_cost(function, arguments, &mut self.meter)?;
            self.meter.charge(cost)?;
        }
        let unescaped = self.unescaped_lookup(call, arguments);
        let arguments = unescaped.as_deref().unwrap_or(arguments);
        let known = match (function, arguments) {
            ("!_", [Value::Bool(value)]) => Some(Ok(Value::Bool(!value))),
            ("sum", [Value::List(list)]) if list.is_empty() => Some(Ok(empty_sum(call))),
            ("-_", [value]) => Some(operators::negate(value)),
            ("_[_]", [Value::Optional(of), at]) => Some(optional_index(of.as_deref(), at)),
            ("_[_]", [of, at]) => Some(operators::index(of, at)),
            ("_[?_]", [Value::Optional(of), at]) => Some(optional_index(of.as_deref(), at)),
            ("_[?_]", [of, at]) => Some(optional_index(Some(of), at)),
            (_, [a, b]) if !function.starts_with(|letter: char| letter.is_ascii_alphabetic()) => {
                operators::binary(function, a, b, &mut self.meter)
            }
            _ => None,
        };
        let known = known
            .or_else(|| crate::functions::call(function, arguments, call.pattern.as_ref(), &mut self.meter))
            .or_else(|| crate::lists::call(function, arguments, &mut self.meter))
            .or_else(|| crate::authorizer::call(self.bindings.authorizer, function, arguments));
        let Some(result) = known else {
            return Err(no_overload(function, arguments));
        };
        let result = result?;
        self.meter.charge(result_cost(function, &result))?;
        Ok(result)
    }

    /// Returns the arguments of an index or `in` with the key unescaped, if a variable's map has that key. The keys of a
    /// map literal must match exactly, because a claim may choose among them.
    fn unescaped_lookup(&self, call: &Call, arguments: &[Value<'a>]) -> Option<Vec<Value<'a>>> {
        if !self.bindings.unescapes_fields {
            return None;
        }
        let (map_at, key_at) = match (&*call.function, call.arguments.as_slice()) {
            ("_[_]" | "_[?_]", _) => (0, 1),
            // As upstream, `in` does not unescape the keys of a nested map.
            ("@in", [_, within]) if matches!(within.kind, Kind::Ident(_)) => (1, 0),
            _ => return None,
        };
        let of = match arguments.get(map_at)? {
            Value::Optional(of) => of.as_deref()?,
            of => of,
        };
        let Value::Map(map @ Map::Json(..)) = of else {
            return None;
        };
        let key = crate::unescape(arguments.get(key_at)?.as_str()?);
        map.field(&key)?;
        let mut unescaped = arguments.to_vec();
        unescaped[key_at] = Value::text(key);
        Some(unescaped)
    }

    /// Evaluates a conditional's branch or an index. A bare variable has no cost in these positions.
    fn branch(&mut self, expr: &Expr) -> Result<Value<'a>> {
        match &expr.kind {
            Kind::Ident(name) => {
                self.meter.step(1)?;
                self.variable(name)
            }
            _ => self.eval(expr),
        }
    }

    /// Evaluates `&&` or `||`. `decisive` is the operand value that determines the result even if the other operand is
    /// an error.
    fn logical(&mut self, a: &Expr, b: &Expr, decisive: bool) -> Result<Value<'a>> {
        let first = self.eval(a);
        match &first {
            Ok(Value::Bool(value)) if *value == decisive => return first,
            Err(why) if !why.can_be_absorbed() => return first,
            _ => {}
        }
        let second = self.eval(b);
        match &second {
            Ok(Value::Bool(value)) if *value == decisive => return second,
            Err(why) if !why.can_be_absorbed() => return second,
            _ => {}
        }
        for value in [first?, second?] {
            if value.as_bool().is_none() {
                return Err(EvalError::no_overload());
            }
        }
        Ok(Value::Bool(!decisive))
    }

    fn or(&mut self, target: &Expr, other: &Expr, function: &str) -> Result<Value<'a>> {
        match self.eval(target)? {
            Value::Optional(None) => match (function, self.eval(other)?) {
                ("or", value @ Value::Optional(_)) => Ok(value),
                ("or", _) => Err(EvalError::no_overload()),
                (_, value) => Ok(value),
            },
            some @ Value::Optional(_) if function == "or" => Ok(some),
            Value::Optional(Some(of)) => Ok((*of).clone()),
            _ => Err(EvalError::no_overload()),
        }
    }

    fn list(&mut self, elements: &[Element]) -> Result<Value<'a>> {
        // A list of literals is constant-folded upstream, so creating it has no cost.
        if !elements
            .iter()
            .all(|element| matches!(element.value.kind, Kind::Literal(_)))
        {
            self.meter.charge(LIST_COST)?;
        }
        self.meter.allocate_elements(elements.len())?;
        self.elements(elements).map(Value::list)
    }

    fn elements(&mut self, elements: &[Element]) -> Result<Vec<Value<'a>>> {
        let mut made = Vec::with_capacity(elements.len());
        for element in elements {
            let value = self.eval(&element.value)?;
            match value {
                Value::Optional(of) if element.optional => made.extend(of.map(|of| (*of).clone())),
                other if element.optional => {
                    return Err(EvalError::failed(format!(
                        "cannot initialize optional list element from non-optional value {}",
                        shown(&other)
                    )));
                }
                value => made.push(value),
            }
        }
        Ok(made)
    }

    fn map(&mut self, entries: &[Entry]) -> Result<Value<'a>> {
        if !entries
            .iter()
            .all(|entry| entry.key.is_constant() && entry.value.is_constant())
        {
            self.meter.charge(MAP_COST)?;
        }
        self.meter.allocate_elements(entries.len())?;
        let mut made = BTreeMap::new();
        for entry in entries {
            let key = self.eval(&entry.key)?;
            let value = self.eval(&entry.value)?;
            let unusable = || EvalError::failed(format!("unsupported key type: {}", key.type_name()));
            let own = Key::of(&key).ok_or_else(unusable)?;
            if let Some(value) = entry_value(&key, value, entry.optional)? {
                made.insert(own, value);
            }
        }
        Ok(Value::Map(Map::Owned(Arc::new(made))))
    }

    fn initializer(&mut self, object: &Initializer) -> Result<Value<'a>> {
        self.meter.charge(STRUCT_COST)?;
        self.meter.allocate_elements(object.fields.len())?;
        let mut made = BTreeMap::new();
        for field in &object.fields {
            let key = Value::String(Text::Shared(Arc::clone(&field.name)));
            if let Some(value) = entry_value(&key, self.eval(&field.value)?, field.optional)? {
                crate::patch_types::check_field(&object.name, &field.name, &value)?;
                made.insert(Key::String(Arc::clone(&field.name)), value);
            }
        }
        Ok(Value::Map(Map::Struct(Arc::clone(&object.name), Arc::new(made))))
    }

    fn fold(&mut self, fold: &Comprehension) -> Result<Value<'a>> {
        let range = self.eval(&fold.range)?;
        let start = self.eval(&fold.start);
        if let Err(why) = &start
            && !why.can_be_absorbed()
        {
            return start;
        }
        let outside = self.locals.len();
        self.locals.push((Arc::clone(&fold.accumulator), start));
        let walked = self.walk(fold, &range, outside);
        self.locals.truncate(outside + 1);
        let result = walked.and_then(|()| self.eval(&fold.result));
        self.locals.truncate(outside);
        result
    }

    fn walk(&mut self, fold: &Comprehension, range: &Value<'a>, accumulator: usize) -> Result<()> {
        match range {
            Value::List(list) => {
                for index in 0..list.len() {
                    let Some(item) = list.get(index) else { break };
                    let index = Value::Int(i64::try_from(index).unwrap_or(i64::MAX));
                    let (first, second) = if fold.second.is_some() {
                        (index, item)
                    } else {
                        (item, Value::Null)
                    };
                    if !self.iterate(fold, accumulator, first, second)? {
                        break;
                    }
                }
                Ok(())
            }
            Value::Map(map) => {
                for (key, value) in map.iter() {
                    let key = self.written_key(map, key);
                    if !self.iterate(fold, accumulator, key, value)? {
                        break;
                    }
                }
                Ok(())
            }
            other => Err(not_iterable(fold, other)),
        }
    }

    /// Escapes a key that is a property of a schema-typed object. Map keys are returned unchanged.
    fn written_key(&self, map: &Map<'a>, key: Value<'a>) -> Value<'a> {
        match (map, &key) {
            (Map::Json(_, Some(schema)), Value::String(name)) if schema.get("properties").is_some() => {
                crate::schema::escape(name).map_or(key, Value::text)
            }
            _ => key,
        }
    }

    /// Runs one iteration of a comprehension. Returns whether to continue.
    fn iterate(
        &mut self,
        fold: &Comprehension,
        accumulator: usize,
        first: Value<'a>,
        second: Value<'a>,
    ) -> Result<bool> {
        self.locals.truncate(accumulator + 1);
        self.locals.push((Arc::clone(&fold.variable), Ok(first)));
        if let Some(name) = &fold.second {
            self.locals.push((Arc::clone(name), Ok(second)));
        }
        match self.eval(&fold.condition)? {
            Value::Bool(true) => {}
            _ => return Ok(false),
        }
        let step = match self.accumulate_in_place(fold, accumulator, &fold.step) {
            Ok(true) => return Ok(true),
            Ok(false) => self.eval(&fold.step),
            Err(why) => Err(why),
        };
        // The loop continues after a runtime error, which a later element may absorb or replace with its own.
        if let Err(why) = &step
            && !why.can_be_absorbed()
        {
            return Err(why.clone());
        }
        if let Some(slot) = self.locals.get_mut(accumulator) {
            slot.1 = step;
        }
        Ok(true)
    }

    /// Appends to the accumulator in place if that is all the step does, because copying it for each element would be
    /// quadratic. Returns whether the step was handled.
    fn accumulate_in_place(&mut self, fold: &Comprehension, accumulator: usize, step: &Expr) -> Result<bool> {
        let Kind::Call(call) = &step.kind else { return Ok(false) };
        if matches!(self.locals.get(accumulator), Some((_, Err(_)))) {
            return Ok(false);
        }
        let is_accumulator = |part: &Expr| matches!(&part.kind, Kind::Ident(name) if *name == fold.accumulator);
        match (&*call.function, call.arguments.as_slice()) {
            ("_?_:_", [condition, yes, no]) if is_accumulator(no) => {
                if !matches!(&yes.kind, Kind::Call(call) if *call.function == *"_+_" || *call.function == *crate::macros::MAP_INSERT)
                {
                    return Ok(false);
                }
                match self.eval(condition)? {
                    Value::Bool(true) => {
                        if !self.accumulate_in_place(fold, accumulator, yes)? {
                            let value = self.eval(yes)?;
                            self.put(accumulator, value);
                        }
                        Ok(true)
                    }
                    Value::Bool(false) => Ok(true),
                    _ => Err(EvalError::no_overload()),
                }
            }
            ("_+_", [own, new]) if is_accumulator(own) => {
                let Kind::List(elements) = &new.kind else {
                    return Ok(false);
                };
                if !matches!(self.locals.get(accumulator), Some((_, Ok(Value::List(List::Owned(_)))))) {
                    return Ok(false);
                }
                self.meter.charge(2 + LIST_COST)?;
                self.meter.allocate_elements(elements.len())?;
                let values = self.elements(elements)?;
                if let Some((_, Ok(Value::List(List::Owned(list))))) = self.locals.get_mut(accumulator) {
                    Arc::make_mut(list).extend(values);
                }
                Ok(true)
            }
            (crate::macros::MAP_INSERT, [own, rest @ ..]) if is_accumulator(own) => {
                self.meter.charge(2)?;
                let mut values = Vec::with_capacity(rest.len());
                for part in rest {
                    values.push(self.eval(part)?);
                }
                let Some((_, taken @ Ok(Value::Map(_)))) = self.locals.get_mut(accumulator) else {
                    return Ok(false);
                };
                let Ok(Value::Map(map)) = std::mem::replace(taken, Ok(Value::Null)) else {
                    return Ok(false);
                };
                let made = match values.as_slice() {
                    [key, value] => {
                        let entry = std::iter::once((key.clone(), value.clone()));
                        operators::insert(map, entry, &mut self.meter)?
                    }
                    [Value::Map(entries)] => operators::insert(map, entries.iter(), &mut self.meter)?,
                    _ => return Err(EvalError::no_overload()),
                };
                self.put(accumulator, made);
                Ok(true)
            }
            _ => Ok(false),
        }
    }

    fn put(&mut self, accumulator: usize, value: Value<'a>) {
        if let Some(slot) = self.locals.get_mut(accumulator) {
            slot.1 = Ok(value);
        }
    }
}

/// Returns the value of a map entry or a field, or `None` if it is marked with `?` and has no value.
fn entry_value<'a>(key: &Value<'_>, value: Value<'a>, optional: bool) -> Result<Option<Value<'a>>> {
    match value {
        value if !optional => Ok(Some(value)),
        Value::Optional(of) => Ok(of.map(Arc::unwrap_or_clone)),
        other => Err(EvalError::failed(format!(
            "cannot initialize optional entry '{}' from non-optional value {}",
            shown(key),
            shown(&other)
        ))),
    }
}

/// Returns zero of the item type of the list that `sum` is called on.
fn empty_sum<'a>(call: &Call) -> Value<'a> {
    match call.overloads.first().map(|overload| &overload.result) {
        Some(Type::Uint) => Value::Uint(0),
        Some(Type::Double) => Value::Double(0.0),
        Some(Type::Duration) => Value::Duration(Duration { nanos: 0 }),
        _ => Value::Int(0),
    }
}

/// Indexes an optional container. Returns `optional.none()` if the container or the element is absent.
fn optional_index<'a>(of: Option<&Value<'a>>, at: &Value<'a>) -> Result<Value<'a>> {
    match of {
        None => Ok(Value::Optional(None)),
        Some(of) => Ok(operators::index(of, at).map_or(Value::Optional(None), Value::some)),
    }
}

fn no_overload(function: &str, arguments: &[Value<'_>]) -> EvalError {
    let is_operator = !function.starts_with(|letter: char| letter.is_ascii_alphabetic());
    if is_operator || matches!(function, "contains" | "startsWith" | "endsWith") {
        return EvalError::no_overload();
    }
    if matches!(function, "size" | "matches" | "sort") {
        return EvalError::no_overload_of(function);
    }
    let names: Vec<&str> = arguments.iter().map(Value::type_name).collect();
    EvalError::no_overload_of(format!("{function}({})", names.join(", ")))
}

/// Returns the error for a comprehension over a value that is neither a list nor a map. cel-go names its Go type.
fn not_iterable(fold: &Comprehension, range: &Value<'_>) -> EvalError {
    let go_type = match range {
        Value::Null => "types.Null",
        Value::Bool(_) => "types.Bool",
        Value::Int(_) => "types.Int",
        Value::Uint(_) => "types.Uint",
        Value::Double(_) => "types.Double",
        Value::String(_) => "types.String",
        Value::Bytes(_) => "types.Bytes",
        Value::Duration(_) => "types.Duration",
        Value::Timestamp(_) => "types.Timestamp",
        Value::Type(_) => "*types.Type",
        Value::Optional(_) => "*types.Optional",
        other => other.type_name(),
    };
    EvalError::failed(match fold.second {
        Some(_) => format!("unsupported comprehension range type: {go_type}"),
        None => format!("got '{go_type}', expected iterable type"),
    })
}

/// Formats a value for an error message.
pub(crate) fn shown(value: &Value<'_>) -> String {
    match value {
        Value::String(text) => match text {
            Text::Borrowed(text) => (*text).to_owned(),
            Text::Shared(text) => text.to_string(),
        },
        other => crate::convert::to_text(other).unwrap_or_else(|| other.type_name().to_owned()),
    }
}
