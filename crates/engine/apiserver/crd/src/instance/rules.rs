//! Traversal of a custom resource to run its CEL validation rules (`x-kubernetes-validations`).

use std::cell::OnceCell;
use std::ops::ControlFlow;

use engenho_validation::Path;
use engenho_validation::rules::{Budget, RuleInput, RuleResults};
use serde_json::Value;

use super::correlate::{Correlated, KeyedList};
use crate::schema::{Additional, RuleSet, Schema};

/// Callback for each value that has rules. Returns `Break` when no further rules may run.
pub(super) type Visitor<'v> = dyn FnMut(&RuleSet, &RuleInput<'_>) -> ControlFlow<()> + 'v;

/// A correlated ancestor, with its lazily computed `unchanged` flag, which all descendants share.
#[derive(Clone, Copy)]
struct Ancestor<'a, 'c> {
    pair: Correlated<'a>,
    unchanged: &'c OnceCell<bool>,
}

/// Correlation of a value with the old object, for ratcheting.
#[derive(Clone, Copy)]
struct Correlation<'a, 'c> {
    current: Option<Correlated<'a>>,
    /// The nearest correlated ancestor.
    above: Option<Ancestor<'a, 'c>>,
}

impl<'a, 'c> Correlation<'a, 'c> {
    fn unchanged(&self, known: &OnceCell<bool>) -> bool {
        match (self.current, self.above) {
            (Some(pair), _) => *known.get_or_init(|| pair.unchanged()),
            (None, Some(above)) => *above.unchanged.get_or_init(|| above.pair.unchanged()),
            (None, None) => false,
        }
    }

    fn below(&self, unchanged: &'c OnceCell<bool>, of: impl FnOnce(Correlated<'a>) -> Option<Correlated<'a>>) -> Self {
        match self.current {
            None => *self,
            Some(pair) => Correlation {
                current: of(pair),
                above: Some(Ancestor { pair, unchanged }),
            },
        }
    }

    fn key(&self, unchanged: &'c OnceCell<bool>, name: &str) -> Self {
        if self.above.is_none() && matches!(name, "apiVersion" | "kind") {
            return Correlation {
                current: None,
                above: None,
            };
        }
        self.below(unchanged, |pair| pair.key(name))
    }
}

/// Runs a schema's CEL validation rules on an object.
pub(super) fn run(schema: &Schema, new: &Value, old: Option<&Value>, found: &mut RuleResults) {
    let mut budget = Budget::per_call();
    walk(schema, new, old, &mut |set, call| {
        set.compiled().check(call, &mut budget, found)
    });
}

/// Visits each value of an object that has rules.
pub(super) fn walk(schema: &Schema, new: &Value, old: Option<&Value>, visitor: &mut Visitor<'_>) {
    let correlation = Correlation {
        current: old.map(|old| Correlated { new, old, schema }),
        above: None,
    };
    // The caller does not need to know whether the traversal stopped early.
    let _ = visit(schema, schema, new, old, &Path::Root, correlation, visitor);
}

/// `rules_of` holds the rules and `site` gives the value's type; the two differ within `allOf`.
fn visit(
    rules_of: &Schema,
    site: &Schema,
    value: &Value,
    old: Option<&Value>,
    path: &Path<'_>,
    correlation: Correlation<'_, '_>,
    visitor: &mut Visitor<'_>,
) -> ControlFlow<()> {
    if value.is_null() || !rules_of.has_rules {
        return ControlFlow::Continue(());
    }
    let known = OnceCell::new();
    if let Some(set) = &rules_of.rules {
        let call = RuleInput {
            path,
            schema: set.schema(),
            value,
            old: old.filter(|old| !old.is_null()),
            unchanged: correlation.unchanged(&known),
        };
        visitor(set, &call)?;
    }
    for one in &rules_of.all_of {
        let correlation = Correlation {
            current: None,
            above: correlation.above,
        };
        visit(one, site, value, old, path, correlation, visitor)?;
    }
    match value {
        Value::Array(items) => {
            let (Some(inner), Some(site_items)) = (rules_of.items.as_deref(), site.items.as_deref()) else {
                return ControlFlow::Continue(());
            };
            let keyed = KeyedList::of(site, old);
            let pairs = correlation.current.map(|pair| pair.items()).unwrap_or_default();
            for (index, item) in items.iter().enumerate() {
                let correlation = correlation.below(&known, |_| pairs.get(index).copied().flatten());
                let before = keyed.get(item);
                visit(
                    inner,
                    site_items,
                    item,
                    before,
                    &path.index(index),
                    correlation,
                    visitor,
                )?;
            }
        }
        Value::Object(map) => {
            let before = |name: &str| old.and_then(|old| old.get(name));
            if let (Additional::Schema(inner), Additional::Schema(values)) = (&rules_of.additional, &site.additional) {
                for (name, value) in map {
                    let correlation = correlation.key(&known, name);
                    visit(
                        inner,
                        values,
                        value,
                        before(name),
                        &path.key(name),
                        correlation,
                        visitor,
                    )?;
                }
            }
            for (name, value) in map {
                if let (Some(inner), Some(property)) = (rules_of.properties.get(name), site.properties.get(name)) {
                    let correlation = correlation.key(&known, name);
                    visit(
                        inner,
                        property,
                        value,
                        before(name),
                        &path.child(name),
                        correlation,
                        visitor,
                    )?;
                }
            }
        }
        _ => {}
    }
    ControlFlow::Continue(())
}
