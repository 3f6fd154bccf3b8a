//! CEL macros: `has`, comprehensions with one or two variables, `sortBy` and `cel.bind`.
//!
//! The standard macros of the `cel` crate are not used, because their set and their errors differ from cel-go's.

use cel::Env;
use cel::common::ast::operators;
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, ListExpr, LiteralValue, MapExpr};
use cel::parser::{Macro, MacroExprHelper, ParseError};

use crate::environment::Dialect;
use crate::lists::SORT_BY_KEYS;

/// Name of a comprehension's accumulator variable.
const ACCUMULATOR: &str = "@result";
/// Internal function that inserts one entry, or all entries of a map, into a map. Expressions cannot call it by name.
pub(crate) const MAP_INSERT: &str = "cel.@mapInsert";
/// Variable that holds the list which `sortBy` sorts.
const SORT_INPUT: &str = "@sort_input";

/// Arguments of a macro call: the first iteration variable, the optional filter and the body.
struct MacroArgs {
    first: String,
    filter: Option<IdedExpr>,
    body: IdedExpr,
}

/// The accumulator's initial value, loop condition, loop step and result that a macro expands to.
struct Expansion {
    start: IdedExpr,
    condition: IdedExpr,
    step: IdedExpr,
    result: IdedExpr,
}

/// The iteration variables that a macro takes, and how they are checked.
#[derive(Clone, Copy)]
struct Variables {
    count: usize,
    /// Error for a variable that is not an identifier.
    not_a_name: &'static str,
    /// Rejects `__result__`, which cel-go reserves for the accumulator.
    reserves_result: bool,
}

impl Variables {
    const TWO: Self = Self {
        count: 2,
        not_a_name: "argument must be a simple name",
        reserves_result: true,
    };
    const MAPPING: Self = Self {
        count: 1,
        not_a_name: "argument is not an identifier",
        reserves_result: true,
    };
}

/// Builds the loop of a comprehension macro.
type Shape = fn(&mut MacroExprHelper<'_>, MacroArgs) -> Expansion;

/// Returns a parser environment with the macros of a dialect.
pub(crate) fn environment(dialect: Dialect) -> Env {
    let mapping = Variables {
        reserves_result: dialect.strict_names(),
        ..Variables::MAPPING
    };
    let quantifier = Variables {
        not_a_name: Variables::TWO.not_a_name,
        ..mapping
    };
    let mut macros = vec![
        Macro::global("has", 1, has),
        comprehension("all", 2, quantifier, all),
        comprehension("exists", 2, quantifier, exists),
        comprehension("exists_one", 2, quantifier, exists_one),
        comprehension("filter", 2, mapping, filter_list),
        comprehension("map", 2, mapping, transform_list),
        comprehension("map", 3, mapping, transform_list),
        comprehension("all", 3, Variables::TWO, all),
        comprehension("exists", 3, Variables::TWO, exists),
        comprehension("existsOne", 3, Variables::TWO, exists_one),
        comprehension("exists_one", 3, Variables::TWO, exists_one),
    ];
    for arguments in [3, 4] {
        macros.extend([
            comprehension("transformList", arguments, Variables::TWO, transform_list),
            comprehension("transformMap", arguments, Variables::TWO, transform_map),
            comprehension("transformMapEntry", arguments, Variables::TWO, transform_map_entry),
        ]);
    }
    if !dialect.strict_names() {
        // Upstream has this spelling only with two variables.
        macros.push(comprehension("existsOne", 2, quantifier, exists_one));
    }
    if dialect.bind {
        macros.push(Macro::receiver("bind", 3, bind));
    }
    if dialect.lists {
        macros.push(Macro::receiver("sortBy", 2, sort_by));
    }
    // This has only the macros `optMap` and `optFlatMap`.
    let mut env = Env::default().with_stdlib();
    for each in macros {
        // Fails only if the macro is already registered, in which case the existing one is used.
        let _ = env.add_macro(each);
    }
    env
}

fn comprehension(name: &str, arguments: usize, variables: Variables, shape: Shape) -> Macro {
    Macro::receiver(name, arguments, move |helper, target, args| {
        expand(helper, target, args, variables, shape)
    })
}

fn has(
    helper: &mut MacroExprHelper<'_>,
    _target: &mut Option<IdedExpr>,
    arguments: &mut Vec<IdedExpr>,
) -> Result<Option<IdedExpr>, ParseError> {
    let Some(argument) = arguments.pop() else {
        return Ok(None);
    };
    let Expr::Select(mut select) = argument.expr else {
        return Err(helper.new_error(argument.id, "invalid argument to has() macro"));
    };
    select.test = true;
    Ok(Some(helper.next_expr(Expr::Select(select))))
}

/// Expands `list.sortBy(x, key)` to a sort of `list` by the keys `list.map(x, key)`, evaluating `list` once.
fn sort_by(
    helper: &mut MacroExprHelper<'_>,
    target: &mut Option<IdedExpr>,
    arguments: &mut Vec<IdedExpr>,
) -> Result<Option<IdedExpr>, ParseError> {
    let Some(list) = target.take() else { return Ok(None) };
    if matches!(list.expr, Expr::Literal(_) | Expr::Map(_) | Expr::Struct(_)) {
        let message = "sortBy can only be applied to a list, identifier, comprehension, call or select expression";
        return Err(helper.new_error(list.id, message));
    }
    let input = helper.next_expr(Expr::Ident(SORT_INPUT.to_owned()));
    let mut range = Some(input.clone());
    let keys = expand(helper, &mut range, arguments, Variables::MAPPING, transform_list)?;
    let sorted = helper.next_expr(Expr::Call(CallExpr {
        func_name: SORT_BY_KEYS.to_owned(),
        target: Some(Box::new(input)),
        args: keys.into_iter().collect(),
    }));
    Ok(Some(with_binding(helper, SORT_INPUT.to_owned(), list, sorted)))
}

/// Expands `cel.bind(name, value, body)`.
fn bind(
    helper: &mut MacroExprHelper<'_>,
    target: &mut Option<IdedExpr>,
    arguments: &mut Vec<IdedExpr>,
) -> Result<Option<IdedExpr>, ParseError> {
    if !matches!(target.as_ref().map(|target| &target.expr), Some(Expr::Ident(name)) if name == "cel") {
        return Ok(None);
    }
    let Ok([variable, value, body]) = <[IdedExpr; 3]>::try_from(std::mem::take(arguments)) else {
        return Ok(None);
    };
    let Expr::Ident(name) = variable.expr else {
        return Err(helper.new_error(variable.id, "cel.bind() variable names must be simple identifiers"));
    };
    Ok(Some(with_binding(helper, name, value, body)))
}

/// Binds a variable within `body`, as the accumulator of a comprehension over an empty list.
fn with_binding(helper: &mut MacroExprHelper<'_>, name: String, value: IdedExpr, body: IdedExpr) -> IdedExpr {
    let binding = ComprehensionExpr {
        iter_range: helper.next_expr(Expr::List(ListExpr::default())),
        iter_var: "#unused".to_owned(),
        iter_var2: None,
        accu_init: value,
        loop_cond: boolean(helper, false),
        loop_step: helper.next_expr(Expr::Ident(name.clone())),
        accu_var: name,
        result: body,
    };
    helper.next_expr(Expr::Comprehension(Box::new(binding)))
}

fn expand(
    helper: &mut MacroExprHelper<'_>,
    target: &mut Option<IdedExpr>,
    arguments: &mut Vec<IdedExpr>,
    variables: Variables,
    shape: Shape,
) -> Result<Option<IdedExpr>, ParseError> {
    let Some(range) = target.take() else { return Ok(None) };
    let mut given = std::mem::take(arguments).into_iter();
    let declared = given.by_ref().take(variables.count);
    let mut names = variable_names(helper, declared, variables)?.into_iter();
    let (Some(first), Some(body)) = (names.next(), given.next_back()) else {
        return Err(helper.new_error(range.id, "argument is missing"));
    };
    let parts = MacroArgs {
        first: first.clone(),
        filter: given.next(),
        body,
    };
    let shape = shape(helper, parts);
    Ok(Some(helper.next_expr(Expr::Comprehension(Box::new(
        ComprehensionExpr {
            iter_range: range,
            iter_var: first,
            iter_var2: names.next(),
            accu_var: ACCUMULATOR.to_owned(),
            accu_init: shape.start,
            loop_cond: shape.condition,
            loop_step: shape.step,
            result: shape.result,
        },
    )))))
}

fn variable_names(
    helper: &MacroExprHelper<'_>,
    arguments: impl Iterator<Item = IdedExpr>,
    variables: Variables,
) -> Result<Vec<String>, ParseError> {
    let mut names: Vec<String> = Vec::new();
    let mut reserved = None;
    for argument in arguments {
        let Expr::Ident(name) = argument.expr else {
            return Err(helper.new_error(argument.id, variables.not_a_name));
        };
        if names.contains(&name) {
            return Err(helper.new_error(argument.id, format!("duplicate variable name: {name}")));
        }
        if variables.reserves_result && name == "__result__" {
            reserved = Some(argument.id);
        }
        names.push(name);
    }
    match reserved {
        Some(id) => Err(helper.new_error(id, "iteration variable overwrites accumulator variable")),
        None => Ok(names),
    }
}

fn accumulator(helper: &mut MacroExprHelper<'_>) -> IdedExpr {
    helper.next_expr(Expr::Ident(ACCUMULATOR.to_owned()))
}

fn boolean(helper: &mut MacroExprHelper<'_>, value: bool) -> IdedExpr {
    helper.next_expr(Expr::Literal(LiteralValue::Boolean(value.into())))
}

fn number(helper: &mut MacroExprHelper<'_>, value: i64) -> IdedExpr {
    helper.next_expr(Expr::Literal(LiteralValue::Int(value.into())))
}

fn call(helper: &mut MacroExprHelper<'_>, function: &str, args: Vec<IdedExpr>) -> IdedExpr {
    helper.next_expr(Expr::Call(CallExpr {
        func_name: function.to_owned(),
        target: None,
        args,
    }))
}

fn all(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let so_far = accumulator(helper);
    let condition = call(helper, operators::NOT_STRICTLY_FALSE, vec![so_far]);
    let so_far = accumulator(helper);
    Expansion {
        start: boolean(helper, true),
        condition,
        step: call(helper, operators::LOGICAL_AND, vec![so_far, parts.body]),
        result: accumulator(helper),
    }
}

fn exists(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let so_far = accumulator(helper);
    let none = call(helper, operators::LOGICAL_NOT, vec![so_far]);
    let condition = call(helper, operators::NOT_STRICTLY_FALSE, vec![none]);
    let so_far = accumulator(helper);
    Expansion {
        start: boolean(helper, false),
        condition,
        step: call(helper, operators::LOGICAL_OR, vec![so_far, parts.body]),
        result: accumulator(helper),
    }
}

fn exists_one(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let (so_far, one) = (accumulator(helper), number(helper, 1));
    let more = call(helper, operators::ADD, vec![so_far, one]);
    let so_far = accumulator(helper);
    let step = call(helper, operators::CONDITIONAL, vec![parts.body, more, so_far]);
    let (so_far, one) = (accumulator(helper), number(helper, 1));
    Expansion {
        start: number(helper, 0),
        condition: boolean(helper, true),
        step,
        result: call(helper, operators::EQUALS, vec![so_far, one]),
    }
}

/// Builds a comprehension that runs `step` for the entries that pass the filter.
fn transform_loop(
    helper: &mut MacroExprHelper<'_>,
    start: Expr,
    step: IdedExpr,
    filter: Option<IdedExpr>,
) -> Expansion {
    let step = match filter {
        Some(filter) => {
            let so_far = accumulator(helper);
            call(helper, operators::CONDITIONAL, vec![filter, step, so_far])
        }
        None => step,
    };
    Expansion {
        start: helper.next_expr(start),
        condition: boolean(helper, true),
        step,
        result: accumulator(helper),
    }
}

fn transform_list(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let so_far = accumulator(helper);
    let one = helper.next_expr(Expr::List(ListExpr::new(vec![parts.body])));
    let step = call(helper, operators::ADD, vec![so_far, one]);
    transform_loop(helper, Expr::List(ListExpr::default()), step, parts.filter)
}

fn filter_list(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let element = helper.next_expr(Expr::Ident(parts.first.clone()));
    let parts = MacroArgs {
        first: parts.first,
        filter: Some(parts.body),
        body: element,
    };
    transform_list(helper, parts)
}

fn transform_map(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let so_far = accumulator(helper);
    let key = helper.next_expr(Expr::Ident(parts.first));
    let step = call(helper, MAP_INSERT, vec![so_far, key, parts.body]);
    transform_loop(helper, Expr::Map(MapExpr::default()), step, parts.filter)
}

fn transform_map_entry(helper: &mut MacroExprHelper<'_>, parts: MacroArgs) -> Expansion {
    let so_far = accumulator(helper);
    let step = call(helper, MAP_INSERT, vec![so_far, parts.body]);
    transform_loop(helper, Expr::Map(MapExpr::default()), step, parts.filter)
}
