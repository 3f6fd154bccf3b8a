//! Parser of YAML and JSON manifest files.
//!
//! One document is decoded at a time and then kept as JSON text, because a decoded value can take a hundred times the
//! memory of its source. Errors name the line and the field, and never quote a value.

use std::borrow::Cow;

use anyhow::{Context, Result, anyhow, bail, ensure};
use kube::core::GroupVersionKind;
use serde_json::Value;
use serde_json::value::RawValue;

/// Maximum size of a file.
pub const FILE_BYTES_MAX: u64 = 16 << 20;
/// Maximum number of objects in a file.
pub const OBJECTS_MAX: usize = 10_000;
/// Maximum size of a file's objects as JSON, and of the text that its aliases expand to.
pub const EXPANDED_BYTES_MAX: usize = 32 << 20;
/// Maximum size of one object as JSON. The API server accepts no larger request.
const OBJECT_BYTES_MAX: usize = 3 << 20;
/// Maximum number of documents in a file, including empty ones.
const DOCUMENTS_MAX: usize = 50_000;
/// Maximum number of keys and values in a file, with aliases expanded.
const VALUES_MAX: usize = 2_000_000;
/// Maximum length of a kind, an API version, a namespace or a name.
const NAME_BYTES_MAX: usize = 512;

/// One object of a manifest.
#[derive(Debug)]
pub struct Object {
    pub kind: GroupVersionKind,
    pub namespace: String,
    pub name: String,
    /// The first line of its document.
    pub line: usize,
    pub json: Box<RawValue>,
}

/// Returns the objects of a YAML or JSON file, with Namespaces and CRDs first.
pub fn parse(content: &[u8]) -> Result<Vec<Object>> {
    let text = decode_text(content)?;
    let mut parser = Parser::default();
    for (line, section) in engenho_yaml::file::split(&text) {
        parser.section(section, line)?;
    }
    let mut objects = parser.objects;
    objects.sort_by_key(|object| !["Namespace", "CustomResourceDefinition"].contains(&object.kind.kind.as_str()));
    Ok(objects)
}

/// Runs [`parse`] on a blocking thread, because a large file takes seconds.
pub(crate) async fn parse_in_background(content: Vec<u8>) -> Result<Vec<Object>> {
    let parsed = tokio::task::spawn_blocking(move || parse(&content)).await;
    parsed.map_err(|_| anyhow!("the parser was interrupted"))?
}

/// Decodes a file. An error names the line.
fn decode_text(content: &[u8]) -> Result<Cow<'_, str>> {
    foundation::text::decode(content).map_err(|_| {
        let text = foundation::text::decode_lossy(content);
        let valid = text
            .lines()
            .take_while(|line| !line.contains(char::REPLACEMENT_CHARACTER));
        anyhow!("line {} is not UTF-8 text", valid.count() + 1)
    })
}

/// Rewrites JSON's escapes of surrogate pairs, which YAML does not have.
fn join_surrogates(json: &str) -> String {
    let unit = |text: &str| u16::from_str_radix(text.strip_prefix("\\u")?.get(..4)?, 16).ok();
    let pair = |text: &str| char::decode_utf16([unit(text)?, unit(text.get(6..)?)?]).next()?.ok();
    let (mut joined, mut rest) = (String::with_capacity(json.len()), json);
    while let Some(at) = rest.find('\\') {
        let length = match pair(&rest[at..]).filter(|found| found.len_utf16() == 2) {
            Some(found) => {
                joined.push_str(&rest[..at]);
                joined.push_str(&format!("\\U{:08x}", u32::from(found)));
                at + 12
            }
            None => {
                let length = rest.ceil_char_boundary(at + 2);
                joined.push_str(&rest[..length]);
                length
            }
        };
        rest = &rest[length..];
    }
    joined + rest
}

/// Escapes the characters that a JSON string can hold, but that YAML refuses or folds as line breaks.
fn escape_controls(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for character in json.chars() {
        match character {
            '\u{7f}'..='\u{9f}' | '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}' => {
                escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
            }
            _ => escaped.push(character),
        }
    }
    escaped
}

/// The objects so far, and the share of each limit that they took.
#[derive(Default)]
struct Parser {
    objects: Vec<Object>,
    documents: usize,
    values: usize,
    aliased_bytes: usize,
    json_bytes: usize,
}

impl Parser {
    /// Reads the text between two separators: one YAML document, or JSON values in a row.
    fn section(&mut self, text: &str, mut line: usize) -> Result<()> {
        let text = match text.split_once('\u{feff}') {
            Some((blank, rest)) if blank.trim().is_empty() => {
                line += blank.matches('\n').count();
                rest
            }
            _ => text,
        };
        let stream = || serde_json::Deserializer::from_str(text).into_iter::<&RawValue>();
        if !text.trim_start().starts_with(['{', '[']) || !stream().all(|json| json.is_ok()) {
            return self.document(text, line);
        }
        let (mut values, mut counted) = (stream(), 0);
        while let Some(Ok(json)) = values.next() {
            let start = values.byte_offset() - json.get().len();
            line += text[counted..start].matches('\n').count();
            counted = start;
            self.document(&escape_controls(&join_surrogates(json.get())), line)?;
        }
        Ok(())
    }

    fn document(&mut self, text: &str, line: usize) -> Result<()> {
        self.documents += 1;
        ensure!(
            self.documents <= DOCUMENTS_MAX,
            "the file has more than {DOCUMENTS_MAX} documents: split it"
        );
        let (value, cost) = engenho_yaml::file::decode(text.as_bytes()).map_err(|error| match error.line {
            Some(within) => anyhow!("invalid YAML at line {}: {}", line as u64 + within - 1, error.problem),
            None => anyhow!("invalid document at line {line}: {}", error.problem),
        })?;
        self.values += cost.values;
        self.aliased_bytes += cost.aliased_bytes;
        ensure!(
            self.values <= VALUES_MAX,
            "the file has more than {VALUES_MAX} keys and values: split it"
        );
        self.collect(value, line)
            .with_context(|| format!("invalid document at line {line}"))?;
        ensure!(
            self.json_bytes.max(self.aliased_bytes) <= EXPANDED_BYTES_MAX,
            "the file is larger than 32 MiB as JSON, with its aliases expanded: split it"
        );
        Ok(())
    }

    fn collect(&mut self, mut value: Value, line: usize) -> Result<()> {
        if value.is_null() {
            return Ok(());
        }
        if let Value::Array(items) = value {
            let mut items = items.into_iter().enumerate();
            return items.try_for_each(|(at, item)| self.collect(item, line).with_context(|| format!("items[{at}]")));
        }
        let kind = required(&value, "kind")?;
        // Go writes a list without items as null.
        let is_empty_list = value.get("items").is_some_and(Value::is_null) && value["metadata"]["name"].is_null();
        if let Some(item_kind) = kind.strip_suffix("List")
            && (value["items"].is_array() || is_empty_list)
        {
            let Value::Array(items) = value["items"].take() else {
                return Ok(());
            };
            for (at, mut item) in items.into_iter().enumerate() {
                // The API server leaves out the type of the items in a list such as ConfigMapList.
                if item.is_object() && item["kind"].is_null() && item["apiVersion"].is_null() {
                    item["kind"] = item_kind.into();
                    item["apiVersion"] = identifier(&value, "apiVersion")?.into();
                }
                self.collect(item, line).with_context(|| format!("items[{at}]"))?;
            }
            return Ok(());
        }
        let (api_version, name) = (required(&value, "apiVersion")?, required(&value, "metadata.name")?);
        let namespace = identifier(&value, "metadata.namespace")?.unwrap_or_else(|| "default".to_owned());
        let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
        for (field, part) in [
            ("apiVersion", group),
            ("apiVersion", version),
            ("metadata.namespace", &namespace),
            ("metadata.name", &name),
        ] {
            ensure!(
                !part.contains(['/', '?', '#', '%']) && !matches!(part, "." | ".."),
                "{field} cannot be part of an API path"
            );
        }
        let json = serde_json::value::to_raw_value(&value)?;
        ensure!(
            json.get().len() <= OBJECT_BYTES_MAX,
            "{kind} {name} is larger than 3 MiB as JSON"
        );
        ensure!(
            self.objects.len() < OBJECTS_MAX,
            "the file has more than {OBJECTS_MAX} objects: split it"
        );
        self.json_bytes += json.get().len();
        let kind = GroupVersionKind::gvk(group, version, &kind);
        self.objects.push(Object {
            kind,
            namespace,
            name,
            line,
            json,
        });
        Ok(())
    }
}

fn required(object: &Value, field: &str) -> Result<String> {
    identifier(object, field)?.with_context(|| format!("{field} is missing"))
}

/// Returns a field that identifies an object. These are the only texts of a file that messages show.
fn identifier(object: &Value, field: &str) -> Result<Option<String>> {
    match field.split('.').fold(object, |value, key| &value[key]) {
        Value::Null => Ok(None),
        Value::String(text) if text.len() > NAME_BYTES_MAX => bail!("{field} is longer than {NAME_BYTES_MAX} bytes"),
        Value::String(text) => Ok(Some(text.clone()).filter(|text| !text.is_empty())),
        _ => bail!("{field} is not a string: quote it"),
    }
}

#[cfg(test)]
mod tests;
