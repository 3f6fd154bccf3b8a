//! Construction of values from YAML nodes: expands aliases, applies merge keys and reports duplicate keys.

use std::collections::{BTreeMap, BTreeSet};

use crate::Error;
use crate::document::{Content, DEPTH_MAX, Document, NodeId};
use crate::file::Cost;
use crate::key::{self, Key};
use crate::resolve::{self, Scalar};

/// Maximum bytes of scalars that aliases may expand to: several times the largest object that the store accepts.
const ALIASED_BYTES_MAX: usize = 16 << 20;

/// Maximum number of maps in a document, including aliased ones. Each takes about 640 bytes, so this is close to the
/// memory limit for decoded JSON.
const MAPS_MAX: usize = 100_000;

/// Maximum number of duplicate keys reported.
const DUPLICATES_MAX: usize = 1000;

/// Range of value counts over which the allowed share of aliased values falls from 99% to 10%.
const RATIO_RANGE: (f64, f64) = (400_000.0, 4_000_000.0);

/// A YAML value.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum YamlValue {
    Null,
    Bool(bool),
    Int(i64),
    Uint(u64),
    Float(f64),
    Text(String),
    List(Vec<YamlValue>),
    Map(BTreeMap<Key, YamlValue>),
}

/// Returns the value of a document, and messages for its duplicate keys.
pub(crate) fn construct(document: &Document) -> Result<(YamlValue, Vec<String>), Error> {
    let (value, duplicates, _) = construct_measured(document, &mut None)?;
    Ok((value, duplicates))
}

/// Like [`construct`], and also returns the cost. `line` gets the line of an error, from 0.
pub(crate) fn construct_measured(
    document: &Document,
    line: &mut Option<u64>,
) -> Result<(YamlValue, Vec<String>, Cost), Error> {
    let mut constructor = Constructor {
        document,
        line,
        following: BTreeSet::new(),
        duplicates: Vec::new(),
        depth: 0,
        maps: 0,
        values: 0,
        aliased_values: 0,
        aliased_bytes: 0,
    };
    let value = match document.root() {
        Some(root) => constructor.value(root)?,
        None => YamlValue::Null,
    };
    let cost = Cost {
        values: constructor.values,
        aliased_bytes: constructor.aliased_bytes,
    };
    Ok((value, constructor.duplicates, cost))
}

struct Constructor<'a> {
    document: &'a Document,
    /// The line of the latest node.
    line: &'a mut Option<u64>,
    /// Aliases currently being expanded, for cycle detection.
    following: BTreeSet<NodeId>,
    duplicates: Vec<String>,
    depth: usize,
    maps: usize,
    values: usize,
    aliased_values: usize,
    aliased_bytes: usize,
}

impl Constructor<'_> {
    fn value(&mut self, id: NodeId) -> Result<YamlValue, Error> {
        let document = self.document;
        *self.line = Some(document.node(id).line);
        self.count()?;
        match &document.node(id).content {
            Content::Scalar { tag, text, plain } => self.scalar(tag.as_deref(), text, *plain),
            Content::Alias { name, target } => self.follow(id, name, |this| this.value(*target)),
            Content::List(children) => self.nest(|this| {
                let items: Result<_, _> = children.iter().map(|child| this.item(*child)).collect();
                items.map(YamlValue::List)
            }),
            Content::Map(children) => {
                if !children.is_empty() {
                    self.count_map()?;
                }
                let mut map = BTreeMap::new();
                self.fill(children, &mut map)?;
                Ok(YamlValue::Map(map))
            }
        }
    }

    /// Constructs a list item. An empty map counts towards [`MAPS_MAX`] here, because it is usually a struct whose
    /// required fields are added later.
    fn item(&mut self, id: NodeId) -> Result<YamlValue, Error> {
        let item = self.value(id)?;
        if matches!(&item, YamlValue::Map(map) if map.is_empty()) {
            self.count_map()?;
        }
        Ok(item)
    }

    fn count_map(&mut self) -> Result<(), Error> {
        self.maps += 1;
        if self.maps > MAPS_MAX {
            return Err(Error::Invalid(format!("document contains more than {MAPS_MAX} maps")));
        }
        Ok(())
    }

    fn count(&mut self) -> Result<(), Error> {
        self.values += 1;
        self.aliased_values += usize::from(!self.following.is_empty());
        let (low, high) = RATIO_RANGE;
        let place = ((self.values as f64 - low) / (high - low)).clamp(0.0, 1.0);
        let ratio = self.aliased_values as f64 / self.values as f64;
        if self.aliased_values > 100 && self.values > 1000 && ratio > 0.99 - 0.89 * place {
            return Err(excessive_aliasing());
        }
        Ok(())
    }

    fn nest<T>(&mut self, inner: impl FnOnce(&mut Self) -> Result<T, Error>) -> Result<T, Error> {
        if self.depth >= DEPTH_MAX {
            return Err(Error::Invalid(format!("exceeded max depth of {DEPTH_MAX}")));
        }
        self.depth += 1;
        let found = inner(self);
        self.depth -= 1;
        found
    }

    fn follow<T>(
        &mut self,
        alias: NodeId,
        name: &str,
        inner: impl FnOnce(&mut Self) -> Result<T, Error>,
    ) -> Result<T, Error> {
        if !self.following.insert(alias) {
            return Err(Error::Invalid(format!("anchor '{name}' value contains itself")));
        }
        let found = inner(self);
        self.following.remove(&alias);
        found
    }

    fn scalar(&mut self, tag: Option<&str>, text: &str, plain: bool) -> Result<YamlValue, Error> {
        if !self.following.is_empty() {
            self.aliased_bytes += text.len();
            if self.aliased_bytes > ALIASED_BYTES_MAX {
                return Err(excessive_aliasing());
            }
        }
        let value = match tag {
            Some(tag) => resolve::tagged(tag, text)?,
            None if plain => resolve::plain(text).1,
            None => Scalar::Text(text.to_owned()),
        };
        Ok(match value {
            Scalar::Null => YamlValue::Null,
            Scalar::Bool(value) => YamlValue::Bool(value),
            Scalar::Int(value) => YamlValue::Int(value),
            Scalar::Uint(value) => YamlValue::Uint(value),
            Scalar::Float(value) => YamlValue::Float(value),
            Scalar::Text(text) => YamlValue::Text(text),
        })
    }

    /// Adds the entries of a map node to `map`. Later entries win, including merged ones.
    fn fill(&mut self, children: &[NodeId], map: &mut BTreeMap<Key, YamlValue>) -> Result<(), Error> {
        self.nest(|this| {
            for pair in children.chunks_exact(2) {
                let (key, value) = (pair[0], pair[1]);
                if this.is_merge(key) {
                    this.merge(value, map)?;
                    continue;
                }
                let key = Key::from_yaml(this.value(key)?)
                    .map_err(|value| Error::Invalid(format!("invalid map key: {}", key::show(&value))))?;
                let line = this.document.node(value).line;
                let value = this.value(value)?;
                if map.contains_key(&key) && this.duplicates.len() < DUPLICATES_MAX {
                    let shown = key.show();
                    this.duplicates
                        .push(format!("line {}: key {shown} already set in map", line + 1));
                }
                map.insert(key, value);
            }
            Ok(())
        })
    }

    fn is_merge(&self, key: NodeId) -> bool {
        match &self.document.node(key).content {
            Content::Scalar { tag, text, plain } => {
                &**text == "<<" && (*plain || tag.as_deref() == Some("tag:yaml.org,2002:merge"))
            }
            _ => false,
        }
    }

    fn merge(&mut self, from: NodeId, map: &mut BTreeMap<Key, YamlValue>) -> Result<(), Error> {
        match &self.document.node(from).content {
            // In a list of maps to merge, the first one wins.
            Content::List(children) => children.iter().rev().try_for_each(|child| self.merge_one(*child, map)),
            _ => self.merge_one(from, map),
        }
    }

    fn merge_one(&mut self, from: NodeId, map: &mut BTreeMap<Key, YamlValue>) -> Result<(), Error> {
        let document = self.document;
        let no_map = || {
            let problem = "map merge requires map or sequence of maps as the value";
            Err(Error::Invalid(problem.to_owned()))
        };
        match &document.node(from).content {
            Content::Map(children) => {
                self.count()?;
                self.fill(children, map)
            }
            Content::Alias { name, target } => {
                let Content::Map(children) = &document.node(*target).content else {
                    return no_map();
                };
                self.count()?;
                self.follow(from, name, |this| {
                    this.count()?;
                    this.fill(children, map)
                })
            }
            _ => no_map(),
        }
    }
}

fn excessive_aliasing() -> Error {
    Error::Invalid("document contains excessive aliasing".to_owned())
}
