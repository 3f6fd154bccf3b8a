//! Selector requirements: one condition on one label, or on the name of a node.

use std::collections::BTreeSet;
use std::fmt;

/// The operator of a `LabelSelectorRequirement`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operator {
    /// The label has one of the values.
    In,
    /// The label is missing or has none of the values.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is missing.
    DoesNotExist,
}

impl Operator {
    /// Returns the operator with this API name.
    #[inline]
    pub fn parse(name: &str) -> Option<Self> {
        match name {
            "In" => Some(Self::In),
            "NotIn" => Some(Self::NotIn),
            "Exists" => Some(Self::Exists),
            "DoesNotExist" => Some(Self::DoesNotExist),
            _ => None,
        }
    }

    /// Returns the API name.
    pub fn name(self) -> &'static str {
        match self {
            Self::In => "In",
            Self::NotIn => "NotIn",
            Self::Exists => "Exists",
            Self::DoesNotExist => "DoesNotExist",
        }
    }

    /// Returns whether the operator compares the label with a list of values.
    #[inline]
    pub fn takes_values(self) -> bool {
        matches!(self, Self::In | Self::NotIn)
    }

    /// Evaluates the operator for a label's value, which is `None` if the label is missing. `is_listed` looks the value
    /// up in the requirement's values.
    #[inline]
    pub fn matches(self, label: Option<&str>, is_listed: impl FnOnce(&str) -> bool) -> bool {
        match self {
            Self::In => label.is_some_and(is_listed),
            Self::NotIn => !label.is_some_and(is_listed),
            Self::Exists => label.is_some(),
            Self::DoesNotExist => label.is_none(),
        }
    }
}

/// A borrowed `LabelSelectorRequirement` or `NodeSelectorRequirement`.
#[derive(Debug, Clone, Copy)]
pub struct Expression<'a> {
    /// The label key or field name.
    pub key: &'a str,
    /// The API name of the operator.
    pub operator: &'a str,
    /// The operands.
    pub values: &'a [String],
}

/// The condition that a label's value must meet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Condition {
    /// A set operator and its values. `Exists` and `DoesNotExist` have none.
    Set(Operator, BTreeSet<String>),
    /// The value is an integer greater than this one.
    GreaterThan(i64),
    /// The value is an integer less than this one.
    LessThan(i64),
}

/// A compiled condition on one label.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Requirement {
    pub key: String,
    pub condition: Condition,
}

impl Requirement {
    /// Compiles an expression. Returns `None` if the operator is unknown, or is `Gt` or `Lt` without exactly one integer.
    pub(crate) fn new(expression: Expression<'_>) -> Option<Self> {
        let Expression { key, operator, values } = expression;
        let number = || match values {
            [only] => only.parse::<i64>().ok(),
            _ => None,
        };
        let condition = match operator {
            "Gt" => Condition::GreaterThan(number()?),
            "Lt" => Condition::LessThan(number()?),
            name => {
                let operator = Operator::parse(name)?;
                let values = values.iter().filter(|_| operator.takes_values());
                Condition::Set(operator, values.cloned().collect())
            }
        };
        Some(Self {
            key: key.to_owned(),
            condition,
        })
    }

    /// Returns the requirement `key=value`.
    pub(crate) fn equal(key: &str, value: &str) -> Self {
        Self {
            key: key.to_owned(),
            condition: Condition::Set(Operator::In, BTreeSet::from([value.to_owned()])),
        }
    }

    /// Returns the only values that can match, if the operator is `In`.
    pub(crate) fn allowed_values(&self) -> Option<&BTreeSet<String>> {
        match &self.condition {
            Condition::Set(Operator::In, values) => Some(values),
            _ => None,
        }
    }

    /// Evaluates the requirement for a label's value, which is `None` if the label is missing.
    #[inline]
    pub(crate) fn matches(&self, label: Option<&str>) -> bool {
        let number = || label.and_then(|value| value.parse::<i64>().ok());
        match &self.condition {
            Condition::Set(operator, values) => operator.matches(label, |value| values.contains(value)),
            Condition::GreaterThan(limit) => number().is_some_and(|number| number > *limit),
            Condition::LessThan(limit) => number().is_some_and(|number| number < *limit),
        }
    }
}

impl fmt::Display for Requirement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = &self.key;
        let list = |values: &BTreeSet<String>| values.iter().map(String::as_str).collect::<Vec<_>>().join(",");
        match &self.condition {
            Condition::Set(Operator::In, values) if values.len() == 1 => write!(f, "{key}={}", list(values)),
            Condition::Set(Operator::In, values) => write!(f, "{key} in ({})", list(values)),
            Condition::Set(Operator::NotIn, values) => write!(f, "{key} notin ({})", list(values)),
            Condition::Set(Operator::Exists, _) => f.write_str(key),
            Condition::Set(Operator::DoesNotExist, _) => write!(f, "!{key}"),
            Condition::GreaterThan(limit) => write!(f, "{key}>{limit}"),
            Condition::LessThan(limit) => write!(f, "{key}<{limit}"),
        }
    }
}
