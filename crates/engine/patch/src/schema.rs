//! Schema abstraction over built-in kinds from the catalog and CRDs loaded at run time.

mod catalog;
mod indexed;
mod tree;

pub use indexed::IndexedSchema;
pub use tree::{SchemaBuildError, TreeSchema};

use crate::scalar::Codec;
use engenho_catalog::schema::Zero;
use serde_json::Value;
use std::borrow::Cow;

/// JSON type a schema node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SchemaType {
    Object,
    Array,
    String,
    Integer,
    Number,
    Boolean,
    /// An integer or a string (`x-kubernetes-int-or-string`, format `int-or-string`).
    IntOrString,
    /// No type given: any JSON value (quantities, `JSON`, free-form fields).
    Any,
}

/// List type (`x-kubernetes-list-type`), which determines how server-side apply identifies and merges items.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListKind {
    /// The list has one owner and is replaced whole.
    Atomic,
    /// A set of scalars.
    Set,
    /// Objects, identified by the values of these fields.
    Map(Vec<String>),
}

/// Map type (`x-kubernetes-map-type`): fields are owned individually, or the map is owned as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MapKind {
    Granular,
    Atomic,
}

/// Value of `additionalProperties`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Additional<S> {
    /// Not set.
    Unspecified,
    /// `additionalProperties: true`.
    Any,
    /// `additionalProperties: false`.
    Forbidden,
    /// Each value has this schema.
    Schema(S),
}

/// Parsed `x-kubernetes-patch-strategy`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PatchStrategy {
    /// Lists and maps are merged rather than replaced.
    pub merge: bool,
    /// The value is replaced whole, though maps merge by default.
    pub replace: bool,
    /// `$retainKeys` is honoured (union-like objects).
    pub retain_keys: bool,
}

impl PatchStrategy {
    /// Parses the extension's comma-separated value, ignoring unknown strategies.
    pub fn parse(text: &str) -> Self {
        let mut strategy = Self::default();
        for word in text.split(',') {
            match word.trim() {
                "merge" => strategy.merge = true,
                "replace" => strategy.replace = true,
                "retainKeys" => strategy.retain_keys = true,
                _ => {}
            }
        }
        strategy
    }
}

fn is_implied<S: SchemaNode>(property: &S) -> bool {
    match (property.zero(), property.default_value()) {
        (Zero::Null | Zero::Written, _) => true,
        // A zero default is skipped for an `omitempty` field.
        (Zero::Omitted, Some(default)) => *default != "" && *default != 0,
        (_, default) => default.is_some(),
    }
}

/// One node of an OpenAPI schema, with references resolved.
///
/// A node is a cheap handle (an index or an `Arc`). Children are returned by value, so that tables compiled into the
/// binary and schemas loaded at run time share one interface.
pub trait SchemaNode: Clone {
    /// Returns the JSON type that this node accepts.
    fn schema_type(&self) -> SchemaType;

    /// Returns the OpenAPI `format`, such as `int32`, `date-time` or `byte`.
    fn format(&self) -> Option<Cow<'_, str>>;

    /// Returns the full name of the referenced definition, if any: `io.k8s.api.core.v1.Container`.
    fn definition_name(&self) -> Option<Cow<'_, str>> {
        None
    }

    /// Returns the schema of a declared property.
    fn property(&self, name: &str) -> Option<Self>;

    /// Calls `visit` with each declared property, in the order of their names.
    fn each_property(&self, visit: &mut dyn FnMut(&str, Self));

    /// Calls `visit` with each property that gets a value if it is absent: a default, or a zero value that Go encodes.
    fn each_implied_property(&self, visit: &mut dyn FnMut(&str, Self)) {
        self.each_property(&mut |name, property| {
            if is_implied(&property) {
                visit(name, property);
            }
        });
    }

    /// Returns the codec of a field of a built-in kind, if it has one.
    fn codec(&self) -> Option<Codec> {
        Codec::of(self)
    }

    /// Returns whether the object declares any property.
    fn has_properties(&self) -> bool;

    /// Returns whether the property is in the object's `required` list.
    fn is_required(&self, name: &str) -> bool;

    /// Returns the schema of list items.
    fn items(&self) -> Option<Self>;

    /// Returns `additionalProperties`.
    fn additional_properties(&self) -> Additional<Self>;

    /// `x-kubernetes-list-type` with its map keys, if the schema gives one.
    fn list_kind(&self) -> Option<ListKind>;

    /// `x-kubernetes-map-type`.
    fn map_kind(&self) -> MapKind;

    /// Returns the default of a missing field.
    fn default_value(&self) -> Option<Cow<'_, Value>>;

    /// `x-kubernetes-patch-strategy`.
    fn patch_strategy(&self) -> PatchStrategy;

    /// `x-kubernetes-patch-merge-key`.
    fn merge_key(&self) -> Option<Cow<'_, str>>;

    /// `x-kubernetes-preserve-unknown-fields`: undeclared fields are kept, here and below.
    fn preserve_unknown(&self) -> bool;

    /// `x-kubernetes-embedded-resource`: the object is a complete resource with apiVersion, kind and metadata.
    fn embedded_resource(&self) -> bool {
        false
    }

    /// `nullable`: an explicit null is a value of its own and isn't replaced by the default.
    fn nullable(&self) -> bool {
        false
    }

    /// Returns how Go encodes the field when it has its zero value.
    fn zero(&self) -> Zero {
        Zero::Unset
    }

    /// Returns the list type for server-side apply: the declared one, or else the one implied by the patch strategy.
    fn merge_list_kind(&self) -> ListKind {
        if let Some(kind) = self.list_kind() {
            return kind;
        }
        if self.patch_strategy().merge {
            return match self.merge_key() {
                Some(key) => ListKind::Map(vec![key.into_owned()]),
                None => ListKind::Set,
            };
        }
        ListKind::Atomic
    }
}
