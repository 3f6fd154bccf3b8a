//! Who is a tenant, which ServiceAccounts are privileged, and the grants of an upgrade.

use engenho_apimachinery::pod_grants;
use engenho_apiserver::{Identity, grants, tenants};
use engenho_authz::service_account_identity;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::it::harness::{World, admin, request};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const LABEL: &str = "pod-security.kubernetes.io/enforce";
const ACCOUNTS: &str = "engenho.io/tenant-service-accounts";
const SYSTEM: &str = "/api/v1/namespaces/kube-system";
const SECRETS: &str = "/api/v1/namespaces/team/secrets";
const TOKEN: &str = "cG93ZXJmdWwh";

fn user(name: &str) -> Identity {
    Identity {
        user: name.into(),
        groups: vec!["system:authenticated".into()],
        ..Identity::default()
    }
}

fn account(namespace: &str, name: &str) -> Identity {
    service_account_identity(namespace, name, "")
}

fn template(mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "c", "image": "x"}]);
    json!({"metadata": {"labels": {"app": "a"}}, "spec": spec})
}

fn on_host() -> Value {
    json!({"volumes": [{"name": "host", "hostPath": {"path": "/"}}]})
}

impl World {
    /// Returns a cluster with these namespaces. The user `ann` has `admin` in the first.
    async fn with_tenant(namespaces: &[&str]) -> Self {
        let world = Self::new().await;
        let root = admin();
        for name in namespaces {
            let namespace = json!({"metadata": {"name": name}});
            world.must(&root, "POST", "/api/v1/namespaces", namespace).await;
            for account in ["default", "bot"] {
                let path = format!("/api/v1/namespaces/{name}/serviceaccounts");
                world
                    .must(&root, "POST", &path, json!({"metadata": {"name": account}}))
                    .await;
            }
        }
        let rules = json!([{"apiGroups": [""], "resources": ["pods"], "verbs": ["create"]}]);
        let role = json!({"metadata": {"name": "spawn"}, "rules": rules});
        world.must(&root, "POST", &format!("{RBAC}/clusterroles"), role).await;
        world.bind(&root, namespaces[0], "admin", &user("ann")).await;
        world
    }

    async fn ask(&self, user: &Identity, method: &str, path: &str, body: Value) -> (u16, Value) {
        let kind = match method {
            "PATCH" => "application/merge-patch+json",
            _ => "application/json",
        };
        let mut request = request(method, path, kind, Some(body).filter(|body| !body.is_null()));
        request.extensions_mut().insert(user.clone());
        let response = self.send(request).await;
        let code = response.status().as_u16();
        let bytes = response.into_body().collect().await.unwrap().to_bytes();
        (code, serde_json::from_slice(&bytes).unwrap())
    }

    async fn must(&self, user: &Identity, method: &str, path: &str, body: Value) -> Value {
        let (code, response) = self.ask(user, method, path, body).await;
        assert!(code < 300, "{response}");
        response
    }

    /// Binds a ClusterRole in a namespace, or in all if that is empty. Returns the binding's path.
    async fn bind(&self, writer: &Identity, namespace: &str, role: &str, subject: &Identity) -> String {
        let path = match namespace {
            "" => format!("{RBAC}/clusterrolebindings"),
            _ => format!("{RBAC}/namespaces/{namespace}/rolebindings"),
        };
        let subject = match engenho_authz::authn::service_account_of(&subject.user) {
            Some((namespace, name)) => json!({"kind": "ServiceAccount", "namespace": namespace, "name": name}),
            None => json!({"kind": "User", "name": subject.user}),
        };
        let role = json!({"kind": "ClusterRole", "name": role});
        let binding = json!({"metadata": {"generateName": "b-"}, "roleRef": role, "subjects": [subject]});
        let created = self.must(writer, "POST", &path, binding).await;
        format!("{path}/{}", created["metadata"]["name"].as_str().unwrap())
    }

    /// Returns whether a user can create a pod. A refusal must name the label.
    async fn admits(&self, user: &Identity, namespace: &str, spec: Value) -> bool {
        let mut pod = template(spec);
        pod["metadata"]["generateName"] = "p-".into();
        let path = format!("/api/v1/namespaces/{namespace}/pods");
        let (code, response) = self.ask(user, "POST", &path, pod).await;
        assert!(
            code == 201 || (code == 403 && response.to_string().contains(LABEL)),
            "{response}"
        );
        code == 201
    }

    async fn set(&self, namespace: &str, field: &str, key: &str, value: &str) {
        let patch = json!({"metadata": {field: {key: value}}});
        self.must(&admin(), "PATCH", &format!("/api/v1/namespaces/{namespace}"), patch)
            .await;
    }
}

#[tokio::test]
async fn administrators_and_controllers_are_not_limited() {
    let world = World::with_tenant(&["team"]).await;
    world.bind(&admin(), "", "view", &user("ann")).await;
    assert!(!world.admits(&user("ann"), "team", on_host()).await);
    assert!(world.admits(&user("ann"), "team", json!({})).await);

    world.bind(&admin(), "", "edit", &user("bob")).await;
    world.bind(&admin(), "", "spawn", &account("team", "bot")).await;
    let controller = account("kube-system", "replicaset-controller");
    for trusted in [admin(), user("bob"), account("team", "bot"), controller] {
        assert!(world.admits(&trusted, "team", on_host()).await, "{trusted:?}");
    }
}

#[tokio::test]
async fn operator_with_only_a_role_is_limited_once_a_tenant_can_use_it() {
    let world = World::with_tenant(&["team", "hub", "jobs"]).await;
    let operator = account("hub", "bot");
    for namespace in ["team", "hub", "jobs"] {
        world.bind(&admin(), namespace, "spawn", &operator).await;
    }
    world.bind(&admin(), "hub", "view", &user("reader")).await;
    world.bind(&admin(), "hub", "edit", &user("root")).await;
    world.bind(&admin(), "", "cluster-admin", &user("root")).await;
    assert!(world.admits(&operator, "hub", on_host()).await);
    assert!(world.admits(&operator, "jobs", on_host()).await);
    assert!(!world.admits(&operator, "team", on_host()).await);

    world.bind(&admin(), "hub", "spawn", &user("bob")).await;
    assert!(!world.admits(&operator, "hub", on_host()).await);
    assert!(!world.admits(&operator, "jobs", on_host()).await);
}

#[tokio::test]
async fn service_account_with_edit_is_a_tenant() {
    let world = World::with_tenant(&["team", "ci"]).await;
    for deployer in [account("ci", "bot"), account("kube-system", "deployer")] {
        world.bind(&admin(), "ci", "edit", &deployer).await;
        assert!(!world.admits(&deployer, "ci", on_host()).await);
    }
}

#[tokio::test]
async fn operator_that_may_bind_any_cluster_role_is_no_tenant() {
    let world = World::with_tenant(&["team", "storage"]).await;
    let manager = account("storage", "bot");
    let helper = account("storage", "default");
    world.bind(&admin(), "storage", "spawn", &helper).await;
    world.bind(&admin(), "storage", "edit", &manager).await;
    for (name, verb, resource) in [
        ("creator", "create", "clusterrolebindings"),
        ("binder", "bind", "clusterroles"),
    ] {
        assert!(!world.admits(&manager, "storage", on_host()).await);
        assert!(!world.admits(&helper, "storage", on_host()).await);
        let rules = json!([{"apiGroups": ["rbac.authorization.k8s.io"], "resources": [resource], "verbs": [verb]}]);
        let role = json!({"metadata": {"name": name}, "rules": rules});
        world
            .must(&admin(), "POST", &format!("{RBAC}/clusterroles"), role)
            .await;
        world.bind(&admin(), "", name, &manager).await;
    }
    assert!(world.admits(&manager, "storage", on_host()).await);
    assert!(world.admits(&helper, "storage", on_host()).await);
}

#[tokio::test]
async fn tenant_who_gives_up_her_role_leaves_no_operator() {
    for method in ["DELETE", "PATCH"] {
        let world = World::with_tenant(&["team", "shop"]).await;
        let own = world.bind(&admin(), "shop", "admin", &user("ann")).await;
        world.bind(&user("ann"), "shop", "spawn", &account("shop", "bot")).await;
        let body = (method == "PATCH").then(|| json!({"subjects": []}));
        world.must(&user("ann"), method, &own, body.unwrap_or_default()).await;
        assert!(!world.admits(&account("shop", "bot"), "shop", on_host()).await);
    }
}

#[tokio::test]
async fn service_account_is_privileged_by_rights_that_the_tenant_lacks_elsewhere() {
    let world = World::with_tenant(&["team", "shop"]).await;
    let ann = user("ann");
    let bot = account("team", "bot");
    let as_bot = || json!({"serviceAccountName": "bot"});
    world.bind(&admin(), "team", "admin", &bot).await;
    assert!(world.admits(&ann, "team", as_bot()).await);

    world.bind(&admin(), "", "view", &bot).await;
    assert!(!world.admits(&ann, "team", as_bot()).await);
    world.bind(&admin(), "", "view", &ann).await;
    assert!(world.admits(&ann, "team", as_bot()).await);

    // Another tenant shares his namespace with it, which locks nobody out.
    world.bind(&admin(), "shop", "admin", &user("bob")).await;
    world.bind(&user("bob"), "shop", "edit", &bot).await;
    assert!(world.admits(&ann, "team", as_bot()).await);
    world.bind(&admin(), "shop", "edit", &bot).await;
    assert!(!world.admits(&ann, "team", as_bot()).await);

    world.set("team", "annotations", ACCOUNTS, "other, bot").await;
    assert!(world.admits(&ann, "team", as_bot()).await);
    assert!(!world.admits(&ann, "team", on_host()).await);
}

#[tokio::test]
async fn tenant_may_scale_restart_and_delete_a_privileged_workload() {
    let world = World::with_tenant(&["team"]).await;
    let ann = user("ann");
    let deployments = "/apis/apps/v1/namespaces/team/deployments";
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template(on_host())});
    let deployment = json!({"metadata": {"name": "d"}, "spec": spec});
    world.must(&admin(), "POST", deployments, deployment).await;
    let path = format!("{deployments}/d");
    let annotated = |key: &str| json!({"spec": {"template": {"metadata": {"annotations": {key: "now"}}}}});
    assert_eq!(world.ask(&ann, "PATCH", &path, annotated("other")).await.0, 403);
    world
        .must(&ann, "PATCH", &path, annotated("kubectl.kubernetes.io/restartedAt"))
        .await;
    world.must(&ann, "PATCH", &path, json!({"spec": {"replicas": 2}})).await;
    // The workload has this name in other fields only.
    let unread = json!({"metadata": {"name": "host"}, "data": {"a": "b"}});
    world
        .must(&ann, "POST", "/api/v1/namespaces/team/configmaps", unread)
        .await;
    world.must(&ann, "DELETE", &path, Value::Null).await;
}

/// Returns a cluster whose Secret `team/key` holds [`TOKEN`] of a privileged ServiceAccount.
async fn world_with_token() -> World {
    let world = World::with_tenant(&["team"]).await;
    world.bind(&admin(), "", "edit", &account("team", "bot")).await;
    for (name, account, token) in [("key", "bot", TOKEN), ("own", "default", "b3du")] {
        let secret = json!({
            "metadata": {"name": name, "annotations": {"kubernetes.io/service-account.name": account}},
            "type": "kubernetes.io/service-account-token",
            "data": {"token": token},
        });
        world.must(&admin(), "POST", SECRETS, secret).await;
    }
    world
}

#[tokio::test]
async fn tenant_cannot_read_the_token_of_a_privileged_account() {
    let world = world_with_token().await;
    let ann = user("ann");
    let key = format!("{SECRETS}/key");
    let renamed = json!({"metadata": {"annotations": {"kubernetes.io/service-account.name": "default"}}});
    for (method, body) in [
        ("GET", Value::Null),
        ("PATCH", json!({})),
        ("PATCH", renamed),
        ("DELETE", Value::Null),
    ] {
        let (code, response) = world.ask(&ann, method, &key, body).await;
        assert!(
            code == 403 && response.to_string().contains(ACCOUNTS),
            "{method}: {response}"
        );
    }
    world.must(&ann, "GET", &format!("{SECRETS}/own"), Value::Null).await;
    let listed = world.must(&ann, "GET", SECRETS, Value::Null).await;
    assert_eq!(listed["items"][0]["data"], json!({}));
    assert_eq!(listed["items"][1]["data"]["token"], "b3du");
    let whole = world.must(&admin(), "GET", SECRETS, Value::Null).await;
    assert_eq!(whole["items"][0]["data"]["token"], TOKEN);
    assert_eq!(whole["items"][0]["metadata"], listed["items"][0]["metadata"]);

    let mut watch = request("GET", &format!("{SECRETS}?watch=1&timeoutSeconds=60"), "", None);
    watch.extensions_mut().insert(ann.clone());
    let mut events = world.send(watch).await.into_body();
    let label = json!({"metadata": {"labels": {"a": "b"}}});
    world.must(&admin(), "PATCH", &key, label).await;
    let mut seen = String::new();
    while !seen.contains("MODIFIED") {
        let chunk = events.frame().await.unwrap().unwrap().into_data().unwrap();
        seen += str::from_utf8(&chunk).unwrap();
    }
    assert!(seen.contains("b3du") && !seen.contains(TOKEN), "{seen}");
    assert_eq!(world.ask(&ann, "DELETE", SECRETS, Value::Null).await.0, 403);

    world.set("team", "annotations", ACCOUNTS, "bot").await;
    assert_eq!(world.must(&ann, "GET", &key, Value::Null).await["data"]["token"], TOKEN);
}

#[tokio::test]
async fn pod_with_the_token_of_a_privileged_account_needs_its_grant() {
    let world = world_with_token().await;
    let ann = user("ann");
    let mounting = |name: &str| json!({"volumes": [{"name": "v", "secret": {"secretName": name}}]});
    let projected = json!({"volumes": [{"name": "v", "projected": {"sources": [{"secret": {"name": "key"}}]}}]});
    let env = json!({"initContainers": [{"name": "i", "image": "x", "envFrom": [{"secretRef": {"name": "key"}}]}]});
    for spec in [mounting("key"), projected, env] {
        assert!(!world.admits(&ann, "team", spec).await);
    }
    assert!(world.admits(&ann, "team", mounting("own")).await);

    assert!(world.admits(&admin(), "team", mounting("key")).await);
    let server = world.api.loopback();
    let missing = tenants::missing_grants(&server).unwrap();
    grants::record(&server, &missing, 1).await.unwrap();
    assert!(world.admits(&ann, "team", mounting("key")).await);
}

#[tokio::test]
async fn tenant_cannot_write_to_the_data_of_a_privileged_workload() {
    let world = World::with_tenant(&["team"]).await;
    let ann = user("ann");
    let claim = |name: &str| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
    let using = |name: &str| json!({"volumes": [claim(name)]});
    let storage = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let set = json!({"metadata": {"name": "db"}, "spec": {
        "selector": {"matchLabels": {"app": "a"}},
        "template": template(json!({"volumes": [claim("tools"), {"name": "s", "configMap": {"name": "script"}}]})),
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": storage}],
    }});
    let sets = "/apis/apps/v1/namespaces/team/statefulsets";
    world.must(&admin(), "POST", sets, set).await;
    let create = async |plural: &str, object: &Value| {
        let path = format!("/api/v1/namespaces/team/{plural}?dryRun=All");
        world.ask(&ann, "POST", &path, object.clone()).await.0
    };
    let script = json!({"metadata": {"name": "script"}, "data": {"run": "sh"}});
    let tools = json!({"metadata": {"name": "tools"}, "spec": storage});
    assert!(world.admits(&ann, "team", using("tools")).await);
    assert_eq!(create("configmaps", &script).await, 201);
    assert_eq!(create("persistentvolumeclaims", &tools).await, 201);

    let on_host = json!({"spec": {"template": {"spec": {"hostNetwork": true}}}});
    world.must(&admin(), "PATCH", &format!("{sets}/db"), on_host).await;
    let mut reading = using("tools");
    reading["volumes"][0]["persistentVolumeClaim"]["readOnly"] = true.into();
    for (spec, is_admitted) in [
        (using("tools"), false),
        (using("data-db-3"), false),
        (using("data-db-x"), true),
        (reading, true),
    ] {
        assert_eq!(world.admits(&ann, "team", spec.clone()).await, is_admitted, "{spec}");
    }
    assert_eq!(create("configmaps", &script).await, 403);
    assert_eq!(create("persistentvolumeclaims", &tools).await, 403);

    // Nobody can start its pods any more.
    world.set("team", "labels", LABEL, "baseline").await;
    assert!(world.admits(&ann, "team", using("tools")).await);
}

#[tokio::test]
async fn upgrade_grants_what_tenants_use_and_nothing_else() {
    let world = World::with_tenant(&["team", "shop", "idle", "strict", "system"]).await;
    let ann = user("ann");
    world
        .set("kube-system", "annotations", pod_grants::STATE, pod_grants::PENDING)
        .await;
    for namespace in ["shop", "idle", "strict"] {
        world.bind(&admin(), namespace, "edit", &ann).await;
    }
    world.bind(&admin(), "", "view", &account("shop", "bot")).await;
    let as_bot = || json!({"serviceAccountName": "bot"});
    assert!(world.admits(&ann, "team", on_host()).await);
    assert!(world.admits(&ann, "shop", as_bot()).await);
    assert!(world.admits(&ann, "strict", on_host()).await);
    world.set("strict", "labels", LABEL, "baseline").await;
    assert!(world.admits(&admin(), "system", on_host()).await);

    let server = world.api.loopback();
    let missing = tenants::missing_grants(&server).unwrap();
    assert_eq!(missing.len(), 2, "{missing:?}");
    // The first leader gets only as far as one grant.
    grants::record(&server, &missing[..1], 1).await.unwrap();
    let rest = tenants::missing_grants(&server).unwrap();
    assert_eq!(rest, missing[1..]);
    grants::record(&server, &rest, 1).await.unwrap();

    let lines = grants::listed(&world.store);
    assert!(
        lines[0].starts_with(&format!("namespace shop: {ACCOUNTS}=bot, for pods/p-")),
        "{lines:?}"
    );
    assert!(
        lines[1].starts_with(&format!("namespace team: {LABEL}=privileged, for pods/p-")),
        "{lines:?}"
    );
    assert_eq!(grants::findings(&lines).len(), 3);
    assert!(world.admits(&ann, "team", on_host()).await);
    assert!(world.admits(&ann, "shop", as_bot()).await);
    for namespace in ["shop", "idle"] {
        assert!(!world.admits(&ann, namespace, on_host()).await);
    }
    let list = format!("{SYSTEM}/configmaps/engenho-grants");
    world.must(&admin(), "DELETE", &list, Value::Null).await;
    assert_eq!(grants::listed(&world.store), [""; 0]);
}

#[tokio::test]
async fn upgrade_grants_a_namespace_in_which_an_account_of_tenants_creates_pods() {
    let world = World::with_tenant(&["team", "jobs", "read"]).await;
    let runner = account("team", "runner");
    world
        .set("kube-system", "annotations", pod_grants::STATE, pod_grants::PENDING)
        .await;
    world.bind(&admin(), "jobs", "spawn", &runner).await;
    world.bind(&admin(), "read", "view", &runner).await;
    assert!(world.admits(&runner, "jobs", on_host()).await);
    assert!(world.admits(&admin(), "read", on_host()).await);

    let server = world.api.loopback();
    let missing = tenants::missing_grants(&server).unwrap();
    assert_eq!(missing.len(), 1, "{missing:?}");
    grants::record(&server, &missing, 1).await.unwrap();
    assert!(world.admits(&runner, "jobs", on_host()).await);
}

#[tokio::test]
async fn replacing_kube_system_keeps_the_limits() {
    let world = World::with_tenant(&["team"]).await;
    world
        .must(&admin(), "PUT", SYSTEM, json!({"metadata": {"name": "kube-system"}}))
        .await;
    assert!(!world.admits(&user("ann"), "team", on_host()).await);
}

#[tokio::test]
async fn tenant_cannot_name_an_iscsi_lun() {
    let world = World::with_tenant(&["team"]).await;
    let source = json!({"targetPortal": "192.0.2.1", "iqn": "iqn.2020-01.com.example:a", "lun": 1});
    let spec = json!({"volumes": [{"name": "e", "emptyDir": {}}, {"name": "v", "iscsi": source}]});
    assert!(!world.admits(&user("ann"), "team", spec.clone()).await);
    assert!(world.admits(&admin(), "team", spec.clone()).await);
    world.set("team", "labels", LABEL, "privileged").await;
    assert!(world.admits(&user("ann"), "team", spec).await);
}
