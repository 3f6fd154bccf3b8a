//! CEL runtime cost tracking and cost budgets. Costs are counted as upstream counts them. Evaluation steps and memory
//! have separate limits, so that an expression that is cheap by upstream's model still cannot run long.

use crate::error::EvalError;
use crate::value::Value;

/// Maximum number of steps (nodes evaluated, elements compared) of one expression.
const STEPS_MAX: u64 = 20_000_000;
/// Maximum total size of the values that one expression allocates.
const ALLOCATED_BYTES_MAX: u64 = 64 << 20;
/// Bytes charged for each allocated list or map element.
const ELEMENT_BYTES: u64 = 64;

/// Costs of creating a list and a map, and of an authorization check.
pub(crate) const LIST_COST: u64 = 10;
pub(crate) const MAP_COST: u64 = 30;
pub(crate) const STRUCT_COST: u64 = 40;
pub(crate) const CHECK_COST: u64 = 350_000;

/// Runtime cost budget that the expressions of one request share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// Cost remaining for all expressions.
    pub remaining: u64,
    /// Cost limit of a single expression.
    pub per_expression: u64,
}

impl Budget {
    /// Returns the budget for the CRD validation rules or the admission policies of one request.
    pub const fn per_call() -> Self {
        Self {
            remaining: 10_000_000,
            per_expression: 1_000_000,
        }
    }

    /// Returns the budget for the match conditions of one policy or webhook.
    pub const fn match_conditions() -> Self {
        Self {
            remaining: 2_500_000,
            per_expression: 1_000_000,
        }
    }
}

/// Cost, step and allocation counters of one expression.
#[derive(Debug)]
pub(crate) struct Meter {
    pub(crate) cost: u64,
    limit: u64,
    /// Error to return when `limit` is exceeded.
    limit_error: EvalError,
    steps: u64,
    allocated_bytes: u64,
}

impl Meter {
    pub(crate) fn new(budget: &Budget) -> Self {
        let by_expression = budget.per_expression <= budget.remaining;
        Self {
            cost: 0,
            limit: budget.per_expression.min(budget.remaining),
            limit_error: if by_expression {
                EvalError::CostLimit
            } else {
                EvalError::BudgetExhausted
            },
            steps: 0,
            allocated_bytes: 0,
        }
    }

    /// Adds runtime cost, and fails if the limit is exceeded.
    pub(crate) fn charge(&mut self, cost: u64) -> Result<(), EvalError> {
        self.cost = self.cost.saturating_add(cost);
        if self.cost > self.limit {
            Err(self.limit_error.clone())
        } else {
            Ok(())
        }
    }

    /// Adds evaluation steps, and fails if [`STEPS_MAX`] is exceeded.
    pub(crate) fn step(&mut self, steps: u64) -> Result<(), EvalError> {
        self.steps = self.steps.saturating_add(steps);
        if self.steps > STEPS_MAX {
            Err(EvalError::CostLimit)
        } else {
            Ok(())
        }
    }

    /// Accounts for an allocation. Call it before allocating.
    pub(crate) fn allocate_bytes(&mut self, bytes: usize) -> Result<(), EvalError> {
        self.allocated_bytes = self.allocated_bytes.saturating_add(bytes as u64);
        if self.allocated_bytes > ALLOCATED_BYTES_MAX {
            Err(EvalError::CostLimit)
        } else {
            Ok(())
        }
    }

    /// Accounts for an allocation of list or map elements.
    pub(crate) fn allocate_elements(&mut self, elements: usize) -> Result<(), EvalError> {
        let bytes = (elements as u64).saturating_mul(ELEMENT_BYTES);
        self.allocate_bytes(usize::try_from(bytes).unwrap_or(usize::MAX))
    }

    /// Returns the number of bytes that may still be allocated.
    pub(crate) fn bytes_left(&self) -> usize {
        usize::try_from(ALLOCATED_BYTES_MAX.saturating_sub(self.allocated_bytes)).unwrap_or(usize::MAX)
    }
}

/// Multiplies a size by a cost factor, rounding up and saturating. Upstream computes this in floating point.
pub(crate) fn scaled(size: u64, factor: f64) -> u64 {
    (size as f64 * factor).ceil() as u64
}

/// Returns the cost of parsing a label or field selector: one list, and one requirement per two characters.
pub(crate) fn selector_cost(chars: u64) -> u64 {
    let requirements = scaled(scaled(chars, 0.5), 50.0);
    requirements
        .saturating_add(scaled(chars, 0.1))
        .saturating_add(LIST_COST)
}

/// Returns the cost of traversing `size` characters `times` times.
fn traversal_cost(size: u64, times: u64) -> u64 {
    size.saturating_mul(times).div_ceil(10)
}

/// Returns the cost that is charged before a call.
pub(crate) fn call_cost(function: &str, arguments: &[Value<'_>], meter: &mut Meter) -> Result<u64, EvalError> {
    let size = |index: usize| arguments.get(index).map_or(0, Value::size);
    let first_text = arguments.first().map_or(0, text_bytes);
    meter.step(1 + first_text / 16)?;
    Ok(match function {
        "check" => CHECK_COST,
        "fieldSelector" | "labelSelector" => selector_cost(size(1)),
        "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf" => match arguments.first() {
            Some(of) => traversal(of, meter)?,
            None => 0,
        },
        "url" | "lowerAscii" | "upperAscii" | "substring" | "trim" | "jsonpatch.escapeKey" => {
            traversal_cost(size(0), 1)
        }
        "cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver" => traversal_cost(size(0), 1),
        "ip" if matches!(arguments.first(), Some(Value::Cidr(_))) => 1,
        "ip" => traversal_cost(size(0), 1),
        "replace" | "split" | "ip.isCanonical" => traversal_cost(size(0), 2),
        // Charged after the call, by the length of the result.
        "join" => 0,
        "find" | "findAll" => traversal_cost(size(0) + 1, 1).saturating_mul(size(1).div_ceil(4)),
        "matches" => traversal_cost(size(0) + 1, 1).saturating_mul(size(1).div_ceil(4)),
        "containsIP" => {
            traversal_cost(size(0), 2)
                + if arguments.get(1).is_some_and(is_text) {
                    traversal_cost(size(1), 1)
                } else {
                    0
                }
        }
        "containsCIDR" => {
            let read = if arguments.get(1).is_some_and(is_text) {
                traversal_cost(size(1), 1)
            } else {
                0
            };
            traversal_cost(size(0), 2) + traversal_cost(size(0), 1) + 1 + read
        }
        "startsWith" | "endsWith" => traversal_cost(size(0), 1),
        "strings.quote" | "format" => traversal_cost(size(0), 1),
        "bytes" if matches!(arguments.first(), Some(Value::String(_))) => traversal_cost(size(0), 1),
        "string" if matches!(arguments.first(), Some(Value::Bytes(_))) => traversal_cost(size(0), 1),
        "contains" => traversal_cost(size(0), 1).saturating_mul(traversal_cost(size(1), 1)),
        "@in" if matches!(arguments.get(1), Some(Value::List(_))) => size(1),
        "_==_" if matches!(arguments.first(), Some(Value::Ip(_) | Value::Cidr(_))) => 1,
        "_==_" | "_!=_" => traversal_cost(size(0).min(size(1)), 1),
        "_<_" | "_<=_" | "_>_" | "_>=_" if arguments.first().is_some_and(is_text) => {
            traversal_cost(size(0).min(size(1)), 1)
        }
        "_+_" if arguments.first().is_some_and(is_text) => traversal_cost(size(0).saturating_add(size(1)), 1),
        "sets.contains" | "sets.intersects" => size(0).saturating_mul(size(1)).saturating_add(1),
        "sets.equivalent" => size(0).saturating_mul(size(1)).saturating_mul(2).saturating_add(1),
        "validate" => match arguments.first() {
            Some(Value::Format(format)) => {
                traversal_cost(size(1) + 1, 1).saturating_mul(format.pattern_chars().div_ceil(4))
            }
            _ => 1,
        },
        _ => crate::lists::call_cost(function, arguments).unwrap_or(1),
    })
}

/// Returns the cost that is charged after a call, which depends on its result.
pub(crate) fn result_cost(function: &str, result: &Value<'_>) -> u64 {
    if function == "join" {
        traversal_cost(result.size(), 2)
    } else {
        0
    }
}

fn is_text(value: &Value<'_>) -> bool {
    matches!(value, Value::String(_) | Value::Bytes(_))
}

/// Returns the length of a string or byte string in bytes, and 0 for other values.
pub(crate) fn text_bytes(value: &Value<'_>) -> u64 {
    match value {
        Value::String(text) => text.len() as u64,
        Value::Bytes(bytes) => bytes.len() as u64,
        _ => 0,
    }
}

fn traversal(value: &Value<'_>, meter: &mut Meter) -> Result<u64, EvalError> {
    meter.step(1)?;
    Ok(match value {
        Value::String(_) | Value::Bytes(_) => text_bytes(value) / 10,
        Value::List(list) => {
            let mut cost = 0_u64;
            for item in list.iter() {
                cost = cost.saturating_add(traversal(&item, meter)?);
            }
            cost
        }
        Value::Map(map) => {
            let mut cost = 0_u64;
            for (key, value) in map.iter() {
                cost = cost.saturating_add(traversal(&key, meter)?.saturating_add(traversal(&value, meter)?));
            }
            cost
        }
        _ => 1,
    })
}
