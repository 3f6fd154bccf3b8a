//! Parser of YAML and JSON manifest files.

use anyhow::{Context, Result, bail};
use kube::core::GroupVersionKind;
use serde_json::Value;

/// One object of a manifest.
pub struct Object {
    pub kind: GroupVersionKind,
    pub namespace: String,
    pub name: String,
    pub value: Value,
}

/// Returns the objects of a YAML or JSON file, with Namespaces and CRDs first.
pub fn parse(content: &[u8]) -> Result<Vec<Object>> {
    let text = str::from_utf8(content).context("the file is not UTF-8 text")?;
    let mut objects = Vec::new();
    for (line, document) in documents(text.trim_start_matches('\u{feff}')) {
        let read = engenho_yaml::decode(document.as_bytes()).map_err(anyhow::Error::from);
        read.and_then(|decoded| collect(decoded.value, &mut objects))
            .with_context(|| format!("invalid document at line {line}"))?;
    }
    objects.sort_by_key(|object| !["Namespace", "CustomResourceDefinition"].contains(&object.kind.kind.as_str()));
    Ok(objects)
}

/// Splits at `---` lines, as kubectl does. Returns each document with the number of its first line.
fn documents(text: &str) -> Vec<(usize, String)> {
    let (mut documents, mut current) = (Vec::new(), (1, String::new()));
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        match line.strip_prefix("---") {
            Some(rest) if rest.is_empty() || rest.starts_with(char::is_whitespace) => {
                documents.push(std::mem::replace(
                    &mut current,
                    (number, rest.trim_start_matches(' ').to_owned()),
                ));
            }
            _ => current.1.push_str(line),
        }
    }
    documents.push(current);
    documents
}

fn collect(mut value: Value, objects: &mut Vec<Object>) -> Result<()> {
    if value.is_null() {
        return Ok(());
    }
    let text = |value: &Value, path: &str| {
        value
            .pointer(path)
            .and_then(Value::as_str)
            .filter(|text| !text.is_empty())
            .map(str::to_owned)
    };
    let kind = text(&value, "/kind").context("kind is missing")?;
    if let Some(items) = value
        .get_mut("items")
        .and_then(Value::as_array_mut)
        .filter(|_| kind.ends_with("List"))
    {
        return items.drain(..).try_for_each(|item| collect(item, objects));
    }
    let api_version = text(&value, "/apiVersion").context("apiVersion is missing")?;
    let name = text(&value, "/metadata/name").context("metadata.name is missing")?;
    let namespace = text(&value, "/metadata/namespace").unwrap_or_else(|| "default".to_owned());
    let (group, version) = api_version.split_once('/').unwrap_or(("", &api_version));
    if let Some(part) = [group, version, &namespace, &name]
        .into_iter()
        .find(|part| part.contains(['/', '?', '#', '%']))
    {
        bail!("{part:?} cannot be part of an API path");
    }
    let kind = GroupVersionKind::gvk(group, version, &kind);
    objects.push(Object {
        kind,
        namespace,
        name,
        value,
    });
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn documents_and_lists_are_expanded_with_namespaces_first() {
        let text = "\u{feff}# head\r\n---\r\napiVersion: v1\r\nkind: List\r\nitems:\r\n- {apiVersion: apps/v1, kind: Deployment, metadata: {name: a}}\r\n\
                    --- # next\r\n--- {apiVersion: v1, kind: Namespace, metadata: {name: b}}\r\n---";
        let objects = parse(text.as_bytes()).unwrap();
        let found: Vec<_> = objects
            .iter()
            .map(|object| (object.kind.group.as_str(), object.name.as_str()))
            .collect();
        assert_eq!(found, [("", "b"), ("apps", "a")]);
        assert!(parse(b"").unwrap().is_empty());
    }

    #[test]
    fn error_names_the_line_of_its_document() {
        let error = parse(b"# a\n---\napiVersion: v1\nkind: Pod\n").err().unwrap();
        assert_eq!(
            format!("{error:#}"),
            "invalid document at line 2: metadata.name is missing"
        );
    }
}
