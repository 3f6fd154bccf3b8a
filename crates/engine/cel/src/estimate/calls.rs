//! Estimated cost and result size of each function: Kubernetes' library estimator, then cel-go's defaults.

use super::Size;
use crate::declarations::Overload;
use crate::expr::{Call, Kind};
use crate::lists::{self, SORT_BY_KEYS};
use crate::meter::{CHECK_COST, scaled, selector_cost};
use crate::types::Type;
use crate::value::Value;

/// Estimates for the operands of a call.
pub(super) struct Operands<'c> {
    pub(super) call: &'c Call,
    pub(super) target: Size,
    /// The size of the target's items, if it is a list.
    pub(super) items: Size,
    pub(super) arguments: &'c [Option<Size>],
}

/// Returns the cost of traversing a string.
fn traversal(size: Size) -> u64 {
    scaled(size.max, 0.1)
}

/// Returns the estimate for a function of the list extension that costs `factor` for each element of its result.
fn new_list(size: Size, factor: f64) -> (u64, Option<Size>) {
    (scaled(size.max, factor).saturating_add(lists::BASE_COST), Some(size))
}

/// Returns the estimate for a function that compares the elements of a list with each other. Like upstream, this takes
/// the number of pairs for the size of the result.
fn pairwise(size: Size, is_text: bool) -> (u64, Option<Size>) {
    new_list(size.times(size), lists::pair_cost(is_text))
}

impl Operands<'_> {
    /// Returns an argument that is an integer literal, with 0 for a negative one.
    fn literal(&self, index: usize) -> Option<u64> {
        match &self.call.arguments.get(index)?.kind {
            Kind::Literal(Value::Int(number)) => Some(u64::try_from(*number).unwrap_or(0)),
            _ => None,
        }
    }

    fn argument(&self, index: usize) -> Size {
        self.arguments.get(index).copied().flatten().unwrap_or(Size::UNKNOWN)
    }

    /// Returns the cost of one overload, excluding its operands, and the size of its result if known.
    pub(super) fn estimate(&self, overload: &Overload) -> (u64, Option<Size>) {
        let (target, first, second) = (self.target, self.argument(0), self.argument(1));
        let regex = || traversal(target.plus(Size::exactly(1))).saturating_mul(scaled(first.max, 0.25));
        let sized = |cost: u64, size: Size| (cost, Some(size));
        let cost = match (&*self.call.function, overload.arguments.as_slice()) {
            ("url" | "jsonpatch.escapeKey", _) => return sized(traversal(first), first),
            ("lowerAscii" | "upperAscii" | "substring" | "trim", _) => return sized(traversal(target), target),
            ("replace", _) => return sized(scaled(target.max, 0.2), replaced(target, first, second)),
            ("split", _) => {
                let max = match self.call.arguments.get(1).map(|limit| &limit.kind) {
                    Some(Kind::Literal(Value::Int(limit))) => *limit as u64,
                    _ => target.max,
                };
                return sized(scaled(target.max, 0.2), Size::up_to(max));
            }
            ("join", _) => {
                let size = self.joined();
                return sized(traversal(size), size);
            }
            ("find" | "findAll", _) => return sized(regex(), Size::up_to(target.max)),
            ("bytes", [Type::String]) => return sized(traversal(first), first.times(Size { min: 1, max: 4 })),
            ("string", [Type::Bytes]) => {
                let min = first.min / 4;
                return sized(traversal(first), Size { min, ..first });
            }
            ("strings.quote", _) => {
                let escaped = first.times(Size { min: 1, max: 2 });
                return sized(traversal(first), escaped.plus(Size::exactly(2)));
            }
            ("_+_", [Type::List(_), _]) => return sized(1, first.plus(second)),
            ("_+_", [Type::String | Type::Bytes, _]) => {
                return sized(traversal(first.plus(second)), first.plus(second));
            }
            ("_?_:_", _) => return sized(0, second.union(self.argument(2))),
            ("slice", _) => {
                let (start, end) = (self.literal(0).unwrap_or(0), self.literal(1).unwrap_or(target.max));
                return new_list(Size::exactly(end.wrapping_sub(start)), 1.0);
            }
            ("lists.range", _) => return new_list(Size::exactly(self.literal(0).unwrap_or(u64::MAX)), 1.0),
            ("reverse" | "flatten", [_]) => return new_list(target, 1.0),
            ("flatten", _) => return new_list(target, self.literal(0).unwrap_or(u64::MAX) as f64),
            ("distinct", _) => return pairwise(target, false),
            ("sort", [Type::List(key)]) => return pairwise(target, matches!(**key, Type::String | Type::Bytes)),
            (SORT_BY_KEYS, [_, Type::List(key)]) => {
                return pairwise(first, matches!(**key, Type::String | Type::Bytes));
            }
            ("_&&_" | "_||_", _) => 0,
            ("check", _) => CHECK_COST,
            ("fieldSelector" | "labelSelector", _) => selector_cost(first.max),
            ("isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf", _) => match self.item_type() {
                Some(Type::String | Type::Bytes) => target.max.saturating_mul(traversal(self.items).saturating_add(1)),
                Some(_) => target.max,
                None => traversal(target),
            },
            ("cidr" | "isIP" | "isCIDR" | "quantity" | "isQuantity" | "semver" | "isSemver", _)
            | ("startsWith" | "endsWith", _)
            | ("ip", [Type::String]) => traversal(first),
            ("ip.isCanonical", _) => scaled(first.max, 0.2),
            ("containsIP", [_, Type::String]) => traversal(first).saturating_add(4),
            ("containsIP", _) => 4,
            ("containsCIDR", [_, Type::String]) => traversal(first).saturating_add(7),
            ("containsCIDR", _) => 7,
            ("validate", _) => scaled(traversal(first), 32.0),
            ("sets.contains" | "sets.intersects", _) => first.times(second).max.saturating_add(1),
            ("sets.equivalent", _) => scaled(first.times(second).max, 2.0).saturating_add(1),
            ("format", _) => traversal(target),
            ("@in", [_, Type::List(_)]) => second.max,
            ("matches", _) if overload.member => regex(),
            ("contains", _) => traversal(target).saturating_mul(traversal(first)),
            ("_==_", _) => self
                .library_equality()
                .unwrap_or_else(|| scaled(first.max.min(second.max), 0.1)),
            ("_!=_", _) | ("_<_" | "_<=_" | "_>_" | "_>=_", [Type::String | Type::Bytes, _]) => {
                scaled(first.max.min(second.max), 0.1)
            }
            _ => 1,
        };
        (cost, None)
    }

    fn item_type(&self) -> Option<&Type> {
        match &self.call.target.as_ref()?.of {
            Type::List(item) => Some(item),
            _ => None,
        }
    }

    fn joined(&self) -> Size {
        let items = match self.item_type() {
            Some(_) => self.target.times(self.items),
            None => Size::exactly(0),
        };
        if self.arguments.is_empty() {
            return items;
        }
        let separators = Size {
            min: self.target.min.saturating_sub(1),
            max: self.target.max.saturating_sub(1),
        };
        items.plus(self.argument(0).times(separators))
    }

    /// Returns the cost of comparing two values of the same Kubernetes library type.
    fn library_equality(&self) -> Option<u64> {
        let [left, right] = self.call.arguments.as_slice() else {
            return None;
        };
        let name = match (&left.of, &right.of) {
            (Type::Struct(left), Type::Struct(right)) if left.name == right.name => left.name.as_str(),
            _ => return None,
        };
        match name {
            "kubernetes.NamedFormat" => Some(7),
            "kubernetes.URL" => Some(self.arguments.get(1).copied().flatten().map_or(1, traversal)),
            _ => crate::declarations::type_named(name).map(|_| 1),
        }
    }
}

/// Returns the size of a string after `old` is replaced with `new`.
fn replaced(text: Size, old: Size, new: Size) -> Size {
    let bound = |length: u64, old: u64, new: u64, keeps_length: bool| match old {
        // An empty string matches around every character.
        0 => length.saturating_add(1).saturating_mul(new).saturating_add(length),
        _ if keeps_length => length,
        _ => length.div_ceil(old).saturating_mul(new),
    };
    Size {
        min: bound(text.min, old.max, new.min, old.max <= new.min),
        max: bound(text.max, old.min, new.max, new.max <= old.min),
    }
}
