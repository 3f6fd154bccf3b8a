//! ClusterRole aggregation: rules collected from other ClusterRoles by label selector.

use std::collections::BTreeMap;

use engenho_apimachinery::selector::Operator;
use serde_json::Value;

use crate::objects::{self, LabelSelector, RoleObject};
use crate::rule::PolicyRule;

/// The new rules of an aggregated ClusterRole.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Aggregated {
    /// Name of the ClusterRole.
    pub name: String,
    /// The rules to write.
    pub rules: Vec<PolicyRule>,
}

impl Aggregated {
    /// Returns the rules as the JSON value of the `rules` field.
    pub fn rules_value(&self) -> Value {
        // Lists of strings always serialise.
        serde_json::to_value(&self.rules).unwrap_or_default()
    }
}

/// The reason why aggregation failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AggregateError {
    /// An object is not a valid ClusterRole.
    #[error("failed to parse ClusterRole {name:?}: {reason}")]
    Object {
        /// Name of the object, if it has one.
        name: String,
        /// The parser's error message.
        reason: String,
    },
    /// A selector has an unknown operator.
    #[error("ClusterRole {name:?} has an invalid aggregation label selector: unknown operator {operator:?}")]
    Operator {
        /// Name of the role.
        name: String,
        /// The unknown operator.
        operator: String,
    },
}

/// Returns the aggregated ClusterRoles whose rules must change, sorted by name. Aggregated roles may select each other.
/// The result is a fixed point: aggregating again with the new rules changes nothing.
pub fn aggregate<'v>(cluster_roles: impl IntoIterator<Item = &'v Value>) -> Result<Vec<Aggregated>, AggregateError> {
    let mut roles: BTreeMap<String, RoleObject> = BTreeMap::new();
    for value in cluster_roles {
        let role: RoleObject = objects::read(value).map_err(|error| AggregateError::Object {
            name: value["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
            reason: error.to_string(),
        })?;
        roles.insert(role.metadata.name.clone(), role);
    }
    let names: Vec<String> = roles
        .iter()
        .filter(|(_, r)| r.aggregation_rule.is_some())
        .map(|(n, _)| n.clone())
        .collect();
    let before: BTreeMap<String, Vec<PolicyRule>> = roles.iter().map(|(n, r)| (n.clone(), r.rules.clone())).collect();
    // Each pass propagates rules one role further, so this many passes suffice even for a cycle.
    for _ in 0..=names.len() {
        let mut changed = false;
        for name in &names {
            let rules = gather(name, &roles)?;
            if let Some(role) = roles.get_mut(name)
                && role.rules != rules
            {
                role.rules = rules;
                changed = true;
            }
        }
        if !changed {
            break;
        }
    }
    Ok(names
        .into_iter()
        .filter_map(|name| {
            let rules = roles.remove(&name)?.rules;
            (before.get(&name) != Some(&rules)).then_some(Aggregated { name, rules })
        })
        .collect())
}

/// Returns the current rules of the roles that `name` selects.
fn gather(name: &str, roles: &BTreeMap<String, RoleObject>) -> Result<Vec<PolicyRule>, AggregateError> {
    let mut gathered: Vec<PolicyRule> = Vec::new();
    let Some(rule) = roles.get(name).and_then(|r| r.aggregation_rule.as_ref()) else {
        return Ok(gathered);
    };
    for selector in &rule.cluster_role_selectors {
        for (other, role) in roles {
            let labels = role.metadata.labels.clone().unwrap_or_default();
            if other == name || !matches(selector, &labels, name)? {
                continue;
            }
            for rule in &role.rules {
                if !gathered.contains(rule) {
                    gathered.push(rule.clone());
                }
            }
        }
    }
    Ok(gathered)
}

fn matches(selector: &LabelSelector, labels: &BTreeMap<String, String>, role: &str) -> Result<bool, AggregateError> {
    let equal = selector.match_labels.iter().flatten();
    if !equal.into_iter().all(|(k, v)| labels.get(k) == Some(v)) {
        return Ok(false);
    }
    for requirement in &selector.match_expressions {
        let operator = Operator::parse(&requirement.operator).ok_or_else(|| AggregateError::Operator {
            name: role.to_owned(),
            operator: requirement.operator.clone(),
        })?;
        let label = labels.get(&requirement.key).map(String::as_str);
        if !operator.matches(label, |label| requirement.values.iter().any(|value| value == label)) {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use engenho_catalog::boot;
    use engenho_features::KubernetesVersion;
    use serde_json::json;

    use super::*;

    fn role(name: &str, labels: Value, selectors: Value, resources: &[&str]) -> Value {
        let rules: Vec<Value> = resources
            .iter()
            .map(|r| json!({"verbs": ["get"], "apiGroups": [""], "resources": [r]}))
            .collect();
        let mut role = json!({"metadata": {"name": name, "labels": labels}, "rules": rules});
        if !selectors.is_null() {
            role["aggregationRule"] = json!({ "clusterRoleSelectors": selectors });
        }
        role
    }

    fn resources(aggregated: &[Aggregated], name: &str) -> Vec<String> {
        let of = aggregated.iter().find(|a| a.name == name);
        of.iter()
            .flat_map(|a| a.rules.iter().flat_map(|r| r.resources.clone()))
            .collect()
    }

    #[test]
    fn rules_are_aggregated_in_order_without_duplicates() {
        let roles = [
            role(
                "all",
                json!({}),
                json!([{"matchLabels": {"to": "all"}}, {"matchLabels": {"also": "1"}}]),
                &["old"],
            ),
            role("c", json!({"also": "1"}), Value::Null, &["x", "w"]),
            role("b", json!({"to": "all"}), Value::Null, &["y", "x"]),
            role("a", json!({"to": "all", "also": "1"}), Value::Null, &["z"]),
            role("d", json!({"to": "nobody"}), Value::Null, &["v"]),
        ];
        assert_eq!(
            resources(&aggregate(&roles).expect("valid"), "all"),
            ["z", "y", "x", "w"]
        );
    }

    #[test]
    fn match_expressions_select_roles() {
        for (expression, gathered) in [
            (json!({"key": "k", "operator": "In", "values": ["1", "2"]}), vec!["one"]),
            (
                json!({"key": "k", "operator": "NotIn", "values": ["1"]}),
                vec!["none", "three"],
            ),
            (json!({"key": "k", "operator": "Exists"}), vec!["one", "three"]),
            (json!({"key": "k", "operator": "DoesNotExist"}), vec!["none"]),
        ] {
            let roles = [
                role("agg", json!({}), json!([{"matchExpressions": [expression]}]), &[]),
                role("none", Value::Null, Value::Null, &["none"]),
                role("one", json!({"k": "1"}), Value::Null, &["one"]),
                role("three", json!({"k": "3"}), Value::Null, &["three"]),
            ];
            assert_eq!(
                resources(&aggregate(&roles).expect("valid"), "agg"),
                gathered,
                "{expression}"
            );
        }
        let wrong = [
            role(
                "agg",
                json!({}),
                json!([{"matchExpressions": [{"key": "k", "operator": "Like"}]}]),
                &[],
            ),
            role("x", json!({}), Value::Null, &[]),
        ];
        assert!(matches!(aggregate(&wrong), Err(AggregateError::Operator { .. })));
        assert!(matches!(aggregate(&[json!(7)]), Err(AggregateError::Object { .. })));
    }

    #[test]
    fn chains_and_cycles_converge() {
        let gathers = |name: &str, from: &str, resources: &[&str]| {
            role(
                name,
                json!({ "id": name }),
                json!([{"matchLabels": {"id": from}}]),
                resources,
            )
        };
        let chain = [
            gathers("a", "b", &[]),
            gathers("b", "c", &[]),
            gathers("c", "d", &[]),
            role("d", json!({"id": "d"}), Value::Null, &["x"]),
        ];
        let aggregated = aggregate(&chain).expect("valid");
        for name in ["a", "b", "c"] {
            assert_eq!(resources(&aggregated, name), ["x"]);
        }
        let circle = [
            gathers("a", "b", &["x"]),
            gathers("b", "c", &["y"]),
            gathers("c", "a", &["z"]),
        ];
        aggregate(&circle).expect("ends");
    }

    #[test]
    fn built_in_roles_aggregate_to_a_fixed_point() {
        let mut roles: Vec<Value> = boot::objects_for_version(KubernetesVersion::V1_34)
            .filter(|o| o["kind"] == "ClusterRole")
            .collect();
        let aggregated = aggregate(&roles).expect("valid");
        let names: Vec<&str> = aggregated.iter().map(|a| a.name.as_str()).collect();
        assert_eq!(names, ["admin", "edit", "view"]);
        for (small, large) in [("view", "edit"), ("edit", "admin")] {
            let rules = |name| {
                &aggregated
                    .iter()
                    .find(|a| a.name == name)
                    .expect("an aggregated role")
                    .rules
            };
            assert!(
                rules(small).iter().all(|r| rules(large).contains(r)),
                "{small} in {large}"
            );
        }
        for one in &aggregated {
            if let Some(role) = roles.iter_mut().find(|r| r["metadata"]["name"] == one.name.as_str()) {
                role["rules"] = one.rules_value();
            }
        }
        assert_eq!(aggregate(&roles).expect("valid"), [], "nothing is left to do");
    }
}
