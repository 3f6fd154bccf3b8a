//! CEL abstract syntax tree.

use std::sync::Arc;

use crate::declarations::Overload;
use crate::patterns::Pattern;
use crate::types::Type;
use crate::value::Value;

/// An expression node with its byte offset in the source.
#[derive(Debug, Clone)]
pub(crate) struct Expr {
    pub(crate) at: usize,
    pub(crate) kind: Kind,
    /// Result type, set by the type checker.
    pub(crate) of: Type,
}

#[derive(Debug, Clone)]
pub(crate) enum Kind {
    /// Placeholder for a parse error; never evaluated.
    Missing,
    Literal(Value<'static>),
    /// A variable. The type checker replaces the name with the fully qualified one.
    Ident(Arc<str>),
    /// A type name. Created by the type checker.
    TypeName(Arc<str>),
    Select(Box<Select>),
    Call(Box<Call>),
    List(Vec<Element>),
    Map(Vec<Entry>),
    Struct(Box<Initializer>),
    Comprehension(Box<Comprehension>),
}

/// Selection of an object's field or a map's key.
#[derive(Debug, Clone)]
pub(crate) struct Select {
    pub(crate) operand: Expr,
    pub(crate) field: Arc<str>,
    /// Presence test (`has(a.b)`).
    pub(crate) test: bool,
    /// Optional selection (`a.?b`).
    pub(crate) optional: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Call {
    pub(crate) function: Arc<str>,
    pub(crate) target: Option<Expr>,
    pub(crate) arguments: Vec<Expr>,
    /// The regular expression argument, parsed in advance if it is a literal.
    pub(crate) pattern: Option<Pattern>,
    /// Overloads that match the argument types, set by the type checker.
    pub(crate) overloads: Vec<&'static Overload>,
}

#[derive(Debug, Clone)]
pub(crate) struct Element {
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Entry {
    pub(crate) key: Expr,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// An object initialiser: `Name{field: value}`.
#[derive(Debug, Clone)]
pub(crate) struct Initializer {
    pub(crate) name: Arc<str>,
    pub(crate) fields: Vec<Field>,
}

#[derive(Debug, Clone)]
pub(crate) struct Field {
    /// Byte offset of the colon.
    pub(crate) at: usize,
    pub(crate) name: Arc<str>,
    pub(crate) value: Expr,
    pub(crate) optional: bool,
}

/// A loop over a list or map with an accumulator. Macros such as `all` and `map` expand to it.
#[derive(Debug, Clone)]
pub(crate) struct Comprehension {
    pub(crate) range: Expr,
    pub(crate) variable: Arc<str>,
    pub(crate) second: Option<Arc<str>>,
    pub(crate) accumulator: Arc<str>,
    pub(crate) start: Expr,
    pub(crate) condition: Expr,
    pub(crate) step: Expr,
    pub(crate) result: Expr,
}

impl Expr {
    /// Returns the qualified name (`a.b.c`) if the expression is only a chain of field selections on an identifier.
    pub(crate) fn dotted_name(&self) -> Option<String> {
        match &self.kind {
            Kind::Ident(name) => Some(name.to_string()),
            Kind::Select(select) if !select.test && !select.optional => {
                Some(format!("{}.{}", select.operand.dotted_name()?, select.field))
            }
            _ => None,
        }
    }

    /// Returns the value of a string literal.
    pub(crate) fn literal_text(&self) -> Option<&str> {
        match &self.kind {
            Kind::Literal(Value::String(text)) => Some(text),
            _ => None,
        }
    }

    /// Returns whether the expression is a literal, or a list or map of constants, which upstream constant-folds.
    pub(crate) fn is_constant(&self) -> bool {
        match &self.kind {
            Kind::Literal(_) => true,
            Kind::List(elements) => elements.iter().all(|element| element.value.is_constant()),
            Kind::Map(entries) => entries
                .iter()
                .all(|entry| entry.key.is_constant() && entry.value.is_constant()),
            _ => false,
        }
    }
}

impl Expr {
    /// Returns whether the expression references the variable `name`.
    pub(crate) fn refers_to(&self, name: &str) -> bool {
        match &self.kind {
            Kind::Ident(own) => **own == *name,
            _ => self.children().into_iter().any(|child| child.refers_to(name)),
        }
    }

    /// Returns the direct subexpressions.
    pub(crate) fn children(&self) -> Vec<&Expr> {
        match &self.kind {
            Kind::Missing | Kind::Literal(_) | Kind::Ident(_) | Kind::TypeName(_) => Vec::new(),
            Kind::Struct(object) => object.fields.iter().map(|field| &field.value).collect(),
            Kind::Select(select) => vec![&select.operand],
            Kind::Call(call) => call.target.iter().chain(&call.arguments).collect(),
            Kind::List(elements) => elements.iter().map(|element| &element.value).collect(),
            Kind::Map(entries) => entries.iter().flat_map(|entry| [&entry.key, &entry.value]).collect(),
            Kind::Comprehension(fold) => vec![&fold.range, &fold.start, &fold.condition, &fold.step, &fold.result],
        }
    }
}

impl Call {
    /// Returns whether upstream optimises the call away, so that it has no cost: a conversion of a literal, or `in` on
    /// a constant list.
    pub(crate) fn is_folded(&self) -> bool {
        match (&*self.function, self.arguments.as_slice()) {
            ("bool" | "bytes" | "double" | "duration" | "int" | "string" | "timestamp" | "uint", [of]) => {
                matches!(of.kind, Kind::Literal(_))
            }
            ("@in", [_, within]) => matches!(within.kind, Kind::List(_)) && within.is_constant(),
            _ => false,
        }
    }
}
