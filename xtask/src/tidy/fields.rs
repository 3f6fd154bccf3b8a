//! Check of the JSON field names in product code against the schemas, because a misspelled `["field"]` reads as null.
//!
//! A name must be a field of some built-in or bundled kind. In a chain such as `["spec"]["nodeName"]`, it must be a
//! field of a type that the name before it can have. `fields/exceptions.txt` lists the JSON that has no schema here.

mod scan;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Context;
use engenho_catalog::schema::definitions;
use engenho_catalog::{KubernetesVersion, SchemaType};
use serde_json::Value;

use super::{File, Violation, source};

/// Names of the files that define our own kinds and the bundled CRDs.
pub(super) const DEFINITIONS: [&str; 2] = ["kinds.yaml", "crds.yaml"];
const EXCEPTIONS: &str = include_str!("fields/exceptions.txt");
const EXCEPTIONS_PATH: &str = "xtask/src/tidy/fields/exceptions.txt";

/// The union of the types of all fields with one name.
#[derive(Default)]
struct Field {
    children: BTreeSet<String>,
    /// True if one of the types is a map, or is arbitrary JSON.
    has_keys: bool,
}

/// Every field of every schema, by name.
#[derive(Default)]
struct Schemas(BTreeMap<String, Field>);

impl Schemas {
    fn field(&mut self, name: &str) -> &mut Field {
        self.0.entry(name.to_owned()).or_default()
    }

    fn add_builtin(&mut self, kubernetes: KubernetesVersion) {
        let all = definitions::for_version(kubernetes);
        let types = all.names().filter_map(|name| all.get(name));
        for (name, mut schema) in types.flat_map(|of| of.properties()) {
            while let Some(items) = schema.items() {
                schema = items;
            }
            let field = self.field(name);
            let children = schema.properties().map(|(child, _)| child.to_owned());
            field.children.extend(children);
            let is_open = match schema.schema_type() {
                Some(of) => of == SchemaType::Object,
                None => schema.body().one_of.is_empty(),
            };
            field.has_keys |= is_open && schema.properties().len() == 0;
        }
    }

    /// Adds the kinds of one of the [`DEFINITIONS`].
    fn add_bundled(&mut self, file: &Value) {
        let kinds = file.get("kinds").unwrap_or(file);
        for kind in kinds.as_array().into_iter().flatten() {
            self.add("spec", &kind["spec"]);
            // A `kinds.yaml` is a list, and has only the properties of a status.
            if file.is_array() {
                self.add_properties("status", &kind["status"]);
            } else {
                self.add("status", &kind["status"]);
            }
        }
    }

    fn add(&mut self, name: &str, mut schema: &Value) {
        while let Some(items) = schema.get("items") {
            schema = items;
        }
        let values = schema.get("additionalProperties");
        self.field(name).has_keys |= values.is_some() || schema.get("x-kubernetes-preserve-unknown-fields").is_some();
        if let Some(values) = values {
            self.add("", values);
        }
        self.add_properties(name, &schema["properties"]);
    }

    fn add_properties(&mut self, name: &str, properties: &Value) {
        for (child, schema) in properties.as_object().into_iter().flatten() {
            self.field(name).children.insert(child.clone());
            self.add(child, schema);
        }
    }

    /// Returns the faults of a chain: `name` if no schema has it, and `parent.name` if it is in the wrong place.
    fn faults(&self, chain: &[String]) -> Vec<String> {
        let mut faults = Vec::new();
        let mut parent: Option<(&String, &Field)> = None;
        for name in chain {
            let is_key = parent.is_some_and(|(_, field)| field.has_keys && field.children.is_empty());
            if is_key || !is_field_name(name) {
                parent = None;
                continue;
            }
            let found = self.0.get_key_value(name);
            match (found, parent) {
                (None, _) => faults.push(name.clone()),
                (_, Some((above, field))) if !field.children.contains(name) => faults.push(format!("{above}.{name}")),
                _ => {}
            }
            parent = found;
        }
        faults
    }
}

/// Returns false for label keys, file names and the like.
fn is_field_name(name: &str) -> bool {
    name.starts_with(|letter: char| letter.is_ascii_alphabetic())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

/// Checks the product code in `crates/`.
pub(super) fn check(files: &[File]) -> anyhow::Result<Vec<Violation>> {
    check_except(files, EXCEPTIONS)
}

fn check_except(files: &[File], exceptions: &str) -> anyhow::Result<Vec<Violation>> {
    let is_test = source::test_code(files);
    let product = files.iter().filter(|file| {
        let is_bench = file.path.iter().any(|part| part == "benches");
        file.path.starts_with("crates") && !is_bench && !is_test(&file.path)
    });
    let mut schemas = Schemas::default();
    for &kubernetes in KubernetesVersion::KNOWN {
        schemas.add_builtin(kubernetes);
    }
    let mut sources = Vec::new();
    for file in product {
        if DEFINITIONS.iter().any(|name| file.path.ends_with(name)) {
            let decoded = engenho_yaml::decode(file.text.as_bytes());
            schemas.add_bundled(
                &decoded
                    .with_context(|| format!("failed to parse {}", file.path.display()))?
                    .value,
            );
        } else if file.path.extension().is_some_and(|of| of == "rs") {
            sources.push(file);
        }
    }

    let mut allowed = Vec::new();
    for (at, line) in exceptions.lines().enumerate() {
        let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
        let path = words.next().unwrap_or_default();
        allowed.extend(words.map(|name| (at + 1, Path::new("crates").join(path), name)));
    }
    let mut unused: BTreeSet<_> = allowed.iter().collect();
    let mut found = Vec::new();
    for file in sources {
        let chains = scan::chains(&file.text).with_context(|| format!("failed to tokenize {}", file.path.display()))?;
        let faults: BTreeSet<String> = chains.iter().flat_map(|chain| schemas.faults(chain)).collect();
        for fault in faults {
            let mut entries = allowed.iter();
            match entries.find(|(_, path, name)| file.path.starts_with(path) && (*name == "*" || *name == fault)) {
                Some(entry) => _ = unused.remove(entry),
                None => found.push(violation(file, &fault)),
            }
        }
    }
    found.extend(unused.into_iter().map(|(line, _, name)| Violation {
        path: EXCEPTIONS_PATH.into(),
        line: *line,
        message: format!("unused exception `{name}`: remove it"),
    }));
    Ok(found)
}

/// Reports a fault at the first string literal that ends a step with its name, because tokens have no positions.
fn violation(file: &File, fault: &str) -> Violation {
    let name = fault.rsplit('.').next().unwrap_or(fault);
    let mut lines = file.text.lines();
    let at = lines.position(|line| {
        line.split('"')
            .skip(1)
            .any(|text| text.split(['.', '/']).any(|step| step == name))
    });
    Violation {
        path: file.path.clone(),
        line: at.unwrap_or(0) + 1,
        message: format!("no schema has the field `{fault}`: correct it, or list it in {EXCEPTIONS_PATH}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KINDS: &str = "- spec: {properties: {widgets: {items: {properties: {teeth: {type: integer}}}}}}
  status: {spinning: {type: boolean}}";

    /// Returns the line and the quoted name of each violation.
    fn found(path: &str, code: &str, exceptions: &str) -> Vec<(usize, String)> {
        let files = [(path, code), ("crates/a/src/kinds.yaml", KINDS)].map(|(path, text)| File {
            path: path.into(),
            text: text.to_owned(),
        });
        let violations = check_except(&files, exceptions).unwrap().into_iter();
        violations
            .map(|one| (one.line, one.message.split('`').nth(1).unwrap().to_owned()))
            .collect()
    }

    fn faults(code: &str) -> Vec<String> {
        let found = found("crates/a/src/lib.rs", code, "");
        found.into_iter().map(|(_, name)| name).collect()
    }

    #[test]
    fn misspelled_field_is_reported_in_every_form_of_access() {
        for code in [
            r#"fn f() { pod["spec"]["nodeNmae"] }"#,
            r#"assert!(spec(pod)?["nodeNmae"].is_null());"#,
            r#"pod["spec"].get("nodeNmae")"#,
            r#"spec.get("nodeNmae").and_then(Value::as_str)"#,
            r#"pod.pointer("/spec/nodeNmae")"#,
            r#"json::at(&pods[0], "spec.nodeNmae")"#,
            r#"set_if_empty(spec, "nodeNmae", "a")"#,
        ] {
            assert_eq!(faults(code), ["nodeNmae"], "{code}");
            assert!(faults(&code.replace("Nmae", "Name")).is_empty(), "{code}");
        }
    }

    #[test]
    fn field_of_another_type_is_reported() {
        assert_eq!(faults(r#"pod["metadata"]["nodeName"]"#), ["metadata.nodeName"]);
        assert_eq!(faults(r#"spec["containers"][0]["uid"]"#), ["containers.uid"]);
    }

    #[test]
    fn bundled_kinds_and_newer_versions_have_fields() {
        assert!(faults(r#"(a["spec"]["widgets"][0]["teeth"], a["status"]["spinning"])"#).is_empty());
        assert!(faults(r#"list["metadata"]["shardInfo"]"#).is_empty());
    }

    #[test]
    fn map_keys_arrays_comments_and_tests_are_ignored() {
        for code in [
            r#"pod["metadata"]["labels"]["nmae"]"#,
            r#"for name in ["nmae"] { f(&["nmae"], vec!["nmae"]) }"#,
            r#"headers.get("nmae").is_some()"#,
            "// pod[\"nmae\"]",
            r#"#[cfg(test)] mod tests { fn f() { pod["nmae"] } }"#,
        ] {
            assert!(faults(code).is_empty(), "{code}");
        }
        assert_eq!(faults(r#"#[cfg(test)] mod tests; fn f() { pod["nmae"] }"#), ["nmae"]);
        assert!(found("crates/a/src/tests.rs", r#"pod["nmae"]"#, "").is_empty());
    }

    #[test]
    fn exception_covers_only_its_path_and_must_be_used() {
        let code = "\nconfig[\"cniVersion\"]";
        let exceptions = "a/src cniVersion # CNI";
        assert!(found("crates/a/src/lib.rs", code, exceptions).is_empty());
        let both = [2, 1].map(|line| (line, "cniVersion".to_owned()));
        assert_eq!(found("crates/b/src/lib.rs", code, exceptions), both);
    }
}
