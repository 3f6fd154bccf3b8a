//! Static CEL cost estimation. CRD validation rules and device selectors whose estimated cost exceeds the limit are
//! rejected on write.
//!
//! The estimate decides which objects are valid, so it must equal cel-go's, including where that is unsound. Three such
//! cases matter to published CRDs; they are marked "upstream quirk".

mod calls;
mod sizes;

use engenho_features::Features;
use serde_json::Value as Json;

use self::calls::Operands;
use self::sizes::SchemaNode;
pub(crate) use self::sizes::Step;
pub use self::sizes::{max_cardinality, max_elements, min_serialized_bytes};
use crate::expr::{Call, Comprehension, Expr, Kind, Select};
use crate::meter::{LIST_COST, MAP_COST, STRUCT_COST};
use crate::program::Program;
use crate::types::Type;
use crate::value::Value;

impl Program {
    /// Returns the worst-case cost, given the schema of `self` and `oldSelf`. Values of unknown size count as
    /// unbounded.
    pub fn max_cost(&self, schema: &Json) -> u64 {
        self.max_cost_at(schema, SchemaNode::of(schema).resource, Features::V1_34)
    }

    /// Like [`Program::max_cost`]. `resource` marks the schema of a whole resource, which has `apiVersion`, `kind` and
    /// `metadata` even if the schema does not declare them.
    pub fn max_cost_at(&self, schema: &Json, resource: bool, features: Features) -> u64 {
        self.estimate(&|path| SchemaNode { schema, resource }.max_size(path, features))
    }

    /// Returns the worst-case cost, given the maximum size of the value at each path.
    pub(crate) fn estimate(&self, max_size: &dyn Fn(&[Step<'_>]) -> Option<u64>) -> u64 {
        let mut estimator = Estimator {
            max_size,
            buffers: Vec::new(),
            locals: Vec::new(),
        };
        estimator.visit(self.expr()).cost
    }
}

/// The range of `size()` of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Size {
    min: u64,
    max: u64,
}

impl Size {
    const UNKNOWN: Self = Self::up_to(u64::MAX);

    const fn exactly(size: u64) -> Self {
        Self { min: size, max: size }
    }

    const fn up_to(max: u64) -> Self {
        Self { min: 0, max }
    }

    fn union(self, other: Self) -> Self {
        Self {
            min: self.min.min(other.min),
            max: self.max.max(other.max),
        }
    }

    fn plus(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_add(other.min),
            max: self.max.saturating_add(other.max),
        }
    }

    fn times(self, other: Self) -> Self {
        Self {
            min: self.min.saturating_mul(other.min),
            max: self.max.saturating_mul(other.max),
        }
    }
}

/// The sizes of the keys and values of a list or map that the expression builds.
#[derive(Debug, Clone, Copy)]
struct Entries {
    is_list: bool,
    key: Size,
    value: Size,
}

impl Entries {
    fn union(a: Option<Self>, b: Option<Self>) -> Option<Self> {
        let (a, b) = a.zip(b)?;
        Some(Self {
            is_list: a.is_list,
            key: a.key.union(b.key),
            value: a.value.union(b.value),
        })
    }
}

/// The path from a variable to a value: a prefix of one of the estimator's buffers, like a Go slice.
#[derive(Debug, Clone, Copy, Default)]
struct Path {
    buffer: usize,
    len: usize,
}

/// A visited subexpression.
#[derive(Debug, Clone, Copy)]
struct Node<'e> {
    expr: &'e Expr,
    cost: u64,
    path: Path,
    /// Size of the result, if already computed or looked up.
    size: Option<Size>,
    entries: Option<Entries>,
}

/// A variable of a comprehension or of `cel.bind`.
#[derive(Debug, Clone, Copy)]
struct Local<'e> {
    name: &'e str,
    path: Path,
    size: Option<Size>,
    entries: Option<Entries>,
}

struct Estimator<'e> {
    max_size: &'e dyn Fn(&[Step<'_>]) -> Option<u64>,
    buffers: Vec<Vec<Step<'e>>>,
    locals: Vec<Local<'e>>,
}

fn is_scalar(of: &Type) -> bool {
    match of {
        Type::Bool | Type::Double | Type::Duration | Type::Int | Type::Timestamp | Type::Uint => true,
        Type::Optional(of) => is_scalar(of),
        _ => false,
    }
}

impl Node<'_> {
    fn charge(&mut self, cost: u64) {
        self.cost = self.cost.saturating_add(cost);
    }
}

impl<'e> Estimator<'e> {
    fn steps(&self, path: Path) -> &[Step<'e>] {
        let steps = self.buffers.get(path.buffer).and_then(|buffer| buffer.get(..path.len));
        steps.unwrap_or_default()
    }

    /// Extends a path.
    ///
    /// Upstream quirk: an expression without a path, such as a conditional, gets one that starts at the new step, which
    /// the size lookup then takes for the variable itself.
    ///
    /// Upstream quirk: Go's `append` writes in place while the capacity, a power of two, allows it. Paths that extend
    /// the same variable can thus overwrite each other's last step before their size is looked up.
    fn append(&mut self, path: Path, step: Step<'e>) -> Path {
        let len = path.len + 1;
        if path.len > 0
            && !path.len.is_power_of_two()
            && let Some(slot) = self
                .buffers
                .get_mut(path.buffer)
                .and_then(|buffer| buffer.get_mut(path.len))
        {
            *slot = step;
            return Path { len, ..path };
        }
        let mut steps = self.steps(path).to_vec();
        steps.resize(len.next_power_of_two(), step);
        self.buffers.push(steps);
        Path {
            buffer: self.buffers.len() - 1,
            len,
        }
    }

    fn local(&self, expr: &Expr) -> Option<Local<'e>> {
        let Kind::Ident(name) = &expr.kind else { return None };
        self.locals.iter().rev().find(|local| *local.name == **name).copied()
    }

    fn size(&self, node: &mut Node<'e>) -> Option<Size> {
        if node.size.is_none() {
            node.size = (self.max_size)(self.steps(node.path)).map(Size::up_to);
        }
        node.size
            .or_else(|| is_scalar(&node.expr.of).then_some(Size::exactly(1)))
            .or_else(|| self.local(node.expr)?.size)
    }

    fn entries(&self, node: &Node<'e>) -> Option<Entries> {
        node.entries.or_else(|| self.local(node.expr)?.entries)
    }

    fn visit(&mut self, expr: &'e Expr) -> Node<'e> {
        let mut node = Node {
            expr,
            cost: 0,
            path: Path::default(),
            size: None,
            entries: None,
        };
        match &expr.kind {
            Kind::Literal(value) => node.size = Some(Size::exactly(value.size())),
            // Upstream quirk: a type name is a path too, so in `type(self) == string` it has the size of `self`.
            Kind::Ident(name) | Kind::TypeName(name) => {
                node.cost = 1;
                node.path = match self.local(expr) {
                    Some(local) => local.path,
                    None => self.append(Path::default(), Step::Name(name)),
                };
            }
            Kind::Select(select) => self.select(&mut node, select),
            Kind::Call(call) => self.call(&mut node, call),
            Kind::List(elements) => {
                let mut value = None;
                for element in elements {
                    self.member(&mut node, &element.value, &mut value);
                }
                node.charge(LIST_COST);
                node.size = Some(Size::exactly(elements.len() as u64));
                node.entries = Some(Entries {
                    is_list: true,
                    key: Size::exactly(1),
                    value: value.unwrap_or(Size::exactly(0)),
                });
            }
            Kind::Map(entries) => {
                let (mut key, mut value) = (None, None);
                for entry in entries {
                    self.member(&mut node, &entry.key, &mut key);
                    self.member(&mut node, &entry.value, &mut value);
                }
                node.charge(MAP_COST);
                node.size = Some(Size::exactly(entries.len() as u64));
                node.entries = Some(Entries {
                    is_list: false,
                    key: key.unwrap_or(Size::exactly(0)),
                    value: value.unwrap_or(Size::exactly(0)),
                });
            }
            Kind::Comprehension(fold) => self.fold(&mut node, fold),
            Kind::Struct(object) => {
                for field in &object.fields {
                    self.member(&mut node, &field.value, &mut None);
                }
                node.charge(STRUCT_COST);
            }
            Kind::Missing => {}
        }
        node
    }

    /// Visits a member of a literal, and widens `sizes` to include its size.
    fn member(&mut self, literal: &mut Node<'e>, expr: &'e Expr, sizes: &mut Option<Size>) {
        let mut member = self.visit(expr);
        literal.charge(member.cost);
        let size = self.size(&mut member).unwrap_or(Size::UNKNOWN);
        *sizes = Some(sizes.map_or(size, |sizes| sizes.union(size)));
    }

    fn select(&mut self, node: &mut Node<'e>, select: &'e Select) {
        let operand = self.visit(&select.operand);
        node.cost = operand.cost;
        if select.optional {
            // `a.?b` is a function call, whose result has no path.
            node.charge(1);
        } else if !select.test {
            node.charge(u64::from(matches!(select.operand.of, Type::Map(..) | Type::Struct(_))));
            node.path = self.append(operand.path, Step::Name(&select.field));
        }
    }

    fn call(&mut self, node: &mut Node<'e>, call: &'e Call) {
        let mut arguments = Vec::with_capacity(call.arguments.len());
        let mut sizes = Vec::with_capacity(call.arguments.len());
        for argument in &call.arguments {
            let mut argument = self.visit(argument);
            sizes.push(self.size(&mut argument));
            arguments.push(argument);
        }
        match (&*call.function, arguments.as_slice()) {
            ("dyn", [of]) => {
                node.cost = of.cost.saturating_add(1);
                node.size = sizes.first().copied().flatten();
                node.entries = self.entries(of);
                return;
            }
            ("_?_:_", [condition, yes, no]) => {
                node.cost = condition.cost.saturating_add(yes.cost.max(no.cost));
                node.entries = Entries::union(self.entries(yes), self.entries(no));
            }
            ("_+_", [a, b]) => {
                node.cost = a.cost.saturating_add(b.cost);
                node.entries = Entries::union(self.entries(a), self.entries(b));
            }
            _ => arguments.iter().for_each(|argument| node.charge(argument.cost)),
        }
        let mut operands = Operands {
            call,
            target: Size::UNKNOWN,
            items: Size::UNKNOWN,
            arguments: &sizes,
        };
        if let Some(target) = &call.target {
            let mut target = self.visit(target);
            node.charge(target.cost);
            operands.target = self.size(&mut target).unwrap_or(Size::UNKNOWN);
            if target.path.len > 0 {
                let items = [self.steps(target.path), &[Step::Elements]].concat();
                operands.items = (self.max_size)(&items).map_or(Size::UNKNOWN, Size::up_to);
            }
        }
        // Operands of type `dyn` match several overloads; the estimate covers all of them.
        let (mut cost, mut result) = (0, None::<Size>);
        for overload in &call.overloads {
            let (its_cost, its_size) = operands.estimate(overload);
            cost = cost.max(its_cost);
            if let Some(size) = its_size {
                result = Some(result.map_or(size, |result| result.union(size)));
            }
            if &*call.function == "_[_]"
                && matches!(overload.arguments.first(), Some(Type::List(_) | Type::Map(..)))
                && let Some(container) = arguments.first()
            {
                result = self.entries(container).map(|entries| entries.value);
                node.path = self.append(container.path, Step::Elements);
            }
            result = result.or_else(|| self.size(node));
        }
        node.charge(cost);
        node.size = result;
    }

    fn fold(&mut self, node: &mut Node<'e>, fold: &'e Comprehension) {
        let mut range = self.visit(&fold.range);
        let mut start = self.visit(&fold.start);
        node.cost = range.cost.saturating_add(start.cost);
        let outside = self.locals.len();
        let accumulator = Local {
            name: &fold.accumulator,
            path: start.path,
            size: self.size(&mut start),
            entries: self.entries(&start),
        };
        let entries = self.entries(&range);
        self.locals.push(accumulator);
        let is_binding = matches!(&fold.range.kind, Kind::List(elements) if elements.is_empty())
            && matches!(fold.condition.kind, Kind::Literal(Value::Bool(false)));
        if is_binding {
            let mut result = self.visit(&fold.result);
            self.locals.truncate(outside);
            node.charge(result.cost);
            node.size = self.size(&mut result);
            node.entries = self.entries(&result);
            return;
        }

        let is_list = entries.map_or(matches!(fold.range.of, Type::List(_)), |entries| entries.is_list);
        let key = (
            if is_list { Step::Indices } else { Step::Keys },
            entries.map(|entries| entries.key),
        );
        let value = (Step::Elements, entries.map(|entries| entries.value));
        let first = if is_list && fold.second.is_none() { value } else { key };
        let second = fold.second.as_ref().map(|name| (name, value));
        for (name, (step, size)) in std::iter::once((&fold.variable, first)).chain(second) {
            let path = self.append(range.path, step);
            self.locals.push(Local {
                name,
                path,
                size,
                entries: None,
            });
        }
        let condition = self.visit(&fold.condition);
        let step = self.visit(&fold.step);
        self.locals.truncate(outside + 1);
        node.charge(self.visit(&fold.result).cost);
        self.locals.truncate(outside);

        let iterations = self.size(&mut range).unwrap_or(Size::UNKNOWN);
        node.charge(iterations.max.saturating_mul(condition.cost.saturating_add(step.cost)));
        match fold.start.kind {
            Kind::Literal(_) => node.size = start.size,
            Kind::List(_) | Kind::Map(_) => {
                node.size = Some(iterations);
                node.entries = self.entries(&step);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Environment, compile};
    use serde_json::json;

    fn cost(schema: &Json, rule: &str) -> u64 {
        let environment = Environment::validation_rule(schema, false, false).unwrap();
        compile(rule, &environment).unwrap().max_cost(schema)
    }

    #[test]
    fn schema_bounds_lower_estimated_cost() {
        let bounded = json!({"type": "object", "properties": {
            "n": {"type": "integer"},
            "names": {"type": "array", "maxItems": 5, "items": {"type": "string", "maxLength": 10}},
            "all": {"type": "array", "items": {"type": "string"}},
            "text": {"type": "string", "maxLength": 10},
            "m": {"type": "object", "maxProperties": 3, "additionalProperties": {"type": "string", "maxLength": 5}},
        }});
        assert_eq!(cost(&bounded, "self.n == 1"), 2);
        assert_eq!(cost(&bounded, "self.text.startsWith('abc')"), 3);
        assert_eq!(cost(&bounded, "self.text == self.names[0]"), 2 + 3 + 4);
        // Five iterations, each costing 2 for the loop condition and 1 each for the accumulator, the element and the
        // comparison.
        assert_eq!(
            cost(&bounded, "self.names.all(x, x == 'a')"),
            2 + 5 * (2 + 1 + 1 + 1) + 1
        );
        assert!(cost(&bounded, "self.names.all(x, self.names.all(y, x != y))") < 1_000);
        assert!(cost(&bounded, "self.m.all(k, self.m[k].size() < 3)") < 100);
        assert!(cost(&bounded, "self.all.all(x, self.all.all(y, x != y))") > 10_000_000);
        assert!(cost(&bounded, "self.all.map(x, x + 'a').join(',') == 'x'") > 10_000_000);
    }

    #[test]
    fn size_bounds_are_derived_from_schema() {
        let required = json!({"type": "object", "required": ["ab"], "properties": {"ab": {"type": "boolean"}}});
        assert_eq!(min_serialized_bytes(&required), 2 + 2 + 4 + 4);
        assert_eq!(max_elements(&json!({"type": "string", "maxLength": 3})), 12);
        assert_eq!(max_elements(&json!({"type": "string", "enum": ["a", "abc"]})), 3);
        assert_eq!(
            max_elements(&json!({"type": "array", "items": {"type": "integer"}})),
            1_572_863
        );
        assert_eq!(max_cardinality(&json!({"type": "integer"})), 1_572_864);
    }
}
