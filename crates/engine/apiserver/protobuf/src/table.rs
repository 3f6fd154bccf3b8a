//! Generated table of protobuf messages, parsed on first use.
//!
//! A line `package NAME API_VERSION` begins a package; `API_VERSION` is `-` if it has no kinds. An unindented line
//! declares a message, with an optional marker: `kind` (a top-level object), `items` (a wrapper that is a list in JSON)
//! or `custom` (custom JSON marshalling). An indented line declares a field: number, JSON name with a mode suffix, and
//! type.
//!
//! The modes are `?` (pointer: absent differs from zero), `=` (zero is written to JSON), `^` (inlined into the parent)
//! and none (`omitempty`). A type in `[]` is repeated, and one in `{}` is a map with string keys. `@` refers to a
//! message of this package or, with dots, of another.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use engenho_catalog::embedded::{PerVersion, VERSIONS, slot};
use engenho_features::KubernetesVersion;

use crate::custom::Custom;

static TABLES: PerVersion<&str> = engenho_catalog::include_tables!("../data", "messages.txt");
/// The package whose kinds (Status, DeleteOptions, ...) are part of every group and version.
const META: &str = "meta.v1";

/// Index of a message in the table.
pub(crate) type MessageId = usize;

/// JSON representation of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// An object of its fields.
    Fields,
    /// The list in its only field.
    Items,
    /// Custom marshalling.
    Custom(Custom),
}

/// Presence rule of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    /// The zero value is omitted from JSON but written to protobuf.
    Omit,
    /// The zero value is written to both.
    Keep,
    /// Absent differs from zero.
    Pointer,
    /// In JSON, the message's fields are inlined into its parent.
    Inline,
}

/// Cardinality of a field.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cardinality {
    One,
    List,
    Map,
}

/// Type of one value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    String,
    Bytes,
    Bool,
    Int32,
    Int64,
    Double,
    Message(MessageId),
}

#[derive(Debug)]
pub(crate) struct Field {
    pub(crate) number: u32,
    /// Name in JSON.
    pub(crate) name: &'static str,
    pub(crate) mode: Mode,
    pub(crate) cardinality: Cardinality,
    pub(crate) kind: Kind,
}

#[derive(Debug)]
pub(crate) struct Message {
    pub(crate) form: Form,
    /// Sorted by field number.
    pub(crate) fields: Vec<Field>,
}

impl Message {
    pub(crate) fn field(&self, number: u32) -> Option<&Field> {
        // Field numbers are nearly always dense, so try direct indexing first.
        match self.fields.get(number as usize - 1) {
            Some(field) if field.number == number => Some(field),
            _ => {
                let at = self.fields.binary_search_by_key(&number, |f| f.number).ok()?;
                self.fields.get(at)
            }
        }
    }
}

/// All messages, with an index of the kinds.
#[derive(Debug, Default)]
pub(crate) struct Table {
    messages: Vec<Message>,
    /// apiVersion -> kind -> message.
    kinds: BTreeMap<&'static str, BTreeMap<&'static str, MessageId>>,
    meta: BTreeMap<&'static str, MessageId>,
}

impl Table {
    /// Returns the embedded table of a Kubernetes version.
    pub(crate) fn get(kubernetes: KubernetesVersion) -> &'static Table {
        static PARSED: PerVersion<OnceLock<Table>> = [const { OnceLock::new() }; VERSIONS];
        let at = slot(kubernetes);
        PARSED[at].get_or_init(|| match Table::parse(TABLES[at]) {
            Ok(table) => table,
            // Covered by a test that parses the same text.
            Err(fault) => unreachable!("failed to parse the embedded protobuf message table: {fault}"),
        })
    }

    pub(crate) fn message(&self, id: MessageId) -> &Message {
        &self.messages[id]
    }

    /// Returns the message of a kind. `api_version` is `v1` or `group/version`.
    pub(crate) fn kind(&self, api_version: &str, kind: &str) -> Option<MessageId> {
        let own = self.kinds.get(api_version).and_then(|kinds| kinds.get(kind));
        own.or_else(|| self.meta.get(kind)).copied()
    }

    fn parse(text: &'static str) -> Result<Table, String> {
        let mut ids: BTreeMap<(&str, &str), MessageId> = BTreeMap::new();
        let mut package = "";
        for line in text
            .lines()
            .filter(|line| !line.is_empty() && !line.starts_with(['#', ' ']))
        {
            let mut words = line.split(' ');
            let first = words.next().unwrap_or_default();
            if first == "package" {
                package = words.next().unwrap_or_default();
            } else {
                let id = ids.len();
                ids.insert((package, first), id);
            }
        }
        let mut table = Table::default();
        let mut api_version = "";
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let fault = || format!("cannot read line {line:?}");
            if let Some(field) = line.strip_prefix("  ") {
                let field = parse_field(field, package, &ids).ok_or_else(fault)?;
                let message = table.messages.last_mut().ok_or_else(fault)?;
                message.fields.push(field);
                continue;
            }
            let mut words = line.split(' ');
            let first = words.next().unwrap_or_default();
            if first == "package" {
                package = words.next().ok_or_else(fault)?;
                api_version = words.next().ok_or_else(fault)?;
                continue;
            }
            let form = match words.next() {
                None => Form::Fields,
                Some("kind") => {
                    let kinds = table.kinds.entry(api_version).or_default();
                    kinds.insert(first, table.messages.len());
                    if package == META {
                        table.meta.insert(first, table.messages.len());
                    }
                    Form::Fields
                }
                Some("items") => Form::Items,
                Some("custom") => Form::Custom(Custom::named(first).ok_or_else(fault)?),
                Some(_) => return Err(fault()),
            };
            table.messages.push(Message {
                form,
                fields: Vec::new(),
            });
        }
        for message in &table.messages {
            if !message.fields.is_sorted_by_key(|f| f.number) {
                return Err("fields aren't in the order of their numbers".into());
            }
        }
        Ok(table)
    }
}

fn parse_field(text: &'static str, package: &str, ids: &BTreeMap<(&str, &str), MessageId>) -> Option<Field> {
    let mut words = text.split(' ');
    let (number, name, kind) = (words.next()?, words.next()?, words.next()?);
    let (name, mode) = match name.as_bytes().last()? {
        b'?' => (name.strip_suffix('?')?, Mode::Pointer),
        b'=' => (name.strip_suffix('=')?, Mode::Keep),
        b'^' => (name.strip_suffix('^')?, Mode::Inline),
        _ => (name, Mode::Omit),
    };
    let (kind, cardinality) = match kind.as_bytes().first()? {
        b'[' => (kind.strip_prefix('[')?.strip_suffix(']')?, Cardinality::List),
        b'{' => (kind.strip_prefix('{')?.strip_suffix('}')?, Cardinality::Map),
        _ => (kind, Cardinality::One),
    };
    let kind = match kind {
        "string" => Kind::String,
        "bytes" => Kind::Bytes,
        "bool" => Kind::Bool,
        "int32" => Kind::Int32,
        "int64" => Kind::Int64,
        "double" => Kind::Double,
        other => {
            let name = other.strip_prefix('@')?;
            let key = name.rsplit_once('.').unwrap_or((package, name));
            Kind::Message(*ids.get(&key)?)
        }
    };
    let number = number.parse().ok().filter(|n| *n > 0)?;
    Some(Field {
        number,
        name,
        mode,
        cardinality,
        kind,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn embedded_table_covers_served_kinds() {
        for &kubernetes in KubernetesVersion::KNOWN {
            let table = Table::parse(TABLES[slot(kubernetes)]).unwrap();
            assert!(table.messages.len() > 500, "{}", table.messages.len());
            for (api_version, kind) in [
                ("v1", "Pod"),
                ("v1", "PodList"),
                ("v1", "Status"),
                ("v1", "List"),
                ("apps/v1", "Deployment"),
                ("apps/v1", "DeleteOptions"),
                ("autoscaling/v1", "Scale"),
                ("policy/v1", "Eviction"),
                ("authentication.k8s.io/v1", "TokenRequest"),
                ("meta.k8s.io/v1", "PartialObjectMetadataList"),
                ("meta.k8s.io/v1beta1", "PartialObjectMetadataList"),
                ("apiextensions.k8s.io/v1", "CustomResourceDefinition"),
                ("apiregistration.k8s.io/v1", "APIService"),
            ] {
                assert!(table.kind(api_version, kind).is_some(), "{api_version} {kind}");
            }
            assert!(table.kind("v1", "Container").is_none());
            assert!(table.kind("example.com/v1", "Widget").is_none());
        }
    }

    #[test]
    fn parse_error_quotes_the_line() {
        let fault = Table::parse("package a v1\nA kind\n  1 b @Missing\n").unwrap_err();
        assert!(fault.contains("@Missing"), "{fault}");
    }
}
