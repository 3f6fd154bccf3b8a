//! Renders the message table from protobuf descriptors and Go struct tags. Includes only messages reachable from served
//! kinds.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::{Context, bail};
use engenho_catalog::resource::api_version;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};

use super::golang::Package;

/// Prefixes of protobuf package names that the table leaves out, longest first.
const PREFIXES: [&str; 5] = [
    "k8s.io.apiextensions_apiserver.pkg.apis.",
    "k8s.io.kube_aggregator.pkg.apis.",
    "k8s.io.apimachinery.pkg.apis.",
    "k8s.io.apimachinery.pkg.",
    "k8s.io.api.",
];
/// The package whose kinds are part of every API group.
const META: &str = "k8s.io.apimachinery.pkg.apis.meta.v1";

struct Message<'a> {
    package: &'a str,
    name: &'a str,
    descriptor: &'a DescriptorProto,
    go: &'a Package,
}

/// Returns the body of the table for the API versions in `kinds`. Of a beta version, it has only the listed kinds.
pub(crate) fn render(
    set: &FileDescriptorSet,
    packages: &[(PathBuf, Package)],
    kinds: &BTreeMap<&str, Vec<&str>>,
) -> anyhow::Result<String> {
    let mut messages = BTreeMap::new();
    let mut served = BTreeMap::new();
    for file in &set.file {
        let found = packages
            .iter()
            .find(|(path, _)| path.to_str() == Some(file.name()))
            .with_context(|| format!("no Go package found for {}", file.name()))?;
        let package = file.package();
        let version = package.rsplit('.').next().unwrap_or_default();
        if let Some(group) = &found.1.group
            && (package.starts_with("k8s.io.apimachinery.pkg.apis.meta.")
                || kinds.contains_key(api_version(group, version).as_str()))
        {
            served.insert(package, api_version(group, version));
        }
        for descriptor in &file.message_type {
            let message = Message {
                package,
                name: descriptor.name(),
                descriptor,
                go: &found.1,
            };
            messages.insert(format!(".{package}.{}", descriptor.name()), message);
        }
    }
    if !served.contains_key(META) {
        bail!("{META} is missing");
    }
    let is_served = |message: &Message<'_>| match served.get(message.package) {
        Some(version) if version.contains("beta") && kinds.contains_key(version.as_str()) => {
            kinds[version.as_str()].contains(&message.name.trim_end_matches("List"))
        }
        version => version.is_some(),
    };
    let mut reached = BTreeSet::new();
    let mut todo: Vec<String> = messages
        .iter()
        .filter(|(_, m)| is_served(m) && is_kind(m))
        .map(|(name, _)| name.clone())
        .collect();
    while let Some(name) = todo.pop() {
        if reached.contains(&name) {
            continue;
        }
        let message = messages.get(&name).with_context(|| format!("{name} is missing"))?;
        if !is_opaque(message) {
            for field in &message.descriptor.field {
                todo.extend(target(message, field).map(str::to_owned));
            }
        }
        reached.insert(name);
    }
    let mut out = String::new();
    let mut package = "";
    for name in &reached {
        let message = &messages[name];
        if message.package != package {
            package = message.package;
            let served = served.get(package).map_or("-", String::as_str);
            writeln!(out, "\npackage {} {served}", short(package))?;
        }
        line(&mut out, message).with_context(|| format!("in message {name}"))?;
    }
    Ok(out)
}

/// Returns true for top-level wire messages: objects, lists and options. `WatchEvent` is one although it has no
/// `TypeMeta`.
fn is_kind(message: &Message<'_>) -> bool {
    message.go.kinds.contains(message.name) || (message.package == META && message.name == "WatchEvent")
}

/// Returns true if the codec has a hand-written encoding for the message.
fn is_opaque(message: &Message<'_>) -> bool {
    message.go.custom.contains(message.name) && !message.name.starts_with("JSONSchemaPropsOr")
}

fn line(out: &mut String, message: &Message<'_>) -> anyhow::Result<()> {
    let go = message.go;
    let custom = go.custom.contains(message.name);
    let mark = if custom {
        " custom"
    } else if go.slices.contains(message.name) {
        " items"
    } else if is_kind(message) {
        " kind"
    } else {
        ""
    };
    writeln!(out, "{}{mark}", message.name)?;
    if is_opaque(message) {
        return Ok(());
    }
    let mut fields: Vec<&FieldDescriptorProto> = message.descriptor.field.iter().collect();
    fields.sort_by_key(|field| field.number());
    for field in fields {
        let number = field.number();
        let tags = go.structs.get(message.name).and_then(|fields| fields.get(&number));
        let kind = kind(message, field)?;
        if custom || go.slices.contains(message.name) {
            writeln!(out, "  {number} {} {kind}", field.name())?;
            continue;
        }
        let tags = tags.with_context(|| format!("no Go field has number {number} ({})", field.name()))?;
        let single = !kind.starts_with(['[', '{']);
        let mode = match () {
            () if tags.inline => "^",
            () if tags.pointer && single => "?",
            () if single && !tags.omit => "=",
            () => "",
        };
        let name = if tags.inline { field.name() } else { &tags.json };
        if name.is_empty() || name == "-" {
            bail!("field {number} ({}) has no name in JSON", field.name());
        }
        writeln!(out, "  {number} {name}{mode} {kind}")?;
    }
    Ok(())
}

/// Returns the message type that a field refers to, looking through map entries.
fn target<'a>(message: &'a Message<'_>, field: &'a FieldDescriptorProto) -> Option<&'a str> {
    match entry(message, field) {
        Some(entry) => entry
            .field
            .iter()
            .find(|f| f.number() == 2)
            .and_then(|f| f.type_name.as_deref()),
        None => field.type_name.as_deref(),
    }
}

fn entry<'a>(message: &'a Message<'_>, field: &FieldDescriptorProto) -> Option<&'a DescriptorProto> {
    let name = field.type_name.as_deref()?.rsplit('.').next()?;
    let nested = message.descriptor.nested_type.iter().find(|n| n.name() == name)?;
    nested.options.as_ref()?.map_entry().then_some(nested)
}

fn kind(message: &Message<'_>, field: &FieldDescriptorProto) -> anyhow::Result<String> {
    if let Some(entry) = entry(message, field) {
        let part = |number| entry.field.iter().find(|f| f.number() == number);
        let (key, value) = (part(1), part(2));
        if key.map(FieldDescriptorProto::r#type) != Some(Type::String) {
            bail!("the keys of map {} aren't strings", field.name());
        }
        let value = value.context("a map without values")?;
        return Ok(format!("{{{}}}", single(message, value)?));
    }
    let single = single(message, field)?;
    Ok(if field.label() == Label::Repeated {
        format!("[{single}]")
    } else {
        single
    })
}

fn single(message: &Message<'_>, field: &FieldDescriptorProto) -> anyhow::Result<String> {
    let word = match field.r#type() {
        Type::String => "string",
        Type::Bytes => "bytes",
        Type::Bool => "bool",
        Type::Int32 => "int32",
        Type::Int64 => "int64",
        Type::Double => "double",
        Type::Message => {
            let name = field.type_name().trim_start_matches('.');
            return Ok(
                match name.strip_prefix(message.package).and_then(|n| n.strip_prefix('.')) {
                    Some(local) => format!("@{local}"),
                    None => format!("@{}", short(name)),
                },
            );
        }
        other => bail!(
            "field {} has type {other:?}, which the table cannot represent",
            field.name()
        ),
    };
    Ok(word.to_owned())
}

fn short(name: &str) -> &str {
    PREFIXES.iter().find_map(|p| name.strip_prefix(p)).unwrap_or(name)
}
