//! Rendering of schema nodes as OpenAPI JSON, directly to the serialiser.

use serde::ser::{Serialize, SerializeMap, Serializer};
use serde_json::Value;

use super::description::Description;
use super::node::{ListKind, MapKind, Node, Reference, SchemaType};
use crate::Str;
use crate::resource::GroupVersionKind;

/// A version of OpenAPI.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// Swagger 2.0: no defaults, no `oneOf`, no `allOf` wrapper around references.
    V2,
    /// OpenAPI 3.0.
    V3,
}

impl Dialect {
    /// Returns the prefix of a `$ref` to a definition.
    pub const fn reference_prefix(self) -> &'static str {
        match self {
            Dialect::V2 => "#/definitions/",
            Dialect::V3 => "#/components/schemas/",
        }
    }
}

/// A node that serialises as an OpenAPI schema.
#[derive(Clone, Copy, Debug)]
pub struct Rendered<'a> {
    pub node: &'a Node,
    pub dialect: Dialect,
    /// Descriptions of the node and its properties.
    pub description: Option<&'a Description>,
}

impl Node {
    /// Returns the node as an OpenAPI v3 schema.
    pub fn to_openapi(&self) -> Value {
        let rendered = Rendered {
            node: self,
            dialect: Dialect::V3,
            description: None,
        };
        // Keys are strings and values are JSON already, so this can't fail.
        serde_json::to_value(rendered).unwrap_or_default()
    }
}

impl Serialize for Rendered<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Rendered {
            node,
            dialect,
            description,
        } = *self;
        let mut out = serializer.serialize_map(None)?;
        // In OpenAPI v3, a bare reference may not have sibling keywords.
        let is_bare = node.reference.as_ref().is_some_and(|reference| !reference.wrapped);
        if let Some(Description { text, .. }) = description.filter(|_| dialect == Dialect::V2 || !is_bare)
            && !text.is_empty()
        {
            out.serialize_entry("description", text)?;
        }
        if let Some(ty) = node.ty {
            out.serialize_entry("type", ty.as_str())?;
        }
        if let Some(format) = &node.format {
            out.serialize_entry("format", format)?;
        }
        if !node.required.is_empty() {
            out.serialize_entry("required", &node.required)?;
        }
        if !node.properties.is_empty() {
            out.serialize_entry(
                "properties",
                &Properties {
                    properties: &node.properties,
                    dialect,
                    description,
                },
            )?;
        }
        for (keyword, node) in [("items", &node.items), ("additionalProperties", &node.additional)] {
            if let Some(node) = node {
                let rendered = Rendered {
                    node,
                    dialect,
                    description: None,
                };
                out.serialize_entry(keyword, &rendered)?;
            }
        }
        match &node.reference {
            Some(reference) if reference.wrapped && dialect == Dialect::V3 => {
                out.serialize_entry("allOf", &[Pointer { reference, dialect }])?;
            }
            Some(reference) => out.serialize_entry("$ref", &target(reference, dialect))?,
            None => {}
        }
        match (node.one_of.is_empty(), dialect) {
            (true, _) => {}
            (false, Dialect::V3) => {
                let types: Vec<_> = node.one_of.iter().map(|ty| Type { ty: ty.as_str() }).collect();
                out.serialize_entry("oneOf", &types)?;
            }
            // OpenAPI v2 has no `oneOf`. Its only uses, quantities and int-or-string, are published as strings.
            (false, Dialect::V2) => out.serialize_entry("type", SchemaType::String.as_str())?,
        }
        attributes(node, dialect, &mut out)?;
        out.end()
    }
}

fn attributes<M: SerializeMap>(node: &Node, dialect: Dialect, out: &mut M) -> Result<(), M::Error> {
    if let Some(default) = node.default.as_ref().filter(|_| dialect == Dialect::V3) {
        out.serialize_entry("default", default)?;
    }
    if !node.allowed.is_empty() {
        out.serialize_entry("enum", &node.allowed)?;
    }
    match &node.list {
        Some(ListKind::Atomic) => out.serialize_entry("x-kubernetes-list-type", "atomic")?,
        Some(ListKind::Set) => out.serialize_entry("x-kubernetes-list-type", "set")?,
        Some(ListKind::Map(keys)) => {
            out.serialize_entry("x-kubernetes-list-type", "map")?;
            out.serialize_entry("x-kubernetes-list-map-keys", keys)?;
        }
        None => {}
    }
    match node.map {
        Some(MapKind::Atomic) => out.serialize_entry("x-kubernetes-map-type", "atomic")?,
        Some(MapKind::Granular) => out.serialize_entry("x-kubernetes-map-type", "granular")?,
        None => {}
    }
    if let Some(strategy) = node.patch_strategy {
        out.serialize_entry("x-kubernetes-patch-strategy", strategy.as_str())?;
    }
    if let Some(key) = &node.patch_merge_key {
        out.serialize_entry("x-kubernetes-patch-merge-key", key)?;
    }
    for (flag, keyword) in [
        (node.int_or_string, "x-kubernetes-int-or-string"),
        (node.preserve_unknown, "x-kubernetes-preserve-unknown-fields"),
        (node.embedded_resource, "x-kubernetes-embedded-resource"),
        (node.nullable && dialect == Dialect::V3, "nullable"),
    ] {
        if flag {
            out.serialize_entry(keyword, &true)?;
        }
    }
    if !node.kinds.is_empty() {
        out.serialize_entry("x-kubernetes-group-version-kind", &node.kinds)?;
    }
    if let Some(unions) = &node.unions {
        out.serialize_entry("x-kubernetes-unions", unions)?;
    }
    Ok(())
}

struct Properties<'a> {
    properties: &'a [(Str, Node)],
    dialect: Dialect,
    description: Option<&'a Description>,
}

impl<'a> Serialize for Properties<'a> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Properties {
            properties,
            dialect,
            description,
        } = *self;
        let rendered = |(name, node): &'a (Str, Node)| {
            let description = description.and_then(|described| described.properties.get(name.as_ref()));
            let rendered = Rendered {
                node,
                dialect,
                description,
            };
            (name, rendered)
        };
        serializer.collect_map(properties.iter().map(rendered))
    }
}

struct Pointer<'a> {
    reference: &'a Reference,
    dialect: Dialect,
}

impl Serialize for Pointer<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([("$ref", target(self.reference, self.dialect))])
    }
}

#[derive(serde::Serialize)]
struct Type {
    #[serde(rename = "type")]
    ty: &'static str,
}

impl Serialize for GroupVersionKind {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([("group", &self.group), ("kind", &self.kind), ("version", &self.version)])
    }
}

fn target(reference: &Reference, dialect: Dialect) -> String {
    format!("{}{}", dialect.reference_prefix(), reference.name)
}
