//! Formatting of values as upstream's internal Go types: Go field names, declaration order, and zero values for missing
//! fields. Upstream uses this form where a message quotes a struct or shows a diff.

mod tables;

use engenho_apimachinery::json;
use engenho_apimachinery::quote::html_safe;
use engenho_features::Features;
use serde_json::Value;

use engenho_apimachinery::quantity::Quantity;
use tables::SHAPES;

use crate::versions::since_1_36;

/// Maximum nesting depth of structs.
const DEPTH_MAX: usize = 24;

/// The type of a field, which determines how it is printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind<'a> {
    Text,
    Number,
    Flag,
    /// Printed as received, null when missing.
    Any,
    /// A quantity or a map of quantities, null when missing.
    Amounts,
    /// A quantity that is zero when missing.
    Amount,
    Structure(&'a str),
    Pointer(&'a str),
    List(&'a str),
    /// An embedded struct, whose fields are printed inline.
    Inline(&'a str),
}

struct Field<'a> {
    name: &'a str,
    json: String,
    kind: Kind<'a>,
    omit_empty: bool,
}

fn fields(shape: &str) -> impl Iterator<Item = Field<'_>> {
    let body = SHAPES
        .iter()
        .find(|(name, _)| *name == shape)
        .map_or("", |(_, body)| body);
    body.split_whitespace().map(field)
}

/// Parses a field of the table: `Name` or `Name=json`, followed by a type marker.
fn field(word: &str) -> Field<'_> {
    let (word, omit_empty) = match word.strip_suffix('-') {
        Some(word) => (word, true),
        None => (word, false),
    };
    let end = word
        .find(|c: char| !c.is_ascii_alphanumeric() && c != '=')
        .unwrap_or(word.len());
    let (names, mark) = word.split_at(end);
    let (name, json) = match names.split_once('=') {
        Some((name, json)) => (name, json.to_owned()),
        None => (names, camel(names)),
    };
    let inner = |open: &str, close: char| mark.strip_prefix(open).map(|m| m.trim_end_matches(close));
    let kind = match mark {
        "" => Kind::Text,
        "#" => Kind::Number,
        "!" => Kind::Flag,
        "$" => Kind::Amount,
        "?$" => Kind::Amounts,
        _ => None
            .or(inner("?{", '}').map(Kind::Pointer))
            .or(inner("{", '}').map(Kind::Structure))
            .or(inner("[", ']').map(Kind::List))
            .or(inner("@", '@').map(Kind::Inline))
            .unwrap_or(Kind::Any),
    };
    Field {
        name,
        json,
        kind,
        omit_empty,
    }
}

/// Derives a JSON name from a Go field name. Leading capitals are lowercased, except the one that starts the next word.
fn camel(name: &str) -> String {
    let run = name.chars().take_while(char::is_ascii_uppercase).count();
    let lowered = match run {
        run if run == name.len() => run,
        0 | 1 => run,
        run => run - 1,
    };
    name[..lowered].to_ascii_lowercase() + &name[lowered..]
}

/// Writes a value as compact JSON, or as JSON indented by one space per level.
#[derive(Debug)]
struct Printer {
    indent: bool,
    text: String,
}

impl Printer {
    fn line(&mut self, depth: usize) {
        if self.indent {
            self.text.push('\n');
            self.text.extend(std::iter::repeat_n(' ', depth));
        }
    }

    fn key(&mut self, name: &str, first: &mut bool, depth: usize) {
        if !std::mem::take(first) {
            self.text.push(',');
        }
        self.line(depth);
        self.text.push_str(&Value::from(name).to_string());
        self.text.push(':');
        if self.indent {
            self.text.push(' ');
        }
    }

    fn structure(&mut self, shape: &str, value: &Value, depth: usize) {
        self.text.push('{');
        let mut first = true;
        self.members(shape, value, depth, &mut first);
        if !first {
            self.line(depth);
        }
        self.text.push('}');
    }

    fn members(&mut self, shape: &str, value: &Value, depth: usize, first: &mut bool) {
        for field in fields(shape).take_while(|_| depth < DEPTH_MAX) {
            if let Kind::Inline(inner) = field.kind {
                self.members(inner, value, depth, first);
                continue;
            }
            let given = &value[field.json.as_str()];
            if field.omit_empty && json::is_nothing(given) {
                continue;
            }
            self.key(field.name, first, depth + 1);
            self.value(field.kind, given, depth + 1);
        }
    }

    fn value(&mut self, kind: Kind, value: &Value, depth: usize) {
        match kind {
            Kind::Text if value.is_null() => self.text.push_str("\"\""),
            Kind::Number if value.is_null() => self.text.push('0'),
            Kind::Flag if value.is_null() => self.text.push_str("false"),
            Kind::Amount => self.amounts(value, depth),
            Kind::Structure(shape) => self.structure(shape, value, depth),
            _ if value.is_null() => self.text.push_str("null"),
            Kind::Pointer(shape) => self.structure(shape, value, depth),
            Kind::List(shape) => self.list(json::items(value), depth, |p, item| p.structure(shape, item, depth + 1)),
            Kind::Amounts => self.amounts(value, depth),
            _ => self.any(value, depth),
        }
    }

    fn list(&mut self, items: &[Value], depth: usize, mut print: impl FnMut(&mut Self, &Value)) {
        if items.is_empty() {
            self.text.push_str("[]");
            return;
        }
        self.text.push('[');
        for (i, item) in items.iter().enumerate() {
            if i > 0 {
                self.text.push(',');
            }
            self.line(depth + 1);
            print(self, item);
        }
        self.line(depth);
        self.text.push(']');
    }

    fn map(&mut self, value: &Value, depth: usize, mut print: impl FnMut(&mut Self, &Value)) {
        self.text.push('{');
        let mut first = true;
        for (key, entry) in json::entries(value) {
            self.key(key, &mut first, depth + 1);
            print(self, entry);
        }
        if !first {
            self.line(depth);
        }
        self.text.push('}');
    }

    fn amounts(&mut self, value: &Value, depth: usize) {
        if value.is_object() {
            self.map(value, depth, |p, entry| p.amounts(entry, depth + 1));
        } else {
            let amount = Quantity::of(value).to_string();
            self.text.push_str(&Value::from(amount).to_string());
        }
    }

    fn any(&mut self, value: &Value, depth: usize) {
        match value {
            Value::Array(items) if depth < DEPTH_MAX => self.list(items, depth, |p, item| p.any(item, depth + 1)),
            Value::Object(_) if depth < DEPTH_MAX => self.map(value, depth, |p, entry| p.any(entry, depth + 1)),
            other => self.text.push_str(&other.to_string()),
        }
    }
}

fn printed(shape: &str, value: &Value, indent: bool) -> String {
    let mut printer = Printer {
        indent,
        text: String::new(),
    };
    if value.is_null() {
        return "null".to_owned();
    }
    match shape.strip_prefix("[]") {
        Some(item) => printer.value(Kind::List(item), value, 0),
        None => printer.structure(shape, value, 0),
    }
    printer.text
}

/// Formats a value on one line. The shape `[]Name` prints a list.
pub fn compact(shape: &str, value: &Value) -> String {
    printed(shape, value, false)
}

/// Returns the unified diff of two values of a shape.
pub fn difference(shape: &str, old: &Value, new: &Value) -> String {
    let (old, new) = (printed(shape, old, true), printed(shape, new, true));
    crate::diff::unified(&html_safe(&old), &html_safe(&new))
}

/// Returns true if two values are semantically equal, ignoring how quantities and empty fields are written.
pub fn same(shape: &str, a: &Value, b: &Value) -> bool {
    json::same(a, b) || compact(shape, a) == compact(shape, b)
}

/// Converts a pod spec to upstream's internal form, in which the host namespace fields are in the security context.
pub fn pod_spec(spec: &Value) -> Value {
    const MOVED: [&str; 5] = [
        "hostNetwork",
        "hostPID",
        "hostIPC",
        "shareProcessNamespace",
        "hostUsers",
    ];
    let mut spec = spec.clone();
    if let Some(fields) = spec.as_object_mut() {
        let mut context = fields.remove("securityContext").unwrap_or_default();
        if !context.is_object() {
            context = Value::Object(Default::default());
        }
        for name in MOVED {
            if let (Some(value), Some(context)) = (fields.remove(name), context.as_object_mut()) {
                context.insert(name.to_owned(), value);
            }
        }
        fields.insert("securityContext".to_owned(), context);
    }
    spec
}

/// Converts a pod template to upstream's internal form, in which the metadata fields are inline.
pub fn pod_template(template: &Value) -> Value {
    let mut kept = match &template["metadata"] {
        Value::Object(metadata) => metadata.clone(),
        _ => Default::default(),
    };
    kept.insert("spec".to_owned(), pod_spec(&template["spec"]));
    Value::Object(kept)
}

/// Returns the name under which a version has the layout of a struct.
pub(crate) fn versioned(shape: &str, features: Features) -> &str {
    match (shape, since_1_36(features)) {
        ("PodSpec", true) => "PodSpec136",
        ("PodTemplateSpec", true) => "PodTemplateSpec136",
        _ => shape,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn json_name_is_derived_from_go_name() {
        let cases = [
            ("Name", "name"),
            ("DNSPolicy", "dnsPolicy"),
            ("TTY", "tty"),
            ("SELinuxOptions", "seLinuxOptions"),
            ("HostIP", "hostIP"),
            ("SetHostnameAsFQDN", "setHostnameAsFQDN"),
        ];
        for (go, expected) in cases {
            assert_eq!(camel(go), expected);
        }
    }

    #[test]
    fn every_referenced_shape_is_defined() {
        for (name, _) in SHAPES {
            for field in fields(name) {
                if let Kind::Structure(s) | Kind::Pointer(s) | Kind::List(s) | Kind::Inline(s) = field.kind {
                    assert!(SHAPES.iter().any(|(n, _)| *n == s), "{name}.{} is a {s}", field.name);
                }
            }
        }
    }

    #[test]
    fn missing_fields_print_zero_values() {
        let taint = json!({"key": "a", "effect": "NoSchedule"});
        assert_eq!(
            compact("Taint", &taint),
            r#"{"Key":"a","Value":"","Effect":"NoSchedule","TimeAdded":null}"#
        );
    }

    #[test]
    fn quantities_are_compared_in_canonical_form() {
        let (a, b) = (json!({"requests": {"cpu": "1000m"}}), json!({"requests": {"cpu": 1}}));
        assert!(same("ResourceRequirements", &a, &b));
    }
}
