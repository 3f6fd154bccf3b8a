//! A sops file as a tree that keeps the order of its keys, on which the MAC depends.

use std::cell::Cell;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};

use crate::error::SopsError;

/// Maximum memory of a file's tree, and of its values with their paths.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// Memory of a node, without its text.
const NODE_BYTES: usize = 64;
/// Maximum length of a flattened key of the metadata, which is copied for every value below it.
const SETTING_BYTES_MAX: usize = 128;

thread_local! {
    /// Memory of the tree that is being decoded. YAML aliases can make it far larger than the file.
    static DECODED_BYTES: Cell<usize> = const { Cell::new(0) };
}

fn charge<E: Error>(bytes: usize) -> Result<(), E> {
    DECODED_BYTES.set(DECODED_BYTES.get().saturating_add(bytes));
    if is_too_large() {
        Err(E::custom(SopsError::TooLarge))
    } else {
        Ok(())
    }
}

fn is_too_large() -> bool {
    DECODED_BYTES.get() > BYTES_MAX
}

/// Describes a YAML error by its line. Its text can quote the file, which may not be encrypted.
fn syntax_error(error: &str) -> SopsError {
    let line = error
        .rsplit_once("line ")
        .map(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()).next());
    let line = line.flatten().and_then(|line| line.parse::<u32>().ok());
    let place = line.map(|line| format!(": check line {line}")).unwrap_or_default();
    SopsError::Syntax { place }
}

#[derive(Debug)]
pub(crate) enum Node {
    Null,
    Bool(bool),
    /// A string, or a number as sops prints it.
    Text(String),
    List(Vec<Node>),
    Map(Vec<(String, Node)>),
}

/// The encrypted tree, and the `sops` entry with its keys flattened as in dotenv files, such as `age__list_0__map_enc`.
pub(crate) struct Document {
    pub tree: Node,
    pub metadata: Vec<(String, String)>,
}

impl Document {
    pub(crate) fn parse(text: &str) -> Result<Self, SopsError> {
        if text.lines().any(|line| line.starts_with("sops_mac=")) {
            if text.lines().count() > BYTES_MAX / NODE_BYTES {
                return Err(SopsError::TooLarge);
            }
            return Ok(Self::dotenv(text));
        }
        DECODED_BYTES.set(0);
        let parsed = serde_json::from_str(text).or_else(|_| {
            if is_too_large() {
                return Err(SopsError::TooLarge);
            }
            DECODED_BYTES.set(0);
            let parsed = engenho_yaml::config::from_str(text);
            if is_too_large() {
                return Err(SopsError::TooLarge);
            }
            parsed.map_err(|error| syntax_error(&error.to_string()))
        });
        let (mut entries, mut metadata) = (Vec::new(), Vec::new());
        if let Node::Map(all) = parsed? {
            for (key, node) in all {
                match node {
                    Node::Map(fields) if key == "sops" => fields
                        .into_iter()
                        .for_each(|(key, node)| node.flatten(key, &mut metadata)),
                    node => entries.push((key, node)),
                }
            }
        }
        if metadata.is_empty() {
            return Err(SopsError::NotEncrypted);
        }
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
    pub(crate) fn setting(&self, name: &str) -> &str {
        self.metadata
            .iter()
            .find(|(key, _)| key == name)
            .map_or("", |(_, value)| value)
    }
}

impl Node {
    fn flatten(self, name: String, into: &mut Vec<(String, String)>) {
        match self {
            // No setting that is read has such a name.
            _ if name.len() > SETTING_BYTES_MAX => {}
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
        charge(NODE_BYTES)?;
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

    fn visit_str<E: Error>(self, value: &str) -> Result<Node, E> {
        charge(value.len())?;
        Ok(Node::Text(value.to_owned()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Node, A::Error> {
        std::iter::from_fn(|| items.next_element().transpose())
            .collect::<Result<_, _>>()
            .map(Node::List)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Node, A::Error> {
        let mut all = Vec::new();
        while let Some(key) = entries.next_key::<String>()? {
            charge(key.len())?;
            all.push((key, entries.next_value()?));
        }
        all.shrink_to_fit();
        Ok(Node::Map(all))
    }
}
