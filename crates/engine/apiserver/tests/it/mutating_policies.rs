//! MutatingAdmissionPolicies: patches, parameters, failures and reinvocation.

use engenho_features::KubernetesVersion;
use serde_json::{Value, json};

use crate::it::custom::settle_definition;
use crate::it::harness::{World, config_map, create, merge_patch, request, user};

const POLICIES: &str = "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicies";
const BINDINGS: &str = "/apis/admissionregistration.k8s.io/v1/mutatingadmissionpolicybindings";
const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const TEMPLATES: &str = "/api/v1/namespaces/default/podtemplates";

/// Returns the policy `p`, which matches every request. An expression that starts with `[` is a JSON patch.
pub(crate) fn policy(expressions: &[&str]) -> Value {
    let mutation = |expression: &&str| match expression.starts_with('[') {
        true => json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}}),
        false => json!({"patchType": "ApplyConfiguration", "applyConfiguration": {"expression": expression}}),
    };
    let mutations: Vec<Value> = expressions.iter().map(mutation).collect();
    let rule = json!({"apiGroups": ["*"], "apiVersions": ["*"], "operations": ["*"], "resources": ["*"]});
    let spec =
        json!({"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never", "mutations": mutations});
    json!({"metadata": {"name": "p"}, "spec": spec})
}

fn binding() -> Value {
    let reference = json!({"name": "params", "parameterNotFoundAction": "Deny"});
    json!({"metadata": {"name": "b"}, "spec": {"policyName": "p", "paramRef": reference}})
}

pub(crate) async fn bind(world: &World, policy: Value) {
    create(world, POLICIES, policy).await;
    create(world, BINDINGS, binding()).await;
}

fn template() -> Value {
    json!({"metadata": {"name": "t"}, "template": {"spec": {"containers": [{"name": "a", "image": "a:1"}]}}})
}

fn with_container(fields: &str) -> String {
    let spec = format!("Object.template.spec{{containers: [Object.template.spec.containers{{{fields}}}]}}");
    format!("Object{{template: Object.template{{spec: {spec}}}}}")
}

#[tokio::test]
async fn mutating_policies_are_not_served_in_1_34() {
    assert_eq!(World::new().await.call("GET", POLICIES, None).await.0, 404);
}

#[tokio::test]
async fn each_mutation_sees_the_merged_and_defaulted_result_of_the_previous_one() {
    let world = World::at(KubernetesVersion::V1_36).await;
    let copy =
        "Object{metadata: Object.metadata{labels: {'pull': object.template.spec.containers[1].imagePullPolicy}}}";
    bind(&world, policy(&[&with_container("name: 'b', image: 'b'"), copy])).await;
    let created = create(&world, TEMPLATES, template()).await;
    assert_eq!(created["template"]["spec"]["containers"][0]["name"], "a");
    assert_eq!(created["metadata"]["labels"], json!({"pull": "Always"}));
    assert_eq!(world.call("DELETE", &format!("{TEMPLATES}/t"), None).await.0, 200);
}

#[tokio::test]
async fn json_patch_uses_params_variables_and_conditions() {
    let world = World::at(KubernetesVersion::V1_36).await;
    create(&world, MAPS, config_map("params")).await;
    let mut policy = policy(&[
        "[JSONPatch{op: 'add', path: '/data/new', value: variables.v}]",
        "[JSONPatch{op: 'remove', path: '/data/k'}, JSONPatch{op: 'test', path: '/data/new', value: 'x'}]",
    ]);
    policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": "ConfigMap"});
    policy["spec"]["variables"] = json!([{"name": "v", "expression": "params.metadata.name"}]);
    policy["spec"]["matchConditions"] = json!([{"name": "c", "expression": "object.metadata.name == 'a'"}]);
    bind(&world, policy).await;
    assert_eq!(
        create(&world, MAPS, config_map("a")).await["data"],
        json!({"k": "v", "new": "params"})
    );
    assert_eq!(create(&world, MAPS, config_map("b")).await["data"], json!({"k": "v"}));
}

#[tokio::test]
async fn failed_mutation_follows_the_failure_policy() {
    let atomic = with_container("name: 'a', args: ['x']");
    for (expression, message, codes) in [
        (
            atomic.as_str(),
            "policy 'p' with binding 'b' denied request: error applying patch: invalid ApplyConfiguration: \
             may not mutate atomic arrays, maps or structs: .template.spec.containers[0].args",
            [403, 201],
        ),
        ("Object{x: 1}", ".x: field not declared in schema", [403, 201]),
        ("Object{x: object.x}", "resulted in error: no such key: x", [403, 201]),
        (
            "[JSONPatch{op: 'add', path: '/x', value: 1}]",
            "strict decoding error: unknown field \"x\"",
            [500, 500],
        ),
    ] {
        let world = World::at(KubernetesVersion::V1_36).await;
        bind(&world, policy(&[expression])).await;
        let (failing, status) = world.call("POST", TEMPLATES, Some(template())).await;
        assert!(
            status["message"].as_str().is_some_and(|text| text.contains(message)),
            "{status}"
        );
        // The policy matches itself, but is exempt.
        let (path, ignore) = (format!("{POLICIES}/p"), json!({"spec": {"failurePolicy": "Ignore"}}));
        assert_eq!(merge_patch(&world, &path, ignore).await.0, 200);
        let (ignoring, _) = world.call("POST", TEMPLATES, Some(template())).await;
        assert_eq!([failing, ignoring], codes, "{expression}");
    }
}

#[tokio::test]
async fn custom_resource_is_mutated_in_the_matched_version() {
    let world = World::at(KubernetesVersion::V1_36).await;
    let spec =
        json!({"type": "object", "properties": {"seen": {"type": "string"}, "n": {"type": "integer", "default": 1}}});
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    let versions =
        ["v1", "v2"].map(|name| json!({"name": name, "served": true, "storage": name == "v1", "schema": schema}));
    let definition = json!({"metadata": {"name": "things.a.example"}, "spec": {
        "group": "a.example", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"}, "versions": versions,
    }});
    create(
        &world,
        "/apis/apiextensions.k8s.io/v1/customresourcedefinitions",
        definition,
    )
    .await;
    settle_definition(&world, "a.example", "things").await;
    let mut policy = policy(&["Object{spec: Object.spec{seen: object.apiVersion}}"]);
    policy["spec"]["matchConstraints"]["resourceRules"][0]["apiVersions"] = json!(["v2"]);
    bind(&world, policy).await;
    let thing = json!({"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "t"}});
    let created = create(&world, "/apis/a.example/v1/things", thing).await;
    assert_eq!(created["apiVersion"], "a.example/v1");
    assert_eq!(created["spec"], json!({"seen": "a.example/v2", "n": 1}));
}

#[tokio::test]
async fn author_must_be_allowed_to_read_the_params() {
    let world = World::at(KubernetesVersion::V1_36).await;
    let role = json!({"metadata": {"name": "r"}, "rules": [
        {"apiGroups": ["admissionregistration.k8s.io"], "resources": ["*"], "verbs": ["create"]},
        {"apiGroups": [""], "resources": ["configmaps"], "verbs": ["get"]},
    ]});
    create(&world, "/apis/rbac.authorization.k8s.io/v1/clusterroles", role).await;
    let grant = json!({
        "metadata": {"name": "r"}, "subjects": [{"kind": "User", "name": "jane"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "r"},
    });
    create(&world, "/apis/rbac.authorization.k8s.io/v1/clusterrolebindings", grant).await;
    let reading = |kind: &str| {
        let mut policy = policy(&["Object{}"]);
        policy["spec"]["paramKind"] = json!({"apiVersion": "v1", "kind": kind});
        policy
    };
    for (path, object, code) in [
        (POLICIES, reading("Secret"), 422),
        (BINDINGS, binding(), 422),
        (POLICIES, reading("ConfigMap"), 201),
        (BINDINGS, binding(), 201),
    ] {
        let mut request = request("POST", path, "application/json", Some(object));
        request.extensions_mut().insert(user("jane", &[]));
        assert_eq!(world.send(request).await.status().as_u16(), code, "{path}");
    }
}
