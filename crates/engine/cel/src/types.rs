//! CEL types: their names in messages, assignability and type variable substitution.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Static type of an expression.
#[derive(Debug, Clone, PartialEq)]
pub enum Type {
    /// `bool`.
    Bool,
    /// `int`: a signed 64-bit integer.
    Int,
    /// `uint`: an unsigned 64-bit integer.
    Uint,
    /// `double`: a 64-bit float.
    Double,
    /// `string`.
    String,
    /// `bytes`.
    Bytes,
    /// `null`.
    Null,
    /// `dyn`: the type is only known at runtime.
    Dyn,
    /// Like `dyn`, but not allowed as the range of a comprehension. Device attributes have this type.
    Any,
    /// Type of an expression whose error was already reported. It is assignable to every type, so that errors do not
    /// cascade.
    Error,
    /// `google.protobuf.Duration`.
    Duration,
    /// `google.protobuf.Timestamp`.
    Timestamp,
    /// A list, with its element type.
    List(Arc<Type>),
    /// A map, with its key and value types.
    Map(Arc<Type>, Arc<Type>),
    /// The type of a type value.
    Type(Option<Arc<Type>>),
    /// An optional value (`optional_type`).
    Optional(Arc<Type>),
    /// A type variable. Numbers below [`Type::FIRST_VARIABLE`] are the type parameters of a declaration.
    Param(u32),
    /// An object with fields, or an opaque library type without fields.
    Struct(Arc<StructType>),
}

/// An object type with declared fields.
#[derive(Debug, Clone, PartialEq)]
pub struct StructType {
    /// Type name used in messages.
    pub name: String,
    /// Field types by escaped field name.
    pub fields: BTreeMap<String, Type>,
}

impl StructType {
    /// Returns the type of a field. A keyword may be written without its escape: `namespace` for `__namespace__`.
    pub(crate) fn field(&self, name: &str) -> Option<&Type> {
        let keyword = || crate::schema::RESERVED.contains(&name).then(|| format!("__{name}__"));
        self.fields.get(name).or_else(|| self.fields.get(&keyword()?))
    }
}

impl Type {
    /// Number of the first type variable that the checker allocates.
    pub(crate) const FIRST_VARIABLE: u32 = 64;

    /// Returns `list(element)`.
    pub fn list(element: Type) -> Self {
        Self::List(Arc::new(element))
    }

    /// Returns `map(key, value)`.
    pub fn map(key: Type, value: Type) -> Self {
        Self::Map(Arc::new(key), Arc::new(value))
    }

    /// Returns `optional_type(of)`.
    pub fn optional(of: Type) -> Self {
        Self::Optional(Arc::new(of))
    }

    /// Returns an object type with the given fields.
    pub fn object(name: &str, fields: impl IntoIterator<Item = (String, Type)>) -> Self {
        Self::Struct(Arc::new(StructType {
            name: name.to_owned(),
            fields: fields.into_iter().collect(),
        }))
    }

    /// Returns an opaque library type, which is only accessible through functions.
    pub fn opaque(name: &str) -> Self {
        Self::object(name, [])
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self, Self::Dyn | Self::Any)
    }

    fn is_dyn_or_error(&self) -> bool {
        matches!(self, Self::Dyn | Self::Any | Self::Error)
    }

    /// Returns the inner type and `true` for an optional, or the type itself and `false`.
    pub(crate) fn unwrap_optional(&self) -> (Type, bool) {
        match self {
            Self::Optional(of) => ((**of).clone(), true),
            other => (other.clone(), false),
        }
    }
}

impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::String => f.write_str("string"),
            Self::Bytes => f.write_str("bytes"),
            Self::Null => f.write_str("null"),
            Self::Dyn => f.write_str("dyn"),
            Self::Any => f.write_str("any"),
            Self::Error => f.write_str("!error!"),
            Self::Duration => f.write_str("duration"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::List(element) => write!(f, "list({element})"),
            Self::Map(key, value) => write!(f, "map({key}, {value})"),
            Self::Type(None) => f.write_str("type"),
            Self::Type(Some(of)) => write!(f, "type({of})"),
            Self::Optional(of) => write!(f, "optional_type({of})"),
            Self::Param(number) => write!(f, "_var{}", number.saturating_sub(Self::FIRST_VARIABLE)),
            Self::Struct(of) => f.write_str(&of.name),
        }
    }
}

impl Type {
    /// Returns the type's name as in declarations, which differs from its name in type checker messages.
    pub(crate) fn declared(&self) -> String {
        match self {
            Self::Null => "null_type".to_owned(),
            Self::Any => "google.protobuf.Any".to_owned(),
            Self::Duration => "google.protobuf.Duration".to_owned(),
            Self::Timestamp => "google.protobuf.Timestamp".to_owned(),
            Self::List(element) => format!("list({})", element.declared()),
            Self::Map(key, value) => format!("map({}, {})", key.declared(), value.declared()),
            Self::Type(Some(of)) => format!("type({})", of.declared()),
            Self::Optional(of) => format!("optional_type({})", of.declared()),
            other => other.to_string(),
        }
    }
}

/// Types inferred so far for the type variables.
#[derive(Debug, Clone, Default)]
pub(crate) struct Substitutions {
    found: BTreeMap<u32, Type>,
}

impl Substitutions {
    /// Returns whether `from` is assignable to `to`, and if so records the type variables that this binds.
    pub(crate) fn assign(&mut self, from: &Type, to: &Type) -> bool {
        self.assign_all(std::slice::from_ref(from), std::slice::from_ref(to))
    }

    /// Like [`Self::assign`] for several pairs. Records nothing unless all are assignable.
    pub(crate) fn assign_all(&mut self, from: &[Type], to: &[Type]) -> bool {
        let mut tried = self.clone();
        if !tried.fit_all(from, to) {
            return false;
        }
        *self = tried;
        true
    }

    fn fit_all(&mut self, from: &[Type], to: &[Type]) -> bool {
        from.len() == to.len() && from.iter().zip(to).all(|(a, b)| self.fit(a, b))
    }

    fn fit(&mut self, from: &Type, to: &Type) -> bool {
        if let Type::Param(number) = to {
            match self.bind_variable(from, *number) {
                (true, _) => return true,
                (false, true) => return false,
                (false, false) => {}
            }
        }
        if let Type::Param(number) = from {
            return self.bind_variable(to, *number).0;
        }
        if from.is_dyn_or_error() || to.is_dyn_or_error() {
            return true;
        }
        match (from, to) {
            (Type::Null, Type::Null) => true,
            (Type::Null, other) | (other, Type::Null) => matches!(
                other,
                Type::Optional(_) | Type::Struct(_) | Type::Duration | Type::Timestamp
            ),
            (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => self.fit(a, b),
            (Type::Map(a, b), Type::Map(c, d)) => self.fit(a, c) && self.fit(b, d),
            (Type::Type(_), Type::Type(_)) => true,
            (Type::Struct(a), Type::Struct(b)) => a.name == b.name,
            (a, b) => a == b,
        }
    }

    /// Tries to bind the type variable `number` to a type. Returns whether that is valid, and whether the variable was
    /// already bound.
    fn bind_variable(&mut self, of: &Type, number: u32) -> (bool, bool) {
        if matches!(of, Type::Param(other) if *other == number) {
            return (true, true);
        }
        if let Some(known) = self.found.get(&number).cloned() {
            if *of == known {
                return (true, true);
            }
            if !self.fit(of, &known) {
                return (false, true);
            }
            let general = more_general(of, &known);
            if !self.mentions(&general, number) {
                self.found.insert(number, general);
            }
            return (true, true);
        }
        if self.mentions(of, number) {
            return (false, false);
        }
        self.found.insert(number, of.clone());
        (true, false)
    }

    fn mentions(&self, within: &Type, number: u32) -> bool {
        match within {
            Type::Param(other) if *other == number => true,
            Type::Param(other) => self.found.get(other).is_some_and(|of| self.mentions(of, number)),
            Type::List(of) | Type::Optional(of) | Type::Type(Some(of)) => self.mentions(of, number),
            Type::Map(key, value) => self.mentions(key, number) || self.mentions(value, number),
            _ => false,
        }
    }

    /// Substitutes the bound type variables in a type. Unbound ones become `dyn` if `to_dyn` is set.
    pub(crate) fn apply(&self, of: &Type, to_dyn: bool) -> Type {
        match of {
            Type::Param(number) => match self.found.get(number) {
                Some(found) => self.apply(found, to_dyn),
                None if to_dyn => Type::Dyn,
                None => of.clone(),
            },
            Type::List(of) => Type::list(self.apply(of, to_dyn)),
            Type::Optional(of) => Type::optional(self.apply(of, to_dyn)),
            Type::Type(Some(of)) => Type::Type(Some(Arc::new(self.apply(of, to_dyn)))),
            Type::Map(key, value) => Type::map(self.apply(key, to_dyn), self.apply(value, to_dyn)),
            other => other.clone(),
        }
    }
}

/// Returns the less specific of two mutually assignable types.
pub(crate) fn more_general(a: &Type, b: &Type) -> Type {
    if is_equal_or_less_specific(a, b) {
        a.clone()
    } else {
        b.clone()
    }
}

fn is_equal_or_less_specific(a: &Type, b: &Type) -> bool {
    match (a, b) {
        (Type::Dyn | Type::Any | Type::Param(_), _) => true,
        (_, Type::Dyn | Type::Any | Type::Param(_)) => false,
        (Type::List(a), Type::List(b)) | (Type::Optional(a), Type::Optional(b)) => is_equal_or_less_specific(a, b),
        (Type::Map(a, b), Type::Map(c, d)) => is_equal_or_less_specific(a, c) && is_equal_or_less_specific(b, d),
        (Type::Type(_), Type::Type(_)) => true,
        (a, b) => a == b,
    }
}

/// Replaces a declaration's type parameters with fresh type variables, numbered from `first`.
pub(crate) fn instantiate(of: &Type, first: u32) -> Type {
    match of {
        Type::Param(number) if *number < Type::FIRST_VARIABLE => Type::Param(first.saturating_add(*number)),
        Type::List(of) => Type::list(instantiate(of, first)),
        Type::Optional(of) => Type::optional(instantiate(of, first)),
        Type::Type(Some(of)) => Type::Type(Some(Arc::new(instantiate(of, first)))),
        Type::Map(key, value) => Type::map(instantiate(key, first), instantiate(value, first)),
        other => other.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignability_binds_type_variables() {
        let mut subs = Substitutions::default();
        let a = Type::Param(70);
        assert!(subs.assign(&Type::Int, &a));
        assert!(subs.assign(&Type::list(a.clone()), &Type::list(Type::Int)));
        assert!(!subs.assign(&Type::String, &a));
        assert_eq!(subs.apply(&a, false), Type::Int);
        assert!(subs.assign(&Type::Null, &Type::Timestamp));
        assert!(!subs.assign(&Type::Null, &Type::Int));
        assert!(subs.assign(&Type::Dyn, &a));
        assert_eq!(subs.apply(&a, false), Type::Dyn);
        assert!(!subs.assign(&Type::list(Type::Param(71)), &Type::Param(71)));
    }

    #[test]
    fn types_display_as_in_cel_go() {
        let of = Type::map(Type::String, Type::list(Type::optional(Type::Duration)));
        assert_eq!(of.to_string(), "map(string, list(optional_type(duration)))");
        assert_eq!(Type::Type(Some(Arc::new(Type::Int))).to_string(), "type(int)");
    }
}
