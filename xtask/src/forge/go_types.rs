//! Generator of `zeros.txt`: how each field's zero value is encoded in JSON, derived from the API's Go types.
//!
//! The sources are formatted by gofmt, so declarations and fields can be matched line by line.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::LazyLock;

use anyhow::{Context, bail, ensure};
use regex::Regex;

use super::source::Source;

/// Types with a custom JSON encoding whose zero value is not null.
const ENCODED_ZEROS: [&str; 3] = ["Quantity", "IntOrString", "Duration"];
/// Maximum depth of named types between a field and its underlying type.
const ALIASES_MAX: usize = 8;

static IMPORT: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r#"^(?:import )?\s*(?:(\w+) )?"([\w./-]+)"$"#).expect("the pattern is valid"));
static FIELD: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r#"^\t(?:(\w+) +)?([\w.*\[\]]+) +`.*?json:"([^"]*)"[^`]*`"#).expect("the pattern is valid")
});
static TYPE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^type (\w+) (?:= )?([^ ]+)(?: \{)?(\})?").expect("the pattern is valid"));
static ENCODER: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"^func \((?:\w+ )?\*?(\w+)\) MarshalJSON\(").expect("the pattern is valid"));

/// A struct field: its type and JSON tag.
#[derive(Debug, Clone)]
struct Field {
    json: String,
    inline: bool,
    /// `omitempty`
    empty_omitted: bool,
    /// `omitzero`
    zero_omitted: bool,
    ty: Type,
}

/// A type expression and the package it is written in.
#[derive(Debug, Clone)]
struct Type {
    package: String,
    text: String,
}

#[derive(Debug, Default)]
struct TypeDecl {
    fields: Vec<Field>,
    /// The underlying type, or `None` for a struct.
    underlying: Option<Type>,
    encodes_itself: bool,
}

/// JSON encoding of a zero value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ZeroEncoding {
    Omitted,
    Null,
    Written,
}

/// Generates the table from a directory of Go module checkouts (`api`, `apimachinery`, ...).
pub(crate) fn table(source: &Source) -> anyhow::Result<String> {
    let schemas = super::read_table(source.kubernetes, "schemas.txt")?;
    let mut types = Types {
        source,
        packages: BTreeMap::new(),
    };
    let mut out = String::from("\n");
    for (name, properties) in outline(&schemas) {
        if properties.is_empty() {
            continue;
        }
        let (package, type_name) = go_type_of(name).with_context(|| format!("no Go package for {name}"))?;
        let mut zeros = BTreeMap::new();
        types
            .zeros(&package, type_name, &mut zeros)
            .with_context(|| name.to_owned())?;
        let mut by_zero: BTreeMap<ZeroEncoding, Vec<&str>> = BTreeMap::new();
        for &property in &properties {
            let zero = zeros
                .get(property)
                .with_context(|| format!("{name} has no field {property}"))?;
            // An object's `kind` and `apiVersion` are always set.
            if let Some(zero) = zero
                && !matches!(property, "kind" | "apiVersion" if properties.contains(&"metadata"))
            {
                by_zero.entry(*zero).or_default().push(property);
            }
        }
        if by_zero.is_empty() {
            continue;
        }
        out.push_str(name);
        for (zero, fields) in by_zero {
            let word = match zero {
                ZeroEncoding::Omitted => "omitted",
                ZeroEncoding::Null => "null",
                ZeroEncoding::Written => "written",
            };
            write!(out, " {word}={}", fields.join(","))?;
        }
        out.push('\n');
    }
    Ok(out)
}

/// Returns the name of each definition in a schema table, with the names of its properties.
fn outline(schemas: &str) -> Vec<(&str, Vec<&str>)> {
    let mut definitions: Vec<(&str, Vec<&str>)> = Vec::new();
    for line in schemas
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let name = line.split_whitespace().next().unwrap_or_default();
        if !line.starts_with(' ') {
            definitions.push((name, Vec::new()));
        } else if let Some((_, properties)) = definitions.last_mut() {
            properties.push(name);
        }
    }
    definitions
}

/// Returns the Go package and type of a definition: `io.k8s.api.core.v1.Pod` is `Pod` in `api/core/v1`.
fn go_type_of(definition: &str) -> Option<(String, &str)> {
    let (package, name) = definition.strip_prefix("io.k8s.")?.rsplit_once('.')?;
    Some((package.replace('.', "/"), name))
}

struct Types<'s> {
    source: &'s Source,
    packages: BTreeMap<String, BTreeMap<String, TypeDecl>>,
}

impl Types<'_> {
    fn find(&mut self, package: &str, name: &str) -> anyhow::Result<&TypeDecl> {
        if !self.packages.contains_key(package) {
            let mut declared = BTreeMap::new();
            for file in self.source.files(package, ".go")? {
                if !file.ends_with("_test.go") {
                    read(&self.source.text(&format!("{package}/{file}"))?, package, &mut declared)
                        .with_context(|| format!("failed to parse {package}/{file}"))?;
                }
            }
            self.packages.insert(package.to_owned(), declared);
        }
        let found = self.packages.get(package).and_then(|declared| declared.get(name));
        found.with_context(|| format!("no type {name} in {package}"))
    }

    /// Adds the fields of a struct, including those of embedded structs.
    fn zeros(
        &mut self,
        package: &str,
        name: &str,
        out: &mut BTreeMap<String, Option<ZeroEncoding>>,
    ) -> anyhow::Result<()> {
        let declared = self.find(package, name)?;
        let (fields, underlying) = (declared.fields.clone(), declared.underlying.clone());
        if let Some(underlying) = underlying {
            return self.zeros(&underlying.package, &underlying.text, out);
        }
        for field in fields {
            if field.inline {
                self.zeros(&field.ty.package, &field.ty.text, out)?;
            } else {
                let zero = self.zero(&field).with_context(|| format!("{name}.{}", field.json))?;
                out.insert(field.json, zero);
            }
        }
        Ok(())
    }

    /// Returns the encoding of a field's zero value, or `None` for optional pointers and structs, which need no rule.
    fn zero(&mut self, field: &Field) -> anyhow::Result<Option<ZeroEncoding>> {
        let mut ty = field.ty.clone();
        let omitted = field.empty_omitted || field.zero_omitted;
        let left_out = |otherwise| Some(if omitted { ZeroEncoding::Omitted } else { otherwise });
        for _ in 0..ALIASES_MAX {
            let text = ty.text.as_str();
            if text.starts_with('*') {
                return Ok((!omitted).then_some(ZeroEncoding::Null));
            }
            if text.starts_with("[]") || text.starts_with("map[") {
                return Ok(left_out(ZeroEncoding::Null));
            }
            if matches!(
                text,
                "string" | "bool" | "int" | "int32" | "int64" | "uint16" | "float64" | "byte"
            ) {
                return Ok(left_out(ZeroEncoding::Written));
            }
            let declared = self.find(&ty.package, text)?;
            if declared.encodes_itself {
                // `omitempty` has no effect on such a type.
                return Ok(Some(match text {
                    _ if field.zero_omitted => ZeroEncoding::Omitted,
                    text if ENCODED_ZEROS.contains(&text) => ZeroEncoding::Written,
                    _ => ZeroEncoding::Null,
                }));
            }
            match &declared.underlying {
                Some(underlying) => ty = underlying.clone(),
                None => return Ok(field.zero_omitted.then_some(ZeroEncoding::Omitted)),
            }
        }
        bail!("type {} has too many levels of aliases", field.ty.text)
    }
}

/// Adds the types that a file declares.
fn read(text: &str, package: &str, out: &mut BTreeMap<String, TypeDecl>) -> anyhow::Result<()> {
    let mut imports: BTreeMap<String, String> = BTreeMap::new();
    let mut open: Option<String> = None;
    let mut commented = false;
    for line in text.lines() {
        let bare = line.trim();
        if commented || bare.starts_with("/*") {
            commented = !bare.contains("*/");
            continue;
        }
        if bare.starts_with("//") {
            continue;
        }
        if let Some(encoder) = ENCODER.captures(line) {
            out.entry(encoder[1].to_owned()).or_default().encodes_itself = true;
        } else if let Some(name) = &open {
            if line == "}" {
                open = None;
            } else if let Some(field) = FIELD.captures(line) {
                let mut options = field[3].split(',');
                let json = options.next().unwrap_or_default().to_owned();
                let options: Vec<&str> = options.collect();
                let inline = options.contains(&"inline") || (json.is_empty() && field.get(1).is_none());
                let ty = typed(&field[2], package, &imports);
                if json != "-" && (inline || !json.is_empty()) {
                    out.entry(name.clone()).or_default().fields.push(Field {
                        json,
                        inline,
                        empty_omitted: options.contains(&"omitempty"),
                        zero_omitted: options.contains(&"omitzero"),
                        ty,
                    });
                }
            }
        } else if let Some(declaration) = TYPE.captures(line) {
            let name = declaration[1].to_owned();
            match &declaration[2] {
                "struct" if declaration.get(3).is_none() => open = Some(name.clone()),
                "struct" | "interface" => {}
                underlying => {
                    let underlying = typed(underlying, package, &imports);
                    out.entry(name.clone()).or_default().underlying = Some(underlying);
                }
            }
            out.entry(name).or_default();
        } else if let Some(import) = IMPORT.captures(line)
            && let Some(path) = import[2].strip_prefix("k8s.io/")
        {
            let alias = import.get(1).map_or_else(
                || path.rsplit('/').next().unwrap_or_default().to_owned(),
                |alias| alias.as_str().to_owned(),
            );
            imports.insert(alias, path.to_owned());
        }
    }
    ensure!(open.is_none(), "unterminated struct declaration");
    Ok(())
}

/// Resolves the package of a type expression.
fn typed(text: &str, package: &str, imports: &BTreeMap<String, String>) -> Type {
    let qualified = text
        .split_once('.')
        .filter(|(alias, _)| alias.chars().all(|c| c.is_alphanumeric() || c == '_'));
    let (package, text) = match qualified {
        Some((alias, name)) => (imports.get(alias).map_or(alias, String::as_str), name),
        None => (package, text),
    };
    Type {
        package: package.to_owned(),
        text: text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODE: &str = r#"package v1

import (
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// Thing has fields.
type Thing struct {
	metav1.TypeMeta `json:",inline"`
	// Name has a comment.
	Name   string `json:"name" protobuf:"bytes,1,opt,name=name"`
	Phase  Phase             `json:"phase,omitempty"`
	List   []string          `json:"list"`
	Map    map[string]string `json:"map,omitempty"`
	Switch *bool             `json:"switch"`
	hidden int
}

/* type Other struct {
*/
type Phase string

type Empty struct{}

func (p Phase) MarshalJSON() ([]byte, error) {
	return nil, nil
}
"#;

    #[test]
    fn type_declarations_are_parsed() {
        let mut found = BTreeMap::new();
        read(CODE, "api/x/v1", &mut found).expect("readable");
        assert_eq!(found.keys().collect::<Vec<_>>(), ["Empty", "Phase", "Thing"]);
        assert!(found["Phase"].encodes_itself);
        let fields = &found["Thing"].fields;
        assert!(fields[0].inline);
        assert_eq!(fields[0].ty.package, "apimachinery/pkg/apis/meta/v1");
        let parsed: Vec<_> = fields[1..]
            .iter()
            .map(|f| (f.json.as_str(), f.ty.text.as_str(), f.empty_omitted))
            .collect();
        let expected = [
            ("name", "string", false),
            ("phase", "Phase", true),
            ("list", "[]string", false),
            ("map", "map[string]string", true),
            ("switch", "*bool", false),
        ];
        assert_eq!(parsed, expected);
    }

    #[test]
    fn outline_agrees_with_the_catalog() {
        for &kubernetes in engenho_features::KubernetesVersion::KNOWN {
            let schemas = crate::forge::read_table(kubernetes, "schemas.txt").expect("a table");
            let definitions = engenho_catalog::schema::definitions::for_version(kubernetes);
            let found = outline(&schemas);
            assert_eq!(found.len(), definitions.len());
            for (name, properties) in found {
                let schema = definitions.get(name).expect("a definition");
                assert!(schema.properties().map(|(name, _)| name).eq(properties), "{name}");
            }
        }
    }

    #[test]
    fn definition_name_maps_to_go_package_and_type() {
        let (package, name) =
            go_type_of("io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta").expect("a Kubernetes definition");
        assert_eq!(
            (package.as_str(), name),
            ("apimachinery/pkg/apis/meta/v1", "ObjectMeta")
        );
        assert!(go_type_of("com.example.Thing").is_none());
    }
}
