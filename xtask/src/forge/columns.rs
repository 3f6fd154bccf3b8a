//! Generator of `columns.txt`: the printer columns of each resource, from empty lists requested as Tables.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use anyhow::Context;
use engenho_catalog::schema::Description;
use engenho_catalog::table::FIELD_PREFIX;
use serde_json::Value;

use super::source::{Source, list, text};

/// Start of the text that OpenAPI appends to the description of an enum, and columns do not.
const ENUM_VALUES: &str = "\n\nPossible enum values:";

/// Generates the table: a header line per resource, then one line `type[/format] priority field name` per column.
/// `field` is an API field with the same description as the column, or `-`.
pub(crate) fn table(source: &Source) -> anyhow::Result<String> {
    let fields = fields(source)?;
    let mut out = String::new();
    for file in source.names("tables", "api")? {
        let document = source.json(&format!("tables/{file}.json"))?;
        let (version, plural) = file
            .rsplit_once('_')
            .with_context(|| format!("unexpected name {file}"))?;
        let version = version
            .trim_start_matches("apis_")
            .trim_start_matches("api_")
            .replace('_', "/");
        let _ = writeln!(out, "\n{version} {plural}");
        for column in list(&document, "columnDefinitions")? {
            let (name, kind, format) = (text(column, "name")?, text(column, "type")?, text(column, "format")?);
            let priority = column
                .get("priority")
                .and_then(Value::as_i64)
                .context("column without priority")?;
            let described = fields.get(text(column, "description")?).into_iter().flatten();
            let field = described
                .min_by_key(|field| distance(field, &version))
                .map_or("-", String::as_str);
            let separator = if format.is_empty() { "" } else { "/" };
            let _ = writeln!(out, "  {kind}{separator}{format} {priority} {field} {name}");
        }
    }
    Ok(out)
}

/// Returns the fields of built-in kinds, keyed by their description.
fn fields(source: &Source) -> anyhow::Result<BTreeMap<String, Vec<String>>> {
    let swagger = source.json("openapi/v2.json")?;
    let definitions = swagger["definitions"]
        .as_object()
        .context("/openapi/v2 has no definitions")?;
    let mut fields = BTreeMap::<String, Vec<String>>::new();
    for (name, definition) in definitions {
        let Some(name) = name.strip_prefix(FIELD_PREFIX) else {
            continue;
        };
        for (property, described) in Description::of(definition).properties {
            let description = described.text.split(ENUM_VALUES).next().unwrap_or_default();
            fields
                .entry(description.to_owned())
                .or_default()
                .push(format!("{name}.{property}"));
        }
    }
    fields.remove("");
    Ok(fields)
}

/// Sort key for fields with the same description: `ObjectMeta` fields first, then fields of the same API group and
/// version.
fn distance(field: &str, version: &str) -> impl Ord {
    let (group, version) = version.split_once('/').unwrap_or(("core", version));
    let group = group.split('.').next().unwrap_or_default();
    let is_near = field.starts_with(&format!("api.{group}.{version}."));
    (!field.contains(".ObjectMeta."), !is_near, field.to_owned())
}
