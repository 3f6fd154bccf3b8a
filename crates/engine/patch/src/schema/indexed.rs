//! Schemas with precomputed answers, for the traversals that every write makes.
//!
//! A catalog schema finds a property by scanning, and derives most answers from names and formats. Here each built-in
//! definition gets a hash table of its properties on first use. Like the definitions, the tables are never freed.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{OnceLock, PoisonError, RwLock};

use engenho_catalog::schema::{Node, Zero};
use engenho_catalog::{Resource, Schema};
use serde_json::Value;

use super::{Additional, ListKind, MapKind, PatchStrategy, SchemaNode, SchemaType, is_implied};
use crate::scalar::Codec;

/// A catalog schema that is faster to traverse if it is built in.
#[derive(Clone, Copy)]
pub struct IndexedSchema<'a>(Source<'a>);

#[derive(Clone, Copy)]
enum Source<'a> {
    Builtin(&'static Site),
    Plain(Schema<'a>),
}

/// One use of a type: a kind, a property, or the items of a list or map.
struct Site {
    /// The name of a property; otherwise empty.
    name: &'static str,
    schema: Schema<'static>,
    definition: Option<&'static str>,
    schema_type: SchemaType,
    codec: Option<Codec>,
    map_kind: MapKind,
    zero: Zero,
    has_properties: bool,
    preserve_unknown: bool,
    /// Resolved on first use, because definitions can be recursive.
    children: OnceLock<&'static Children>,
}

/// The children of a type, which all its uses share.
struct Children {
    /// Open addressing with linear probing. The length is a power of two, and at least half of the slots are empty.
    slots: Box<[Option<&'static Site>]>,
    properties: &'static [Site],
    implied: Box<[&'static Site]>,
    items: Option<Site>,
    additional: Option<Site>,
}

/// Values by the address of a built-in node.
type Interned<T> = RwLock<BTreeMap<usize, &'static T>>;

fn intern<T>(all: &Interned<T>, node: &'static Node, make: impl FnOnce() -> T) -> &'static T {
    let address = std::ptr::from_ref(node).addr();
    if let Some(found) = all.read().unwrap_or_else(PoisonError::into_inner).get(&address) {
        return found;
    }
    let mut all = all.write().unwrap_or_else(PoisonError::into_inner);
    all.entry(address).or_insert_with(|| Box::leak(Box::new(make())))
}

#[inline]
fn hash(name: &str) -> usize {
    match *name.as_bytes() {
        [first, .., last] => name.len() * 19 + usize::from(first) * 7 + usize::from(last),
        _ => 0,
    }
}

impl Site {
    fn new(name: &'static str, schema: Schema<'static>) -> Self {
        Self {
            name,
            schema,
            definition: schema.definition_name(),
            schema_type: SchemaNode::schema_type(&schema),
            codec: schema.codec(),
            map_kind: SchemaNode::map_kind(&schema),
            zero: schema.zero(),
            has_properties: schema.has_properties(),
            preserve_unknown: schema.preserve_unknown(),
            children: OnceLock::new(),
        }
    }

    #[inline]
    fn children(&self) -> &'static Children {
        static ALL: Interned<Children> = RwLock::new(BTreeMap::new());
        self.children
            .get_or_init(|| intern(&ALL, self.schema.body(), || Children::new(self.schema)))
    }

    #[inline]
    fn handle<'a>(&'static self) -> IndexedSchema<'a> {
        IndexedSchema(Source::Builtin(self))
    }
}

impl Children {
    fn new(schema: Schema<'static>) -> Self {
        let properties = schema.properties().map(|(name, property)| Site::new(name, property));
        let properties = &*Vec::from_iter(properties).leak();
        let mut slots = vec![None; (2 * properties.len()).next_power_of_two()];
        for property in properties {
            let mut at = hash(property.name) % slots.len();
            while slots[at].is_some() {
                at = (at + 1) % slots.len();
            }
            slots[at] = Some(property);
        }
        Self {
            slots: slots.into(),
            properties,
            implied: properties.iter().filter(|site| is_implied(&site.schema)).collect(),
            items: schema.items().map(|items| Site::new("", items)),
            additional: schema.additional_properties().map(|values| Site::new("", values)),
        }
    }

    #[inline]
    fn property(&self, name: &str) -> Option<&'static Site> {
        let probes = (hash(name)..).map(|at| at & (self.slots.len() - 1));
        probes.map_while(|at| self.slots[at]).find(|site| site.name == name)
    }
}

impl<'a> IndexedSchema<'a> {
    /// Returns the schema of a resource's kind, if it has one.
    pub fn of(resource: &'a Resource) -> Option<Self> {
        match resource.builtin_schema() {
            Some(schema) => Some(Self::builtin(schema)),
            None => resource.schema().map(Self::from),
        }
    }

    /// Returns the indexed form of a built-in schema.
    pub fn builtin(schema: Schema<'static>) -> Self {
        static ALL: Interned<Site> = RwLock::new(BTreeMap::new());
        intern(&ALL, schema.site(), || Site::new("", schema)).handle()
    }

    #[inline]
    fn plain(&self) -> &Schema<'a> {
        match &self.0 {
            Source::Builtin(site) => &site.schema,
            Source::Plain(schema) => schema,
        }
    }
}

/// Wraps a schema without indexing it.
impl<'a> From<Schema<'a>> for IndexedSchema<'a> {
    fn from(schema: Schema<'a>) -> Self {
        Self(Source::Plain(schema))
    }
}

/// Implements methods whose answer is the field of [`Site`] with the same name.
macro_rules! precomputed {
    ($($name:ident: $answer:ty),*) => {$(
        #[inline]
        fn $name(&self) -> $answer {
            match &self.0 {
                Source::Builtin(site) => site.$name,
                Source::Plain(schema) => SchemaNode::$name(schema),
            }
        }
    )*};
}

/// Implements methods that the catalog's schema answers.
macro_rules! delegated {
    ($($name:ident: $answer:ty),*) => {$(
        #[inline]
        fn $name(&self) -> $answer {
            SchemaNode::$name(self.plain())
        }
    )*};
}

impl SchemaNode for IndexedSchema<'_> {
    precomputed!(schema_type: SchemaType, codec: Option<Codec>, map_kind: MapKind, zero: Zero);
    precomputed!(has_properties: bool, preserve_unknown: bool);
    delegated!(format: Option<Cow<'_, str>>, list_kind: Option<ListKind>, default_value: Option<Cow<'_, Value>>);
    delegated!(patch_strategy: PatchStrategy, merge_key: Option<Cow<'_, str>>, embedded_resource: bool, nullable: bool);

    #[inline]
    fn definition_name(&self) -> Option<Cow<'_, str>> {
        match self.0 {
            Source::Builtin(site) => site.definition.map(Cow::Borrowed),
            Source::Plain(schema) => schema.definition_name().map(Cow::Borrowed),
        }
    }

    #[inline]
    fn property(&self, name: &str) -> Option<Self> {
        match self.0 {
            Source::Builtin(site) => site.children().property(name).map(Site::handle),
            Source::Plain(schema) => schema.property(name).map(Self::from),
        }
    }

    fn each_property(&self, visit: &mut dyn FnMut(&str, Self)) {
        match self.0 {
            Source::Builtin(site) => {
                for property in site.children().properties {
                    visit(property.name, property.handle());
                }
            }
            Source::Plain(schema) => schema.each_property(&mut |name, property| visit(name, property.into())),
        }
    }

    #[inline]
    fn each_implied_property(&self, visit: &mut dyn FnMut(&str, Self)) {
        match self.0 {
            Source::Builtin(site) => {
                for property in &site.children().implied {
                    visit(property.name, property.handle());
                }
            }
            Source::Plain(schema) => schema.each_implied_property(&mut |name, property| visit(name, property.into())),
        }
    }

    fn is_required(&self, name: &str) -> bool {
        self.plain().is_required(name)
    }

    #[inline]
    fn items(&self) -> Option<Self> {
        match self.0 {
            Source::Builtin(site) => site.children().items.as_ref().map(Site::handle),
            Source::Plain(schema) => schema.items().map(Self::from),
        }
    }

    #[inline]
    fn additional_properties(&self) -> Additional<Self> {
        let values = match self.0 {
            Source::Builtin(site) => site.children().additional.as_ref().map(Site::handle),
            Source::Plain(schema) => schema.additional_properties().map(Self::from),
        };
        values.map_or(Additional::Unspecified, Additional::Schema)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the answers of a node and of its descendants.
    fn answers<S: SchemaNode>(node: &S, depth: usize) -> String {
        let kind = (
            node.schema_type(),
            node.codec(),
            node.map_kind(),
            node.zero(),
            node.definition_name(),
        );
        let mut text = format!("{kind:?} {} {}", node.has_properties(), node.preserve_unknown());
        let Some(depth) = depth.checked_sub(1) else { return text };
        node.each_implied_property(&mut |name, _| text += name);
        node.each_property(&mut |name, _| {
            assert!(node.property(&format!("{name}?")).is_none());
            text += &answers(&node.property(name).unwrap(), depth);
        });
        if let Additional::Schema(values) = node.additional_properties() {
            text += &answers(&values, depth);
        }
        text.extend(node.items().map(|items| answers(&items, depth)));
        text
    }

    #[test]
    fn every_definition_answers_like_the_catalog() {
        let definitions =
            engenho_catalog::Catalog::for_version(engenho_catalog::KubernetesVersion::V1_34).definitions();
        for name in definitions.names() {
            let schema = definitions.get(name).unwrap();
            assert_eq!(
                answers(&IndexedSchema::builtin(schema), 2),
                answers(&schema, 2),
                "{name}"
            );
            assert_eq!(answers(&IndexedSchema::from(schema), 2), answers(&schema, 2), "{name}");
        }
    }
}
