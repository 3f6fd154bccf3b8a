//! CEL macros that the `cel` crate lacks: two-variable comprehensions (`transformList` and others) and `cel.bind`.

use cel::Env;
use cel::common::ast::operators;
use cel::common::ast::{CallExpr, ComprehensionExpr, Expr, IdedExpr, ListExpr, LiteralValue, MapExpr};
use cel::parser::{Macro, MacroExprHelper, ParseError};

/// Name of a comprehension's accumulator variable.
const ACCUMULATOR: &str = "@result";
/// Internal function that inserts one entry, or all entries of a map, into a map. Expressions cannot call it by name.
pub(crate) const MAP_INSERT: &str = "cel.@mapInsert";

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

/// Returns a parser environment with the standard, optional and two-variable comprehension macros.
pub(crate) fn environment() -> Env {
    let mut env = Env::stdlib();
    let mut add = |name: &str, arguments: usize, shape: fn(&mut MacroExprHelper<'_>, MacroArgs) -> Expansion| {
        let expand = move |helper: &mut MacroExprHelper<'_>,
                           target: &mut Option<IdedExpr>,
                           args: &mut Vec<IdedExpr>| { expand(helper, target, args, shape) };
        // Fails only if the macro is already registered, in which case the existing one is used.
        let _ = env.add_macro(Macro::receiver(name, arguments, expand));
    };
    add("all", 3, all);
    add("exists", 3, exists);
    add("existsOne", 3, exists_one);
    add("exists_one", 3, exists_one);
    for arguments in [3, 4] {
        add("transformList", arguments, transform_list);
        add("transformMap", arguments, transform_map);
        add("transformMapEntry", arguments, transform_map_entry);
    }
    env
}

/// Like [`environment`], with `cel.bind(name, value, body)`.
pub(crate) fn environment_with_bind() -> Env {
    let mut env = environment();
    let _ = env.add_macro(Macro::receiver("bind", 3, bind));
    env
}

/// Expands `cel.bind` to a comprehension over an empty list, whose accumulator is the bound variable.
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
    Ok(Some(helper.next_expr(Expr::Comprehension(Box::new(binding)))))
}

fn expand(
    helper: &mut MacroExprHelper<'_>,
    target: &mut Option<IdedExpr>,
    arguments: &mut Vec<IdedExpr>,
    shape: fn(&mut MacroExprHelper<'_>, MacroArgs) -> Expansion,
) -> Result<Option<IdedExpr>, ParseError> {
    let Some(range) = target.take() else { return Ok(None) };
    let mut given = std::mem::take(arguments).into_iter();
    let (Some(first), Some(second)) = (given.next(), given.next()) else {
        return Err(helper.new_error(range.id, "argument is not an identifier"));
    };
    let second_id = second.id;
    let first = variable(helper, first)?;
    let second = variable(helper, second)?;
    if first == second {
        return Err(helper.new_error(second_id, format!("duplicate variable name: {first}")));
    }
    let Some(body) = given.next_back() else {
        return Err(helper.new_error(second_id, "argument is missing"));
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
            iter_var2: Some(second),
            accu_var: ACCUMULATOR.to_owned(),
            accu_init: shape.start,
            loop_cond: shape.condition,
            loop_step: shape.step,
            result: shape.result,
        },
    )))))
}

fn variable(helper: &MacroExprHelper<'_>, argument: IdedExpr) -> Result<String, ParseError> {
    match argument.expr {
        Expr::Ident(name) if name == ACCUMULATOR || name == "__result__" => {
            Err(helper.new_error(argument.id, "iteration variable overwrites accumulator variable"))
        }
        Expr::Ident(name) => Ok(name),
        _ => Err(helper.new_error(argument.id, "argument must be a simple name")),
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
