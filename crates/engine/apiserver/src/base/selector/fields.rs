//! Field selectors: `metadata.name`, `metadata.namespace`, and what each kind adds.

use engenho_strategy::field_value;
use serde_json::{Value, json};

/// Why a field selector is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldSelectorError {
    /// It cannot be parsed.
    #[error("invalid selector: '{selector}'; can't understand '{term}'")]
    Malformed {
        /// The whole selector.
        selector: String,
        /// The term.
        term: String,
    },
    /// The kind has no such selectable field.
    #[error("{message}")]
    Unsupported {
        /// Upstream's text, which differs by kind.
        message: String,
    },
}

/// One term.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    field: String,
    value: String,
    equal: bool,
}

/// Terms that must all hold.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

impl FieldSelector {
    /// Parses a selector. `field_of` maps a label to the field that it selects by, or explains why it is not selectable.
    pub fn parse(text: &str, field_of: impl Fn(&str) -> Result<String, String>) -> Result<Self, FieldSelectorError> {
        let mut terms = Vec::new();
        for term in split_terms(text).into_iter().filter(|t| !t.is_empty()) {
            let malformed = || FieldSelectorError::Malformed {
                selector: text.into(),
                term: term.into(),
            };
            let (field, value, equal) = split_term(term).ok_or_else(malformed)?;
            let value = unescape(value).ok_or_else(malformed)?;
            let field = field_of(field).map_err(|message| FieldSelectorError::Unsupported { message })?;
            terms.push(Term { field, value, equal });
        }
        Ok(Self { terms })
    }

    /// Whether everything matches.
    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// The one name that can match, if the selector says so.
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.terms
            .iter()
            .find(|t| t.equal && t.field == field)
            .map(|t| t.value.as_str())
    }

    /// Whether an object matches.
    pub fn matches(&self, object: &Value) -> bool {
        self.terms
            .iter()
            .all(|t| (field_value(object, &t.field) == t.value) == t.equal)
    }
}

/// The terms of a field selector as FieldSelectorRequirements, whatever they select by, in upstream's order; `None` if it
/// cannot be read.
pub fn field_requirements(text: &str) -> Option<Vec<Value>> {
    let mut terms = split_terms(text);
    terms.sort_unstable();
    let terms = terms.into_iter().filter(|term| !term.is_empty());
    terms
        .map(|term| {
            let (field, value, equal) = split_term(term)?;
            let operator = if equal { "In" } else { "NotIn" };
            Some(json!({"key": field, "operator": operator, "values": [unescape(value)?]}))
        })
        .collect()
}

fn split_terms(text: &str) -> Vec<&str> {
    let mut out = Vec::new();
    let (mut start, mut escaped) = (0, false);
    for (at, c) in text.char_indices() {
        match c {
            _ if escaped => escaped = false,
            '\\' => escaped = true,
            ',' => {
                out.push(&text[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    out.push(&text[start..]);
    out
}

fn split_term(term: &str) -> Option<(&str, &str, bool)> {
    let at = term.find(['=', '!'])?;
    let (field, rest) = term.split_at(at);
    for (op, equal) in [("!=", false), ("==", true), ("=", true)] {
        if let Some(value) = rest.strip_prefix(op) {
            return Some((field, value, equal));
        }
    }
    None
}

fn unescape(value: &str) -> Option<String> {
    let mut out = String::with_capacity(value.len());
    let mut chars = value.chars();
    while let Some(c) = chars.next() {
        match c {
            '\\' => match chars.next()? {
                c @ ('\\' | ',' | '=') => out.push(c),
                _ => return None,
            },
            ',' | '=' => return None,
            c => out.push(c),
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use engenho_catalog::Catalog;
    use engenho_strategy::Strategy;

    use super::*;

    fn parse(text: &str, group: &str, plural: &str) -> Result<FieldSelector, FieldSelectorError> {
        let resource = Catalog::builtin().resource(group, "v1", plural).expect("a resource");
        FieldSelector::parse(text, |label| {
            Strategy::of(resource, "").field_label(label).map(str::to_owned)
        })
    }

    #[test]
    fn fields_select_as_upstream() {
        let pod = json!({"metadata": {"name": "p"}, "spec": {"restartPolicy": "Always"}});
        let matches = |s: &str| parse(s, "", "pods").map(|f| f.matches(&pod)).map_err(|e| e.to_string());
        assert_eq!(
            matches("metadata.name=p,spec.nodeName=,spec.hostNetwork=false"),
            Ok(true)
        );
        assert_eq!(matches("spec.restartPolicy!=Always"), Ok(false));
        assert_eq!(
            matches("spec.nope=1"),
            Err("field label not supported: spec.nope".into())
        );
        assert_eq!(matches("x"), Err("invalid selector: 'x'; can't understand 'x'".into()));
        let other = parse("spec.x=1", "apps", "deployments").map_err(|e| e.to_string());
        assert_eq!(
            other,
            Err("\"spec.x\" is not a known field selector: only \"metadata.name\", \"metadata.namespace\"".into())
        );
    }
}
