//! Compiled label selectors (upstream `labels.Selector`).

use std::fmt;

use serde_json::{Value, json};

use super::requirement::{Condition, Expression, Operator, Requirement};
use super::{Labels, SelectorError};

/// A label selector, compiled once and matched many times. The default matches everything.
///
/// [`label_selector!`](crate::label_selector) compiles one from a `k8s-openapi` struct.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Selector(Option<Vec<Requirement>>);

impl Default for Selector {
    fn default() -> Self {
        Self(Some(Vec::new()))
    }
}

impl Selector {
    /// The selector that matches nothing.
    pub const NOTHING: Self = Self(None);

    /// Compiles the `matchLabels` and `matchExpressions` of a `LabelSelector`.
    ///
    /// # Errors
    /// An operator is unknown. That includes `Gt` and `Lt`, which only node selectors and the string form have.
    pub fn from_parts<'a>(
        match_labels: Option<&Labels>,
        match_expressions: impl Iterator<Item = Expression<'a>>,
    ) -> Result<Self, SelectorError> {
        let pairs = match_labels.into_iter().flatten();
        let mut requirements: Vec<_> = pairs.map(|(key, value)| Requirement::equal(key, value)).collect();
        for expression in match_expressions {
            let requirement = Requirement::new(expression).filter(|one| matches!(one.condition, Condition::Set(..)));
            requirements.push(requirement.ok_or_else(|| SelectorError::Operator(expression.operator.to_owned()))?);
        }
        Ok(Self(Some(requirements)))
    }

    /// Parses the string form of the `labelSelector` parameter and of a Scale: `a=b,c!=d,e in (f,g),h notin (i),j,!k,l>1`.
    ///
    /// # Errors
    /// The syntax, a key or a value is invalid.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let requirements = super::parse::requirements(text).map_err(SelectorError::Syntax)?;
        Ok(Self(Some(requirements)))
    }

    /// Returns a selector that requires all of these labels.
    pub fn of_labels(labels: &Labels) -> Self {
        let requirements = labels.iter().map(|(key, value)| Requirement::equal(key, value));
        Self(Some(requirements.collect()))
    }

    /// Returns the conjunction of two selectors.
    #[must_use]
    pub fn and(mut self, other: &Self) -> Self {
        match (&mut self.0, &other.0) {
            (Some(requirements), Some(more)) => requirements.extend(more.iter().cloned()),
            _ => self.0 = None,
        }
        self
    }

    /// Returns whether the selector is empty, and so matches everything.
    #[inline]
    pub fn is_everything(&self) -> bool {
        self.0.as_ref().is_some_and(Vec::is_empty)
    }

    /// Returns whether the selector matches the labels that `label` looks up by key.
    #[inline]
    pub fn matches_with<'a>(&self, label: impl Fn(&str) -> Option<&'a str>) -> bool {
        let requirements = self.0.as_ref();
        requirements.is_some_and(|all| all.iter().all(|one| one.matches(label(&one.key))))
    }

    /// Returns whether the selector matches these labels.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_with(|key| labels.get(key).map(String::as_str))
    }

    /// Returns whether the selector matches `metadata.labels`, which may be absent.
    pub fn selects(&self, labels: Option<&Labels>) -> bool {
        self.matches_with(|key| labels?.get(key).map(String::as_str))
    }

    /// Returns the label values that every matching object has: those of `key=value` requirements.
    pub fn required_values(&self) -> impl Iterator<Item = &str> {
        let sets = self.0.iter().flatten().filter_map(Requirement::allowed_values);
        sets.filter(|values| values.len() == 1).flatten().map(String::as_str)
    }

    /// Returns the `key=value` and `key in (values)` requirements, each as its key and allowed values.
    pub fn required_sets(&self) -> impl Iterator<Item = (&str, &std::collections::BTreeSet<String>)> {
        let requirements = self.0.iter().flatten();
        requirements.filter_map(|requirement| Some((requirement.key.as_str(), requirement.allowed_values()?)))
    }

    /// Returns the requirements as `LabelSelectorRequirement` objects, sorted by key. `>` and `<` have no such form and
    /// are left out.
    pub fn requirements(&self) -> Vec<Value> {
        let mut sorted: Vec<&Requirement> = self.0.iter().flatten().collect();
        sorted.sort_by(|a, b| a.key.cmp(&b.key));
        let to_json = |requirement: &Requirement| {
            let Condition::Set(operator, values) = &requirement.condition else {
                return None;
            };
            let mut object = json!({"key": requirement.key, "operator": operator.name()});
            if !values.is_empty() {
                object["values"] = json!(values);
            }
            Some(object)
        };
        sorted.into_iter().filter_map(to_json).collect()
    }
}

/// Writes the form that [`Selector::parse`] reads. [`Selector::NOTHING`] has none, and is written as a contradiction.
impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(requirements) = &self.0 else {
            return f.write_str("none,!none");
        };
        for (at, requirement) in requirements.iter().enumerate() {
            if at > 0 {
                f.write_str(",")?;
            }
            write!(f, "{requirement}")?;
        }
        Ok(())
    }
}

/// Returns whether the `matchLabels` and `matchExpressions` of a `LabelSelector` match the labels, without compiling or
/// allocating. An unknown operator matches nothing.
pub fn parts_match<'a>(
    match_labels: Option<&Labels>,
    mut match_expressions: impl Iterator<Item = Expression<'a>>,
    labels: Option<&Labels>,
) -> bool {
    let mut pairs = match_labels.into_iter().flatten();
    pairs.all(|(key, value)| labels.and_then(|labels| labels.get(key)) == Some(value))
        && match_expressions.all(|expression| {
            let label = labels.and_then(|labels| labels.get(expression.key)).map(String::as_str);
            let is_listed = |label: &str| expression.values.iter().any(|value| value == label);
            Operator::parse(expression.operator).is_some_and(|operator| operator.matches(label, is_listed))
        })
}
