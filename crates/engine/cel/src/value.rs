//! CEL runtime values. Values from API objects borrow the JSON instead of copying it.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use engenho_apimachinery::quantity::Quantity;
use serde_json::Value as Json;

use crate::authorizer::{Decision, GroupCheck, Identity, PathCheck, ResourceCheck};
use crate::formats::NamedFormat;
use crate::net::Cidr;
use crate::semver::Version;
use crate::time::{Duration, Timestamp};
use crate::url::Url;

/// A CEL value.
#[derive(Debug, Clone)]
pub enum Value<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating point number.
    Double(f64),
    /// A string.
    String(Text<'a>),
    /// A byte string.
    Bytes(Arc<[u8]>),
    /// A duration.
    Duration(Duration),
    /// A timestamp.
    Timestamp(Timestamp),
    /// A list.
    List(List<'a>),
    /// A map or an object.
    Map(Map<'a>),
    /// A type, by its name.
    Type(Arc<str>),
    /// An optional value.
    Optional(Option<Arc<Value<'a>>>),
    /// A URL.
    Url(Arc<Url>),
    /// An IP address.
    Ip(IpAddr),
    /// A CIDR.
    Cidr(Cidr),
    /// A resource quantity.
    Quantity(Quantity),
    /// A semantic version.
    Semver(Arc<Version>),
    /// A named string format.
    Format(NamedFormat),
    /// An authorizer for the given subject.
    Authorizer(Identity),
    /// An authorization check of a non-resource path.
    PathCheck(Arc<PathCheck>),
    /// An authorization check of an API group.
    GroupCheck(Arc<GroupCheck>),
    /// An authorization check of a resource.
    ResourceCheck(Arc<ResourceCheck>),
    /// The result of an authorization check.
    Decision(Arc<Decision>),
}

/// A shared or borrowed string.
#[derive(Debug, Clone)]
pub enum Text<'a> {
    /// Borrowed from a JSON object.
    Borrowed(&'a str),
    /// Created during evaluation.
    Shared(Arc<str>),
}

impl Deref for Text<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl From<&str> for Text<'_> {
    fn from(text: &str) -> Self {
        Self::Shared(Arc::from(text))
    }
}

impl From<String> for Text<'_> {
    fn from(text: String) -> Self {
        Self::Shared(Arc::from(text))
    }
}

/// A list of values.
#[derive(Debug, Clone)]
pub enum List<'a> {
    /// Borrowed from a JSON array, with the array's schema if there is one.
    Json(&'a [Json], Option<&'a Json>),
    /// Created during evaluation.
    Owned(Arc<Vec<Value<'a>>>),
    /// The result of `+` on a `set` or `map` list, with that list's schema.
    Joined(Arc<Vec<Value<'a>>>, &'a Json),
}

/// A map from keys to values.
#[derive(Debug, Clone)]
pub enum Map<'a> {
    /// Borrowed from a JSON object, with the object's schema if there is one.
    Json(&'a serde_json::Map<String, Json>, Option<&'a Json>),
    /// Created during evaluation.
    Owned(Arc<BTreeMap<Key, Value<'a>>>),
    /// A map of maps, in which looking up a missing key gives an empty map.
    OfMaps(Arc<BTreeMap<Key, Value<'a>>>),
    /// The type name and the fields of an initialiser such as `Object.spec{replicas: 1}`.
    Struct(Arc<str>, Arc<BTreeMap<Key, Value<'a>>>),
}

/// Key of a map that was created during evaluation.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A string.
    String(Arc<str>),
}

impl<'a> Value<'a> {
    /// Creates a string value.
    pub fn text(text: impl Into<Text<'a>>) -> Self {
        Self::String(text.into())
    }

    /// Creates a list value.
    pub fn list(elements: Vec<Value<'a>>) -> Self {
        Self::List(List::Owned(Arc::new(elements)))
    }

    /// Creates a list of strings.
    pub(crate) fn texts<'t>(texts: impl IntoIterator<Item = &'t str>) -> Self {
        Self::list(texts.into_iter().map(Self::text).collect())
    }

    /// Wraps the value in an optional.
    pub(crate) fn some(self) -> Self {
        Self::Optional(Some(Arc::new(self)))
    }

    /// Returns the name of the value's CEL type.
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Type(_) => "type",
            Self::Optional(_) => "optional_type",
            Self::Url(_) => "kubernetes.URL",
            Self::Ip(_) => "net.IP",
            Self::Cidr(_) => "net.CIDR",
            Self::Quantity(_) => "kubernetes.Quantity",
            Self::Semver(_) => "kubernetes.Semver",
            Self::Format(_) => "kubernetes.NamedFormat",
            Self::Authorizer(_) => "kubernetes.authorization.Authorizer",
            Self::PathCheck(_) => "kubernetes.authorization.PathCheck",
            Self::GroupCheck(_) => "kubernetes.authorization.GroupCheck",
            Self::ResourceCheck(_) => "kubernetes.authorization.ResourceCheck",
            Self::Decision(_) => "kubernetes.authorization.Decision",
        }
    }

    /// Returns the value if it is a bool.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            _ => None,
        }
    }

    /// Returns the value if it is a string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the size used for cost accounting: the result of `size()`, or 1 for a type without a size.
    pub(crate) fn size(&self) -> u64 {
        let size = match self {
            Self::String(text) => text.chars().count(),
            Self::Bytes(bytes) => bytes.len(),
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            Self::Optional(Some(of)) => return of.size(),
            Self::Ip(IpAddr::V4(_)) => 4,
            Self::Ip(IpAddr::V6(_)) => 16,
            Self::Cidr(of) => return if of.address.is_ipv4() { 4 } else { 16 },
            _ => 1,
        };
        size as u64
    }

    /// Returns whether the value is the zero value of its type.
    pub(crate) fn is_zero(&self) -> bool {
        match self {
            Self::Null => true,
            Self::Bool(value) => !value,
            Self::Int(value) => *value == 0,
            Self::Uint(value) => *value == 0,
            Self::Double(value) => *value == 0.0,
            Self::String(text) => text.is_empty(),
            Self::Bytes(bytes) => bytes.is_empty(),
            Self::Duration(span) => span.nanos == 0,
            // Go's zero time, the start of the year 1.
            Self::Timestamp(time) => time.seconds == -62_135_596_800 && time.nanos == 0,
            Self::List(list) => list.is_empty(),
            Self::Map(map) => map.is_empty(),
            Self::Optional(of) => of.is_none(),
            _ => false,
        }
    }

    /// Converts the value to JSON, for results that become part of an object. Returns `None` for types without a JSON
    /// form.
    pub fn to_json(&self) -> Option<Json> {
        Some(match self {
            Self::Null => Json::Null,
            Self::Bool(value) => Json::from(*value),
            Self::Int(value) => Json::from(*value),
            Self::Uint(value) => Json::from(*value),
            Self::Double(value) => Json::from(*value),
            Self::String(text) => Json::from(&**text),
            Self::Bytes(bytes) => Json::from(data_encoding::BASE64.encode(bytes)),
            Self::Duration(span) => Json::from(span.to_string()),
            Self::Timestamp(time) => Json::from(time.to_string()),
            Self::Quantity(amount) => Json::from(amount.to_string()),
            Self::List(list) => Json::Array(list.iter().map(|of| of.to_json()).collect::<Option<_>>()?),
            Self::Map(map) => {
                let mut object = serde_json::Map::new();
                for (key, value) in map.iter() {
                    object.insert(key.as_str()?.to_owned(), value.to_json()?);
                }
                Json::Object(object)
            }
            Self::Optional(Some(of)) => of.to_json()?,
            _ => return None,
        })
    }
}

impl<'a> List<'a> {
    /// Returns the number of elements.
    pub fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Owned(items) | Self::Joined(items, _) => items.len(),
        }
    }

    /// Returns whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the element at an index.
    pub fn get(&self, index: usize) -> Option<Value<'a>> {
        match self {
            Self::Json(items, schema) => items.get(index).map(|item| crate::json::value(item, items_of(*schema))),
            Self::Owned(items) | Self::Joined(items, _) => items.get(index).cloned(),
        }
    }

    /// Iterates over the elements in order.
    pub fn iter(&self) -> impl Iterator<Item = Value<'a>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }
}

fn items_of(schema: Option<&Json>) -> Option<&Json> {
    schema?.get("items")
}

impl<'a> Map<'a> {
    /// Returns the number of entries.
    pub fn len(&self) -> usize {
        match self {
            Self::Json(entries, _) => entries.len(),
            Self::Owned(entries) | Self::OfMaps(entries) | Self::Struct(_, entries) => entries.len(),
        }
    }

    /// Returns whether the length is zero.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the value for a string key. Fields of schema-typed objects are looked up by their escaped names.
    pub fn field(&self, name: &str) -> Option<Value<'a>> {
        match self {
            Self::Json(entries, schema) => crate::json::field(entries, *schema, name),
            Self::Owned(entries) | Self::Struct(_, entries) => entries.get(&Key::String(Arc::from(name))).cloned(),
            Self::OfMaps(entries) => {
                let found = entries.get(&Key::String(Arc::from(name))).cloned();
                found.or_else(|| Some(Value::Map(Self::Owned(Arc::default()))))
            }
        }
    }

    /// Returns the type name if an initialiser created the value.
    pub(crate) fn struct_name(&self) -> Option<&str> {
        match self {
            Self::Struct(name, _) => Some(name),
            _ => None,
        }
    }

    /// Returns whether the map contains a key.
    pub(crate) fn contains(&self, key: &Value<'_>) -> bool {
        match self {
            Self::OfMaps(entries) => Key::of(key).is_some_and(|key| entries.contains_key(&key)),
            _ => self.get(key).is_some(),
        }
    }

    /// Returns the value for a key. Equal numbers of different types are the same key.
    pub(crate) fn get(&self, key: &Value<'_>) -> Option<Value<'a>> {
        if let Value::String(name) = key {
            return self.field(name);
        }
        let Self::Owned(entries) = self else { return None };
        let whole = match key {
            Value::Bool(value) => return entries.get(&Key::Bool(*value)).cloned(),
            Value::Int(value) => i128::from(*value),
            Value::Uint(value) => i128::from(*value),
            Value::Double(value) if value.fract() == 0.0 && value.abs() < 1e19 => *value as i128,
            _ => return None,
        };
        let signed = i64::try_from(whole).ok().and_then(|key| entries.get(&Key::Int(key)));
        let unsigned = || u64::try_from(whole).ok().and_then(|key| entries.get(&Key::Uint(key)));
        signed.or_else(unsigned).cloned()
    }

    /// Iterates over the entries in key order.
    pub fn iter(&self) -> Box<dyn Iterator<Item = (Value<'a>, Value<'a>)> + '_> {
        match self {
            Self::Json(entries, schema) => {
                let schema = *schema;
                let entry = move |(name, value): (&'a String, &'a Json)| {
                    let value = crate::json::value(value, crate::json::schema_of_field(schema, name));
                    (Value::String(Text::Borrowed(name)), value)
                };
                Box::new(entries.iter().map(entry))
            }
            Self::Owned(entries) | Self::OfMaps(entries) | Self::Struct(_, entries) => {
                Box::new(entries.iter().map(|(key, value)| (key.to_value(), value.clone())))
            }
        }
    }
}

impl Key {
    /// Converts a value to a map key. Returns `None` if its type cannot be a key.
    pub(crate) fn of(value: &Value<'_>) -> Option<Self> {
        Some(match value {
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Int(*value),
            Value::Uint(value) => Self::Uint(*value),
            Value::String(Text::Shared(text)) => Self::String(Arc::clone(text)),
            Value::String(text) => Self::String(Arc::from(&**text)),
            _ => return None,
        })
    }

    fn to_value<'a>(&self) -> Value<'a> {
        match self {
            Self::Bool(value) => Value::Bool(*value),
            Self::Int(value) => Value::Int(*value),
            Self::Uint(value) => Value::Uint(*value),
            Self::String(text) => Value::String(Text::Shared(Arc::clone(text))),
        }
    }
}

/// Compares numbers of any numeric types. Returns `None` if either value is NaN or not a number.
pub(crate) fn compare_numbers(a: &Value<'_>, b: &Value<'_>) -> Option<Ordering> {
    let whole = |value: &Value<'_>| match value {
        Value::Int(value) => Some(i128::from(*value)),
        Value::Uint(value) => Some(i128::from(*value)),
        _ => None,
    };
    match (a, b) {
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
        (Value::Double(a), b) => compare_mixed(*a, whole(b)?),
        (a, Value::Double(b)) => compare_mixed(*b, whole(a)?).map(Ordering::reverse),
        (a, b) => Some(whole(a)?.cmp(&whole(b)?)),
    }
}

/// Compares a double with an integer by converting the integer to the nearest double, as upstream does.
fn compare_mixed(a: f64, b: i128) -> Option<Ordering> {
    a.partial_cmp(&(b as f64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_of_all_types_compare() {
        let cmp = |a: Value<'_>, b: Value<'_>| compare_numbers(&a, &b);
        assert_eq!(cmp(Value::Int(-1), Value::Uint(u64::MAX)), Some(Ordering::Less));
        assert_eq!(cmp(Value::Double(1.5), Value::Int(1)), Some(Ordering::Greater));
        assert_eq!(cmp(Value::Double(-1.5), Value::Int(-1)), Some(Ordering::Less));
        assert_eq!(cmp(Value::Int(2), Value::Double(2.0)), Some(Ordering::Equal));
        assert_eq!(cmp(Value::Double(f64::NAN), Value::Int(1)), None);
        assert_eq!(
            cmp(Value::Double(f64::INFINITY), Value::Uint(u64::MAX)),
            Some(Ordering::Greater)
        );
        assert_eq!(cmp(Value::Null, Value::Int(1)), None);
        assert_eq!(
            cmp(Value::Int(i64::MAX), Value::Double(9_223_372_036_854_775_808.0)),
            Some(Ordering::Equal)
        );
    }
}
