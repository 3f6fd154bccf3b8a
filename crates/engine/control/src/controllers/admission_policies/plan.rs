//! Type checking of a ValidatingAdmissionPolicy, for `status.typeChecking`.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text};
use engenho_catalog::Catalog;
use engenho_cel::{Environment, Type, compile};
use foundation::ordered::Order;
use serde_json::{Value, json};

use super::types;

/// Maximum number of kinds that a policy is checked against.
const KINDS_MAX: usize = 10;

/// Group, version and kind.
type Kind = (String, String, String);

/// Returns whether the policy's generation is newer than `status.observedGeneration`.
pub(super) fn is_unobserved(policy: &Value) -> bool {
    let generation = policy["metadata"]["generation"].as_i64().unwrap_or_default();
    generation > policy["status"]["observedGeneration"].as_i64().unwrap_or_default()
}

/// Returns the server-side apply patch for a policy's status.
pub(super) fn status(policy: &Value, catalog: &Catalog) -> Value {
    let warnings = warnings(policy, catalog);
    let checked = if warnings.is_empty() {
        json!({})
    } else {
        json!({ "expressionWarnings": warnings })
    };
    json!({
        "apiVersion": "admissionregistration.k8s.io/v1",
        "kind": "ValidatingAdmissionPolicy",
        "metadata": {"name": policy["metadata"]["name"]},
        "status": {"observedGeneration": policy["metadata"]["generation"], "typeChecking": checked},
    })
}

/// Returns one warning for each `expression` or `messageExpression` that fails to type-check against some kind.
fn warnings(policy: &Value, catalog: &Catalog) -> Vec<Value> {
    let spec = &policy["spec"];
    let kinds = kinds(&spec["matchConstraints"], catalog);
    let environments: Vec<(String, Environment)> = kinds
        .iter()
        .filter_map(|(group, version, kind)| {
            let object = types::of_kind(catalog, group, version, kind)?;
            let name = format!("{group}/{version}, Kind={kind}");
            Some((name, environment(spec, catalog, &object)))
        })
        .collect();
    let mut found = Vec::new();
    for (at, validation) in items(&spec["validations"]).iter().enumerate() {
        for field in ["expression", "messageExpression"] {
            let expression = text(&validation[field]);
            if expression.is_empty() {
                continue;
            }
            let issues = environments.iter().filter_map(|(kind, environment)| {
                let error = compile(expression, environment).err()?;
                let issues = error.issues().map_or_else(|| error.to_string(), str::to_owned);
                Some(format!("{kind}: {issues}\n"))
            });
            let issues: Vec<String> = issues.collect();
            if !issues.is_empty() {
                let place = format!("spec.validations[{at}].{field}");
                found.push(json!({"fieldRef": place, "warning": issues.join("\n")}));
            }
        }
    }
    found
}

/// Builds the CEL environment in which `object` has the given type.
fn environment(spec: &Value, catalog: &Catalog, object: &Type) -> Environment {
    let kind = &spec["paramKind"];
    let api_version = text(&kind["apiVersion"]);
    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    let params = types::of_kind(catalog, group, version, text(&kind["kind"]));
    let mut environment = Environment::admission_policy(false, true)
        .with("object", object.clone())
        .with("oldObject", object.clone());
    if let Some(params) = params {
        environment = environment.with("params", params);
    }
    for variable in items(&spec["variables"]) {
        let compiled = compile(text(&variable["expression"]), &environment);
        let of = compiled.map_or(Type::Dyn, |program| program.result_type().clone());
        environment = environment.with_variable(text(&variable["name"]), of);
    }
    environment
}

/// Returns the kinds that the resource rules name, sorted. Wildcards are skipped.
fn kinds(constraints: &Value, catalog: &Catalog) -> BTreeSet<Kind> {
    let mut found = BTreeSet::new();
    for rule in items(&constraints["resourceRules"]) {
        let sorted = |field: &str| {
            let mut names: Vec<&str> = items(&rule[field]).iter().map(text).collect();
            names.order();
            names
        };
        let (groups, versions, mut resources) = (sorted("apiGroups"), sorted("apiVersions"), sorted("resources"));
        if groups.iter().chain(&versions).any(|name| name.contains('*')) {
            continue;
        }
        resources.retain(|name| !name.contains(['*', '/']));
        let mut of_rule = 0;
        for group in groups {
            for version in &versions {
                for resource in &resources {
                    let Some(resource) = catalog.resource(group, version, resource) else {
                        continue;
                    };
                    found.insert((group.to_owned(), (*version).to_owned(), resource.kind.to_string()));
                    of_rule += 1;
                    if of_rule == KINDS_MAX {
                        return found;
                    }
                }
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use engenho_features::KubernetesVersion;

    fn policy(rules: Value, validations: Value) -> Value {
        json!({"metadata": {"name": "p", "generation": 2}, "spec": {
            "matchConstraints": {"resourceRules": rules}, "validations": validations,
            "variables": [{"name": "count", "expression": "object.spec.replicas"}]}})
    }

    fn rule(resources: &[&str]) -> Value {
        json!([{"apiGroups": ["apps"], "apiVersions": ["v1"], "operations": ["*"], "resources": resources}])
    }

    fn found(policy: &Value) -> Vec<(String, String)> {
        let updated = status(policy, Catalog::for_version(KubernetesVersion::V1_34));
        let warnings = items(&updated["status"]["typeChecking"]["expressionWarnings"]);
        let pair = |one: &Value| (text(&one["fieldRef"]).to_owned(), text(&one["warning"]).to_owned());
        warnings.iter().map(pair).collect()
    }

    #[test]
    fn each_generation_is_checked_once() {
        let mut policy = policy(
            rule(&["deployments"]),
            json!([{"expression": "object.spec.replicas > 1"}]),
        );
        assert!(is_unobserved(&policy));
        let updated = status(&policy, Catalog::for_version(KubernetesVersion::V1_34));
        assert_eq!(updated["status"], json!({"observedGeneration": 2, "typeChecking": {}}));
        policy["status"] = updated["status"].clone();
        assert!(!is_unobserved(&policy));
    }

    #[test]
    fn type_errors_are_reported_for_each_kind() {
        let validations = json!([{"expression": "object.replicas > 1", "messageExpression": "string(object.nothing)"},
            {"expression": "variables.count < 5"}, {"expression": "variables.count == 'a'"}]);
        let found = found(&policy(
            rule(&["replicasets", "deployments", "deployments/scale", "*"]),
            validations,
        ));
        let warning = "apps/v1, Kind=Deployment: ERROR: <input>:1:7: undefined field 'replicas'\n \
                       | object.replicas > 1\n | ......^\n\n\
                       apps/v1, Kind=ReplicaSet: ERROR: <input>:1:7: undefined field 'replicas'\n \
                       | object.replicas > 1\n | ......^\n";
        assert_eq!(found[0], ("spec.validations[0].expression".into(), warning.into()));
        assert_eq!(found[1].0, "spec.validations[0].messageExpression");
        assert_eq!(
            (found.len(), found[2].0.as_str()),
            (3, "spec.validations[2].expression")
        );
        let mismatch = "found no matching overload for '_==_' applied to '(int, string)'";
        assert!(found[2].1.contains(mismatch), "{}", found[2].1);
    }

    #[test]
    fn wildcards_and_unknown_kinds_are_not_checked() {
        let wrong = json!([{"expression": "object.nothing"}]);
        for rules in [
            json!([{"apiGroups": ["*"], "apiVersions": ["v1"], "resources": ["pods"]}]),
            json!([{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["*", "pods/log"]}]),
            json!([{"apiGroups": ["none.example.org"], "apiVersions": ["v1"], "resources": ["things"]}]),
            Value::Null,
        ] {
            assert!(found(&policy(rules.clone(), wrong.clone())).is_empty(), "{rules}");
        }
    }

    #[test]
    fn params_are_type_checked() {
        let mut policy = policy(
            rule(&["deployments"]),
            json!([{"expression": "params.data.a == params.nothing"}]),
        );
        policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "ConfigMap"});
        let found = found(&policy);
        assert!(found[0].1.contains("undefined field 'nothing'"), "{found:?}");
    }
}
