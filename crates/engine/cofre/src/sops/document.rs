//! A sops file as a tree that keeps the order of its keys, on which the MAC depends.

use std::fmt;

use anyhow::{Context, Result, ensure};
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

#[derive(Debug)]
pub enum Node {
    Null,
    Bool(bool),
    /// A string, or a number as sops prints it.
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

/// The encrypted tree, and the `sops` entry with its keys flattened as in dotenv files, such as `age__list_0__map_enc`.
pub struct Document {
    pub tree: Node,
    pub metadata: Vec<(String, String)>,
}

impl Document {
    pub fn parse(text: &str) -> Result<Self> {
        let text = text.trim_start_matches('\u{feff}');
        if text.lines().any(|line| line.starts_with("sops_mac=")) {
            return Ok(Self::dotenv(text));
        }
        let parsed = serde_json::from_str(text).or_else(|_| engenho_yaml::config::from_str(text));
        let (mut entries, mut metadata) = (Vec::new(), Vec::new());
        if let Node::Map(all) = parsed.context("the file is neither one YAML document, nor JSON, nor dotenv")? {
            for (key, node) in all {
                match node {
                    Node::Map(fields) if key == "sops" => fields
                        .into_iter()
                        .for_each(|(key, node)| node.flatten(key, &mut metadata)),
                    node => entries.push((key, node)),
                }
            }
        }
        ensure!(!metadata.is_empty(), "the file was not encrypted by sops");
        Ok(Self {
            tree: Node::Map(entries),
            metadata,
        })
    }

    fn dotenv(text: &str) -> Self {
        let (mut entries, mut metadata) = (Vec::new(), Vec::new());
        for (key, value) in text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split_once('='))
        {
            let value = value.replace("\\n", "\n");
            match key.strip_prefix("sops_") {
                Some(key) => metadata.push((key.to_owned(), value)),
                None => entries.push((key.to_owned(), Node::Text(value))),
            }
        }
        Self {
            tree: Node::Map(entries),
            metadata,
        }
    }

    /// Returns a field of the metadata, or an empty string.
    pub fn setting(&self, name: &str) -> &str {
        self.metadata
            .iter()
            .find(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }
}

impl Node {
    fn flatten(self, name: String, into: &mut Vec<(String, String)>) {
        match self {
            Self::Null => {}
            Self::Bool(value) => into.push((name, value.to_string())),
            Self::Text(value) => into.push((name, value)),
            Self::List(items) => items
                .into_iter()
                .enumerate()
                .for_each(|(at, item)| item.flatten(format!("{name}__list_{at}"), into)),
            Self::Map(entries) => entries
                .into_iter()
                .for_each(|(key, value)| value.flatten(format!("{name}__map_{key}"), into)),
        }
    }
}

impl<'de> Deserialize<'de> for Node {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(NodeVisitor)
    }
}

struct NodeVisitor;

impl<'de> Visitor<'de> for NodeVisitor {
    type Value = Node;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a YAML or JSON value")
    }

    fn visit_unit<E>(self) -> Result<Node, E> {
        Ok(Node::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Node, E> {
        Ok(Node::Bool(value))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Node, E> {
        Ok(Node::Text(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Node, E> {
        Ok(Node::Text(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Node, E> {
        Ok(Node::Text(value.to_string()))
    }

    fn visit_str<E>(self, value: &str) -> Result<Node, E> {
        Ok(Node::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose())
            .collect::<Result<_, _>>()
            .map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| entries.next_entry().transpose())
            .collect::<Result<_, _>>()
            .map(Node::Map)
    }
}
