//! cel-go's list extension (`sort`, `slice`, `flatten` and others): evaluation and runtime costs.

use std::ops::Range;

use crate::error::EvalError;
use crate::meter::{LIST_COST, Meter, text_bytes};
use crate::operators;
use crate::value::{List, Value};

type Result<T> = std::result::Result<T, EvalError>;

/// Internal function that sorts a list by a second list of keys. The `sortBy` macro expands to it.
pub(crate) const SORT_BY_KEYS: &str = "@sortByAssociatedKeys";
/// The functions of the extension.
pub(crate) const NAMES: [&str; 7] = [
    "distinct",
    "flatten",
    "lists.range",
    "reverse",
    "slice",
    "sort",
    SORT_BY_KEYS,
];
/// Fixed cost of each function: one call and one new list.
pub(crate) const BASE_COST: u64 = 1 + LIST_COST;

/// Returns the cost for each pair of elements that a function may compare. `is_text` stands for strings and bytes.
pub(crate) fn pair_cost(is_text: bool) -> f64 {
    if is_text { 2.1 } else { 2.0 }
}

/// Returns the runtime cost of a call, or `None` if it matches no function of the extension.
pub(crate) fn call_cost(function: &str, arguments: &[Value<'_>]) -> Option<u64> {
    let count = |number: i64| u64::try_from(number).unwrap_or(0);
    let cost = match (function, arguments) {
        ("lists.range", [Value::Int(end)]) => count(*end),
        ("reverse" | "flatten", [Value::List(list)]) => list.len() as u64,
        ("flatten", [Value::List(list), Value::Int(depth)]) => count(*depth).saturating_mul(list.len() as u64),
        ("slice", [Value::List(list), Value::Int(start), Value::Int(end)]) => {
            slice_range(list.len(), *start, *end).map_or(1, |range| range.len() as u64)
        }
        ("distinct" | "sort" | SORT_BY_KEYS, [.., Value::List(keys)]) => {
            let is_text = matches!(keys.get(0), Some(Value::String(_) | Value::Bytes(_)));
            ((keys.len() as u64).saturating_pow(2) as f64 * pair_cost(is_text)) as u64
        }
        _ => return None,
    };
    Some(cost.saturating_add(BASE_COST))
}

/// Calls a function of the extension. Returns `None` if no overload matches the arguments.
pub(crate) fn call<'a>(function: &str, arguments: &[Value<'a>], meter: &mut Meter) -> Option<Result<Value<'a>>> {
    let elements: Result<Vec<Value<'a>>> = match (function, arguments) {
        ("lists.range", [Value::Int(end)]) => {
            let room = meter.allocate_elements(usize::try_from((*end).max(0)).unwrap_or(usize::MAX));
            room.map(|()| (0..*end).map(Value::Int).collect())
        }
        ("reverse", [Value::List(list)]) => pick(list, (0..list.len()).rev(), meter),
        ("slice", [Value::List(list), Value::Int(start), Value::Int(end)]) => {
            slice_range(list.len(), *start, *end).and_then(|range| pick(list, range, meter))
        }
        ("flatten", [Value::List(list)]) => flatten(list, 1, meter),
        ("flatten", [Value::List(list), Value::Int(depth)]) => flatten(list, *depth, meter),
        ("flatten", [of, rest @ ..]) => {
            let (of, depth) = (of.type_name(), rest.first().map_or("", Value::type_name));
            Err(EvalError::no_overload_of(format!("{of}.flatten({depth})")))
        }
        ("distinct", [Value::List(list)]) => distinct(list, meter),
        ("sort", [Value::List(list)]) => sort(list, list, meter),
        (SORT_BY_KEYS, [Value::List(list), Value::List(keys)]) => sort(list, keys, meter),
        _ => return None,
    };
    Some(elements.map(Value::list))
}

/// Returns the elements at the given indices.
fn pick<'a>(
    list: &List<'a>,
    indices: impl ExactSizeIterator<Item = usize>,
    meter: &mut Meter,
) -> Result<Vec<Value<'a>>> {
    meter.allocate_elements(indices.len())?;
    Ok(indices.filter_map(|index| list.get(index)).collect())
}

fn slice_range(len: usize, start: i64, end: i64) -> Result<Range<usize>> {
    let why = match (usize::try_from(start), usize::try_from(end)) {
        (Ok(from), Ok(to)) if (from..=len).contains(&to) => return Ok(from..to),
        _ if start < 0 || end < 0 => "negative indexes not supported".to_owned(),
        _ if start > end => "start index must be less than or equal to end index".to_owned(),
        _ => format!("list is length {len}"),
    };
    Err(EvalError::failed(format!("cannot slice({start}, {end}), {why}")))
}

fn flatten<'a>(list: &List<'a>, depth: i64, meter: &mut Meter) -> Result<Vec<Value<'a>>> {
    if depth < 0 {
        return Err(EvalError::failed("level must be non-negative"));
    }
    let mut flat = Vec::new();
    // The lists being read, innermost last, each with its next index and its remaining depth.
    let mut open = vec![(list.clone(), 0_usize, depth)];
    while let Some((list, index, depth)) = open.pop() {
        meter.step(1)?;
        let Some(item) = list.get(index) else { continue };
        open.push((list, index + 1, depth));
        match item {
            Value::List(inner) if depth > 0 => open.push((inner, 0, depth - 1)),
            other => {
                meter.allocate_elements(1)?;
                flat.push(other);
            }
        }
    }
    Ok(flat)
}

fn distinct<'a>(list: &List<'a>, meter: &mut Meter) -> Result<Vec<Value<'a>>> {
    let mut unique: Vec<Value<'a>> = Vec::new();
    for item in list.iter() {
        if operators::position(&unique, &item, meter)?.is_none() {
            meter.allocate_elements(1)?;
            unique.push(item);
        }
    }
    Ok(unique)
}

/// Sorts a list by the keys at the same indices. The sort is stable, and NaN comes last.
fn sort<'a>(list: &List<'a>, keys: &List<'a>, meter: &mut Meter) -> Result<Vec<Value<'a>>> {
    let mut keys: Vec<(usize, Value<'a>)> = keys.iter().enumerate().collect();
    let Some((_, first)) = keys.first() else {
        return Ok(Vec::new());
    };
    if !is_nan(first) && operators::compare(first, first).is_err() {
        return Err(EvalError::failed("list elements must be comparable"));
    }
    let comparisons_per_key = u64::from(keys.len().ilog2()) + 1;
    for (_, key) in &keys {
        if key.type_name() != first.type_name() {
            return Err(EvalError::failed("list elements must have the same type"));
        }
        meter.step(comparisons_per_key * (1 + text_bytes(key) / 64))?;
    }
    keys.sort_by(|(_, a), (_, b)| operators::compare(a, b).unwrap_or_else(|_| is_nan(a).cmp(&is_nan(b))));
    pick(list, keys.into_iter().map(|(index, _)| index), meter)
}

fn is_nan(value: &Value<'_>) -> bool {
    matches!(value, Value::Double(number) if number.is_nan())
}
