//! Admission policies from the operator's manifests. `webhooks.rs` has static webhooks.

use engenho_apiserver::{ManifestPlugin, Manifests};
use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use crate::it::harness::{World, assert_refused, config_map, create};

const API: &str = "/apis/admissionregistration.k8s.io/v1";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const NAME: &str = "p.static.k8s.io";

fn object(kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": "admissionregistration.k8s.io/v1", "kind": kind, "metadata": {"name": name}, "spec": spec})
}

fn constraints() -> Value {
    json!({"resourceRules": [{"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*"]}]})
}

/// Returns a policy that denies objects called `denied`, and its binding.
fn denying(name: &str, denied: &str) -> [Value; 2] {
    let validation = json!({"expression": format!("request.name != '{denied}'")});
    let policy = json!({"matchConstraints": constraints(), "validations": [validation]});
    let binding = json!({"policyName": name, "validationActions": ["Deny"]});
    [
        object("ValidatingAdmissionPolicy", name, policy),
        object("ValidatingAdmissionPolicyBinding", name, binding),
    ]
}

fn load(plugin: ManifestPlugin, documents: &[Value]) -> Result<Manifests, String> {
    let mut manifests = Manifests::default();
    manifests.set(plugin, documents).map_err(|error| error.to_string())?;
    Ok(manifests)
}

#[tokio::test]
async fn static_policy_runs_first_and_guards_stored_policies() {
    let w = World::at(KubernetesVersion::V1_37).await;
    let policies = format!("{API}/validatingadmissionpolicies");
    let [reserved, _] = denying(NAME, "x");
    assert_refused(w.call("POST", &policies, Some(reserved)).await, 422, "are reserved");
    let [policy, binding] = denying("stored", "bad");
    create(&w, &policies, policy).await;
    create(&w, &format!("{API}/validatingadmissionpolicybindings"), binding).await;

    let list = json!({"apiVersion": "v1", "kind": "List", "items": denying(NAME, "bad")});
    let in_force = &w.api.options().static_admission;
    in_force.set(load(ManifestPlugin::ValidatingAdmissionPolicy, &[list]).unwrap());
    create(&w, MAPS, config_map("good")).await;
    assert_refused(w.call("POST", MAPS, Some(config_map("bad"))).await, 422, NAME);
    let [bad, _] = denying("bad", "x");
    assert_refused(w.call("POST", &policies, Some(bad.clone())).await, 422, NAME);

    in_force.set(Manifests::default());
    assert_refused(w.call("POST", MAPS, Some(config_map("bad"))).await, 422, "'stored'");
    create(&w, &policies, bad).await;
}

#[tokio::test]
async fn static_mutation_applies_in_every_version() {
    let expression = "Object{metadata: Object.metadata{labels: {'static': 'yes'}}}";
    let mutation = json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}});
    let policy = json!({"matchConstraints": constraints(), "reinvocationPolicy": "Never", "mutations": [mutation]});
    let documents = [
        object("MutatingAdmissionPolicy", NAME, policy),
        object("MutatingAdmissionPolicyBinding", NAME, json!({"policyName": NAME})),
    ];
    for version in [KubernetesVersion::V1_34, KubernetesVersion::V1_37] {
        let w = World::at(version).await;
        let manifests = load(ManifestPlugin::MutatingAdmissionPolicy, &documents).unwrap();
        w.api.options().static_admission.set(manifests);
        let made = create(&w, MAPS, config_map("a")).await;
        assert_eq!(made["metadata"]["labels"]["static"], "yes");
    }
}

#[test]
fn manifests_must_be_valid_and_self_contained() {
    let reference = json!({"name": "a", "parameterNotFoundAction": "Deny"});
    for (index, field, value, expected) in [
        (
            0,
            "paramKind",
            json!({"apiVersion": "v1", "kind": "ConfigMap"}),
            "spec.paramKind is not supported",
        ),
        (
            0,
            "validations",
            json!([{"expression": "("}]),
            "spec.validations[0].expression",
        ),
        (0, "validatons", json!([]), "unknown field"),
        (1, "paramRef", reference, "spec.paramRef is not supported"),
        (1, "policyName", json!("other"), "not among the manifests"),
    ] {
        let mut documents = denying(NAME, "x");
        documents[index]["spec"][field] = value;
        let error = load(ManifestPlugin::ValidatingAdmissionPolicy, &documents).unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
    let error = load(ManifestPlugin::MutatingAdmissionPolicy, &denying(NAME, "x")).unwrap_err();
    assert!(error.contains("must be a MutatingAdmissionPolicy"), "{error}");
}
