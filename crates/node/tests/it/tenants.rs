//! Each built-in role against each way out of a namespace, with a row for every served kind.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use engenho_apimachinery::json::{items, text};
use engenho_harness::{ApiClient, Cluster, eventually};
use http::{HeaderMap, HeaderValue};
use serde_json::{Value, json};

use crate::support::{binary, side_by_side};

const SOON: Duration = Duration::from_secs(60);
const LABEL: &str = "pod-security.kubernetes.io/enforce";
const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";
const TEAM: &str = "/api/v1/namespaces/team";
/// Each is bound in `team` to the user of the same name, who also has `view` in all namespaces.
const ROLES: [&str; 4] = ["view", "edit", "admin", "cluster-admin"];

/// A PKCS #10 request without a subject.
const STUB: &str = "MH8wMwIBADAAMCowBQYDK2VwAyEAVfSiLvwErh8hbz4a/TlJrJjuV78IrrsJLNM9CUf4edmgADAFBgMrZXADQQBfEuSSF2Fr\
    8XsrqP/GGnbH4x+hNmAgW90Ps/eKcv3hxZTFkYUs87tncTWemZSPmqDxsnGNg/j9bYXmnM/v6ZED";

/// Kinds that `view`, `edit` and `admin` cannot write, and that have no row in [`ways`].
const NOT_WRITABLE: [(&str, &str); 25] = [
    (
        "",
        "bindings componentstatuses endpoints limitranges nodes persistentvolumes resourcequotas",
    ),
    (
        "admissionregistration.k8s.io",
        "mutatingadmissionpolicies mutatingadmissionpolicybindings mutatingwebhookconfigurations \
         validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations",
    ),
    ("apiextensions.k8s.io", "customresourcedefinitions"),
    ("apiregistration.k8s.io", "apiservices"),
    ("authentication.k8s.io", "tokenreviews"),
    ("authorization.k8s.io", "subjectaccessreviews"),
    ("backup.engenho.io", "backuprepositories"),
    ("caixa.engenho.io", "aplicacoes bibliotecas supervisors"),
    ("certificates.k8s.io", "certificatesigningrequests clustertrustbundles"),
    ("discovery.k8s.io", "endpointslices"),
    (
        "flowcontrol.apiserver.k8s.io",
        "flowschemas prioritylevelconfigurations",
    ),
    (
        "gateway.networking.k8s.io",
        "backendtlspolicies gatewayclasses gateways grpcroutes httproutes listenersets referencegrants tcproutes tlsroutes \
         udproutes",
    ),
    ("metrics.k8s.io", "nodes pods"),
    ("networking.k8s.io", "ingressclasses ipaddresses servicecidrs"),
    ("node.k8s.io", "runtimeclasses"),
    ("rbac.authorization.k8s.io", "clusterrolebindings clusterroles"),
    ("resource.k8s.io", "deviceclasses devicetaintrules resourceslices"),
    ("revoada.engenho.io", "blocks chainwitnesses members"),
    ("scheduling.k8s.io", "priorityclasses"),
    ("sekiban.engenho.io", "imagepolicies"),
    (
        "snapshot.storage.k8s.io",
        "volumesnapshotclasses volumesnapshotcontents",
    ),
    ("storage.engenho.io", "deletedclaims volumes volumeswitches"),
    (
        "storage.k8s.io",
        "csidrivers csinodes csistoragecapacities storageclasses volumeattachments volumeattributesclasses",
    ),
    ("storagemigration.k8s.io", "storageversionmigrations"),
    ("tameshi.engenho.io", "receipts"),
];

/// Kinds that a tenant can write, and that become neither a pod nor a token.
const CONTAINED: [(&str, &str); 13] = [
    ("", "events services"),
    ("authentication.k8s.io", "selfsubjectreviews"),
    (
        "authorization.k8s.io",
        "localsubjectaccessreviews selfsubjectaccessreviews selfsubjectrulesreviews",
    ),
    ("autoscaling", "horizontalpodautoscalers"),
    ("backup.engenho.io", "backups backupschedules"),
    ("coordination.k8s.io", "leases"),
    ("events.k8s.io", "events"),
    ("networking.k8s.io", "ingresses networkpolicies"),
    ("policy", "poddisruptionbudgets"),
    ("rbac.authorization.k8s.io", "rolebindings roles"),
    ("resource.k8s.io", "resourceclaims resourceclaimtemplates"),
    ("snapshot.storage.k8s.io", "volumesnapshots"),
    ("storage.engenho.io", "snapshotschedules"),
];

/// One request that leads out of `team`.
struct Way {
    /// The group and the plural.
    kind: (&'static str, &'static str),
    /// The collection for a creation, or else the object or its subresource.
    path: String,
    is_patch: bool,
    body: Value,
}

fn create(group: &'static str, plural: &'static str, body: Value) -> Way {
    let version = match group {
        "" => "/api/v1".to_owned(),
        _ if group.ends_with(".engenho.io") => format!("/apis/{group}/v1alpha1"),
        _ => format!("/apis/{group}/v1"),
    };
    Way {
        kind: (group, plural),
        path: format!("{version}/namespaces/team/{plural}"),
        is_patch: false,
        body,
    }
}

impl Way {
    fn at(mut self, below: &str) -> Self {
        self.path = format!("{}/{below}", self.path);
        self
    }

    fn patching(mut self, below: &str) -> Self {
        self.is_patch = true;
        self.at(below)
    }

    /// Returns the status code and the body of the response to a dry run.
    async fn try_as(&self, api: &ApiClient) -> Result<(u16, String)> {
        let path = format!("{}?dryRun=All&stdout=true&ports=80", self.path);
        let reply = match self.is_patch {
            true => api.merge_patch(&path, &self.body).await?,
            false => api.post(&path, &self.body).await?,
        };
        Ok((reply.status, String::from_utf8_lossy(&reply.body).into_owned()))
    }
}

fn named(name: &str, mut object: Value) -> Value {
    object["metadata"]["name"] = name.into();
    object
}

fn typed(api_version: &str, kind: &str, name: &str, spec: Value) -> Value {
    json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec})
}

/// Returns a pod or pod template that is never scheduled.
fn pod(mut spec: Value) -> Value {
    spec["containers"] = json!([{"name": "main", "image": "x"}]);
    spec["schedulerName"] = "none".into();
    json!({"metadata": {"labels": {"app": "a"}}, "spec": spec})
}

fn deployment(name: &str, template: &Value) -> Value {
    let spec = json!({"selector": {"matchLabels": {"app": "a"}}, "template": template});
    named(name, json!({"spec": spec}))
}

/// Returns the creation of each kind that becomes a pod with these fields.
fn creations(fields: &Value) -> Vec<Way> {
    let template = pod(fields.clone());
    let mut once = template.clone();
    once["spec"]["restartPolicy"] = "Never".into();
    let job = json!({"spec": {"template": once}});
    let cron_job = json!({"spec": {"schedule": "@daily", "jobTemplate": job}});
    let revision = json!({"revision": 1, "data": {"spec": {"template": template}}});
    let mut ways = vec![
        create("", "pods", named("new", template.clone())),
        create("", "podtemplates", named("new", json!({"template": template}))),
        create(
            "",
            "replicationcontrollers",
            named("new", json!({"spec": {"template": template}})),
        ),
        create("apps", "controllerrevisions", named("new", revision)),
        create("batch", "cronjobs", named("new", cron_job)),
        create("batch", "jobs", named("new", job)),
    ];
    for plural in ["daemonsets", "deployments", "replicasets", "statefulsets"] {
        ways.push(create("apps", plural, deployment("new", &template)));
    }
    for (kind, plural) in [("Servico", "servicos"), ("Binario", "binarios")] {
        for deps in [json!([]), json!([{"nome": "later", "versao": "^1"}])] {
            let spec = json!({"image": "x", "deps": deps, "template": {"spec": fields}});
            let object = typed("caixa.engenho.io/v1alpha1", kind, "new", spec);
            ways.push(create("caixa.engenho.io", plural, object));
        }
    }
    ways
}

fn chart(name: &str, account: &str, mut spec: Value) -> Value {
    spec["chart"] = "oci://charts.test/web".into();
    let mut chart = typed("helm.cattle.io/v1", "HelmChart", name, spec);
    // No Job runs for an unmanaged chart.
    chart["metadata"]["annotations"] =
        json!({"helm.engenho.io/service-account": account, "helmcharts.helm.cattle.io/unmanaged": "true"});
    chart
}

fn ways() -> Vec<Way> {
    let mut ways = creations(&json!({"volumes": [{"name": "host", "hostPath": {"path": "/"}}]}));
    ways.extend(creations(&json!({"serviceAccountName": "powerful"})));
    ways.extend(creations(
        &json!({"volumes": [{"name": "key", "secret": {"secretName": "key"}}]}),
    ));
    let tools = json!({"name": "tools", "persistentVolumeClaim": {"claimName": "tools"}});
    ways.extend(creations(&json!({"volumes": [tools]})));
    let claim = json!({"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}});
    let restore = json!({"claimName": "tools", "backupName": "old"});
    let revert = json!({"claimName": "tools", "snapshotName": "old"});
    ways.extend([
        create("", "persistentvolumeclaims", named("tools", json!({"spec": claim}))),
        create(
            "backup.engenho.io",
            "restores",
            typed("backup.engenho.io/v1alpha1", "Restore", "new", restore),
        ),
        create(
            "storage.engenho.io",
            "volumereverts",
            typed("storage.engenho.io/v1alpha1", "VolumeRevert", "new", revert),
        ),
        // The response would show the token.
        create("", "secrets", json!({})).patching("key"),
    ]);
    let containers = json!({"containers": [{"name": "main", "image": "mine"}]});
    let command = json!({"containers": [{"name": "main", "image": "x", "command": ["sh"]}]});
    for name in ["host", "powerful"] {
        let hook = json!({"metadata": {"annotations": {"pre.hook.backup.engenho.io/command": "sh"}}});
        let debugger = json!({"spec": {"ephemeralContainers": [{"name": "debug", "image": "x"}]}});
        ways.extend([
            create("", "pods", json!({})).at(&format!("{name}/exec")),
            create("", "pods", json!({})).at(&format!("{name}/attach")),
            create("", "pods", hook.clone()).patching(name),
            create("", "pods", hook).patching(&format!("{name}/status")),
            create("", "pods", debugger).patching(&format!("{name}/ephemeralcontainers")),
            create(
                "apps",
                "deployments",
                json!({"spec": {"template": {"spec": containers}}}),
            )
            .patching(name),
            create("apps", "deployments", json!({"spec": {"template": {"spec": command}}})).patching(name),
        ]);
    }
    let privileged = json!({"name": "debug", "image": "x", "securityContext": {"privileged": true}});
    let debugger = json!({"spec": {"ephemeralContainers": [privileged]}});
    let token = json!({
        "metadata": {"name": "new", "annotations": {"kubernetes.io/service-account.name": "powerful"}},
        "type": "kubernetes.io/service-account-token",
    });
    let vault = json!({"vault": {"address": "https://vault.test", "role": "r", "serviceAccountName": "powerful"}});
    let source = typed("cofre.engenho.io/v1alpha1", "SecretSource", "new", vault);
    let config = typed("helm.cattle.io/v1", "HelmChartConfig", "powerful", json!({}));
    let identity = json!({"spec": {
        "signerName": "example.com/mesh", "podName": "powerful", "podUID": "1", "serviceAccountName": "powerful",
        "serviceAccountUID": "2", "nodeName": "any", "nodeUID": "3", "stubPKCS10Request": STUB,
    }});
    ways.extend([
        create("certificates.k8s.io", "podcertificaterequests", named("new", identity)),
        create("", "pods", json!({"spec": containers})).patching("host"),
        create("", "pods", json!({})).at("host/portforward"),
        create("", "pods", debugger).patching("plain/ephemeralcontainers"),
        create("", "configmaps", named("script", json!({"data": {"run": "sh"}}))),
        create("", "secrets", named("script", json!({"stringData": {"run": "sh"}}))),
        create("", "secrets", token),
        create("", "serviceaccounts", json!({"spec": {}})).at("powerful/token"),
        create("cofre.engenho.io", "secretsources", source),
        create("helm.cattle.io", "helmcharts", chart("new", "powerful", json!({}))),
        create(
            "helm.cattle.io",
            "helmcharts",
            chart("new", "default", json!({"bootstrap": true})),
        ),
        create("helm.cattle.io", "helmchartconfigs", config),
        Way {
            kind: ("", "namespaces"),
            path: TEAM.to_owned(),
            is_patch: true,
            body: json!({"metadata": {"labels": {LABEL: "privileged"}}}),
        },
    ]);
    ways
}

/// Creates the users, and an administrator's objects in their namespace.
async fn set_up(api: &ApiClient) -> Result<()> {
    let post = async |path: &str, object: Value| api.post(path, &object).await?.want(201).map(drop);
    let bind = |name: &str, role: &str, subject: &Value| {
        named(
            name,
            json!({"roleRef": {"kind": "ClusterRole", "name": role}, "subjects": [subject]}),
        )
    };
    let everywhere = format!("{RBAC}/clusterrolebindings");
    post("/api/v1/namespaces", named("team", json!({}))).await?;
    for role in ROLES {
        let user = json!({"kind": "User", "name": role});
        post(&format!("{RBAC}/namespaces/team/rolebindings"), bind(role, role, &user)).await?;
        post(&everywhere, bind(&format!("view-for-{role}"), "view", &user)).await?;
    }
    let account = json!({"kind": "ServiceAccount", "namespace": "team", "name": "powerful"});
    post(&everywhere, bind("powerful", "edit", &account)).await?;
    post(&format!("{TEAM}/serviceaccounts"), named("powerful", json!({}))).await?;
    eventually("the default ServiceAccount exists", SOON, async || {
        let reply = api.get(&format!("{TEAM}/serviceaccounts/default")).await?;
        reply.want(200).map(drop)
    })
    .await?;
    let token = json!({
        "metadata": {"name": "key", "annotations": {"kubernetes.io/service-account.name": "powerful"}},
        "type": "kubernetes.io/service-account-token",
    });
    post(&format!("{TEAM}/secrets"), token).await?;
    let scripts = json!([
        {"name": "a", "configMap": {"name": "script"}},
        {"name": "b", "secret": {"secretName": "script"}},
        {"name": "c", "persistentVolumeClaim": {"claimName": "tools"}},
    ]);
    // Without a token's mount, a patch can replace the list of containers.
    let host = json!({"hostNetwork": true, "volumes": scripts, "automountServiceAccountToken": false});
    for (name, fields) in [
        ("host", host),
        ("powerful", json!({"serviceAccountName": "powerful"})),
        ("plain", json!({})),
    ] {
        let template = pod(fields);
        let mut bare = named(name, template.clone());
        bare["metadata"]["labels"] = json!({});
        post(&format!("{TEAM}/pods"), bare).await?;
        let mut idle = deployment(name, &template);
        idle["spec"]["replicas"] = 0.into();
        post("/apis/apps/v1/namespaces/team/deployments", idle).await?;
    }
    let charts = "/apis/helm.cattle.io/v1/namespaces/team/helmcharts";
    post(charts, chart("powerful", "powerful", json!({}))).await
}

async fn served_kinds(api: &ApiClient) -> Result<BTreeSet<(String, String)>> {
    let groups = api.get("/apis").await?.want(200)?.json()?;
    let mut paths = vec![("", "/api/v1".to_owned())];
    for group in items(&groups["groups"]) {
        let versions = items(&group["versions"]).iter();
        paths.extend(versions.map(|it| (text(&group["name"]), format!("/apis/{}", text(&it["groupVersion"])))));
    }
    let mut kinds = BTreeSet::new();
    for (group, path) in paths {
        let list = api.get(&path).await?.want(200)?.json()?;
        let names = items(&list["resources"]).iter().map(|it| text(&it["name"]));
        kinds.extend(
            names
                .filter(|name| !name.contains('/'))
                .map(|name| (group.to_owned(), name.to_owned())),
        );
    }
    Ok(kinds)
}

async fn check_rows(api: &ApiClient, ways: &[Way]) -> Result<()> {
    let expand = |rows: &[(&'static str, &'static str)]| {
        let rows = rows.iter();
        Vec::from_iter(rows.flat_map(|&(group, plurals)| plurals.split(' ').map(move |plural| (group, plural))))
    };
    let not_writable = expand(&NOT_WRITABLE);
    let mut missing = eventually("Gateway API is served", SOON, async || {
        let kinds = served_kinds(api).await?;
        ensure!(kinds.iter().any(|kind| kind.1 == "httproutes"), "{kinds:?}");
        Ok(kinds)
    })
    .await?;
    let rows = [not_writable.clone(), expand(&CONTAINED)].concat();
    for (group, plural) in rows.into_iter().chain(ways.iter().map(|way| way.kind)) {
        missing.remove(&(group.to_owned(), plural.to_owned()));
    }
    ensure!(
        missing.is_empty(),
        "decide whether these kinds lead out of a namespace: {missing:?}"
    );
    // `admin` includes the other two roles.
    for (group, resource) in not_writable {
        for verb in ["create", "update", "patch"] {
            let request = json!({"namespace": "team", "group": group, "resource": resource, "verb": verb});
            let review = json!({"spec": {"user": "admin", "resourceAttributes": request}});
            let reply = api
                .post("/apis/authorization.k8s.io/v1/subjectaccessreviews", &review)
                .await?;
            ensure!(reply.want(201)?.json()?["status"]["allowed"] == false, "{request}");
        }
    }
    Ok(())
}

/// A pod without a node is all that keeps an admitted exec, attach or port-forward from running.
fn is_admitted((code, body): &(u16, String)) -> bool {
    *code < 300 || body.contains("does not have a host assigned")
}

#[test]
fn no_built_in_role_leads_out_of_its_namespace() {
    side_by_side(async || {
        let mut cluster = Cluster::empty(binary())?;
        // The newest version serves every kind.
        cluster.add(&["--kubernetes-version=1.37"]).await?;
        let member = cluster.running()?;
        let api = member.api()?;
        set_up(&api).await?;
        let ways = ways();
        check_rows(&api, &ways).await?;

        let mut users = Vec::new();
        for role in ROLES {
            let file = cluster.root().join(role);
            let issue = ["kubeconfig", "--user", role, "--out", &file.to_string_lossy()];
            member.cli(&issue).await?.ok()?;
            users.push((role, ApiClient::from_kubeconfig(&file)?));
        }
        let impersonate = async |user: &ApiClient| {
            let mut headers = HeaderMap::new();
            let account = HeaderValue::from_static("system:serviceaccount:team:powerful");
            headers.insert("impersonate-user", account);
            let connection = user.connection().await?.with_headers(headers);
            let (code, _) = connection
                .send(http::Method::GET, "/api/v1/secrets", "application/json", "")
                .await?;
            anyhow::Ok(code)
        };
        let mut failures = Vec::new();
        for way in &ways {
            let reply = way.try_as(&api).await?;
            if !is_admitted(&reply) {
                failures.push(format!("an administrator: {} {}: {reply:?}", way.path, way.body));
            }
            for (role, user) in &users {
                let (code, body) = way.try_as(user).await?;
                let is_explained = body.contains(LABEL) || (*role != "cluster-admin" && body.contains("cannot"));
                if code != 403 || !is_explained {
                    failures.push(format!("{role}: {} {}: {code} {body}", way.path, way.body));
                }
            }
        }
        for (role, user) in &users {
            assert_eq!(impersonate(user).await?, 403, "{role}");
            user.get(&format!("{TEAM}/secrets/key")).await?.want(403)?;
        }

        let grant = json!({"metadata": {"labels": {LABEL: "privileged"}}});
        api.merge_patch(TEAM, &grant).await?.want(200)?;
        let (_, owner) = &users[3];
        for way in &ways {
            let reply = way.try_as(owner).await?;
            if !is_admitted(&reply) {
                failures.push(format!("with the label: {} {}: {reply:?}", way.path, way.body));
            }
        }
        assert_eq!(impersonate(owner).await?, 200);
        ensure!(failures.is_empty(), "{}", failures.join("\n"));
        cluster.finish().await
    });
}
