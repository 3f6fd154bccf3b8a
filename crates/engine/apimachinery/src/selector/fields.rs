//! Field selectors (upstream `fields.Selector`): `metadata.name=a,spec.nodeName!=b`.

use std::borrow::Cow;

use serde_json::{Value, json};

/// An invalid field selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FieldSelectorError {
    /// A term cannot be parsed.
    #[error("invalid selector: '{selector}'; can't understand '{term}'")]
    Malformed {
        /// The whole selector.
        selector: String,
        /// The malformed term.
        term: String,
    },
    /// The kind has no such selectable field.
    #[error("{message}")]
    Unsupported {
        /// Upstream's message, which differs by kind.
        message: String,
    },
}

/// One `field=value` or `field!=value`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Term {
    field: String,
    value: String,
    equal: bool,
}

/// A conjunction of terms. The default matches everything.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FieldSelector {
    terms: Vec<Term>,
}

impl FieldSelector {
    /// Parses a selector. `field_of` maps a field label to the field that it selects by, or returns the error message
    /// if the label is not selectable.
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

    /// Returns whether the selector is empty, and so matches everything.
    #[inline]
    pub fn is_everything(&self) -> bool {
        self.terms.is_empty()
    }

    /// Returns the value that the first `field=value` term requires of a field.
    pub fn exact(&self, field: &str) -> Option<&str> {
        self.terms
            .iter()
            .find(|t| t.equal && t.field == field)
            .map(|t| t.value.as_str())
    }

    /// Returns whether the selector matches the object whose fields `value_of` looks up.
    #[inline]
    pub fn matches_with<'a>(&self, value_of: impl Fn(&str) -> Cow<'a, str>) -> bool {
        self.terms.iter().all(|t| (value_of(&t.field) == t.value) == t.equal)
    }

    /// Returns the fields that the selector reads.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        self.terms.iter().map(|term| term.field.as_str())
    }

    /// Returns whether the selector has the term `field=value`.
    pub fn requires(&self, field: &str, value: &str) -> bool {
        self.terms
            .iter()
            .any(|t| t.equal && t.field == field && t.value == value)
    }
}

/// Parses a field selector to `FieldSelectorRequirement` objects in upstream's order, without checking that the fields
/// are selectable. Returns `None` if it is malformed.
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
    use super::*;

    fn parse(text: &str) -> Result<FieldSelector, FieldSelectorError> {
        FieldSelector::parse(text, |label| Ok(label.to_owned()))
    }

    #[test]
    fn all_terms_must_match() {
        let matches = |text: &str| parse(text).map(|selector| selector.matches_with(|_| Cow::Borrowed("x,y")));
        assert_eq!(matches(r"a=x\,y,b==x\,y,c!="), Ok(true));
        assert_eq!(matches(r"a=x\,y,b=z"), Ok(false));
        let error = matches("x").map_err(|error| error.to_string());
        assert_eq!(error, Err("invalid selector: 'x'; can't understand 'x'".to_owned()));
    }

    #[test]
    fn requirements_are_sorted_and_unescaped() {
        let expected = vec![
            json!({"key": "a", "operator": "NotIn", "values": ["="]}),
            json!({"key": "b", "operator": "In", "values": ["1"]}),
        ];
        assert_eq!(field_requirements(r"b=1,a!=\="), Some(expected));
        assert_eq!(field_requirements("a=b=c"), None);
    }
}
