//! The loads of the comparison, in the order in which they run on one cluster.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{Connection, POLL_INTERVAL, eventually_every};
use http_body_util::BodyExt;
use hyper::Method;
use regex::bytes::Regex;
use serde_json::{Value, json};

use super::fan_out;
use super::meter::Meter;

pub(crate) const JSON: &str = "application/json";
pub(crate) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

pub(crate) const CONFIG_MAPS: &str = "/api/v1/namespaces/default/configmaps";
pub(crate) const PODS: &str = "/api/v1/namespaces/default/pods";
pub(crate) const WIDGETS: &str = "/apis/load.test/v1/namespaces/default/widgets";
pub(crate) const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const POD_COUNT: usize = 10_000;
const PAGE: usize = 500;

/// The inputs of the optional loads.
pub(crate) struct Inputs {
    go_clients: Option<PathBuf>,
    crds: Arc<[String]>,
}

impl Inputs {
    pub(crate) fn read(go_clients: Option<&Path>, crds: Option<&Path>) -> anyhow::Result<Self> {
        let mut files = Vec::new();
        if let Some(dir) = crds {
            for entry in std::fs::read_dir(dir).with_context(|| format!("failed to read {}", dir.display()))? {
                files.push(entry?.path());
            }
            ensure!(!files.is_empty(), "{} has no files", dir.display());
        }
        files.sort();
        let read = |path: &PathBuf| anyhow::Ok(engenho_yaml::decode(&std::fs::read(path)?)?.value.to_string());
        let crds = files
            .iter()
            .map(|path| read(path).with_context(|| format!("failed to read {}", path.display())));
        Ok(Self {
            go_clients: go_clients.map(Path::to_owned),
            crds: crds.collect::<anyhow::Result<_>>()?,
        })
    }
}

/// Runs all loads.
pub(crate) async fn run(meter: &mut Meter, kubeconfig: &Path, inputs: &Inputs) -> anyhow::Result<()> {
    meter.memory("idle")?;
    meter.client.post(CRDS, &widget_crd()).await?.want(201)?;
    let post = |path: &'static str, object: fn(usize) -> String| {
        move |connection, number| send(connection, Method::POST, path.to_owned(), JSON, object(number))
    };
    let single = post(CONFIG_MAPS, |number| config_map(&format!("s{number}")));
    meter.load("create ConfigMaps, 1 client", (500, 1), single).await?;
    let many = post(CONFIG_MAPS, |number| config_map(&format!("c{number}")));
    meter.load("create ConfigMaps", (5_000, 64), many).await?;
    meter
        .load("create pods", (POD_COUNT, 64), post(PODS, |number| pod(number, "web")))
        .await?;
    tokio::time::sleep(Duration::from_secs(2)).await;
    reads(meter).await?;

    let patch = |connection, number| {
        let (kind, patch) = (
            "application/strategic-merge-patch+json",
            r#"{"metadata":{"labels":{"seen":"yes"}}}"#,
        );
        send(
            connection,
            Method::PATCH,
            format!("{PODS}/p{number}"),
            kind,
            patch.to_owned(),
        )
    };
    meter.load("patch pods", (2_000, 64), patch).await?;
    let apply = |connection, number| {
        let path = format!("{PODS}/p{number}?fieldManager=load&force=true");
        send(
            connection,
            Method::PATCH,
            path,
            "application/apply-patch+yaml",
            pod(number, "api"),
        )
    };
    meter.load("apply pods", (2_000, 64), apply).await?;
    meter
        .load("create custom resources", (3_000, 64), post(WIDGETS, widget))
        .await?;
    fan_out::run(meter, "write to 200 watchers", JSON, "fanjs").await?;
    fan_out::run(meter, "write to 200 protobuf watchers", PROTOBUF, "fanpb").await?;
    meter.memory("after the loads")?;

    if let Some(program) = inputs.go_clients.clone() {
        let kubeconfig = kubeconfig.to_owned();
        let sync = move |_, _| sync_informer(program.clone(), kubeconfig.clone());
        meter.load("sync a client-go informer", (5, 1), sync).await?;
    }
    if !inputs.crds.is_empty() {
        with_crds(meter, Arc::clone(&inputs.crds)).await?;
    }
    Ok(())
}

async fn reads(meter: &mut Meter) -> anyhow::Result<()> {
    let all = |_| PODS.to_owned();
    meter
        .load(
            "get a pod",
            (5_000, 64),
            get(JSON, |number| format!("{PODS}/p{number}")),
        )
        .await?;
    meter.load("list in JSON", (10, 1), get(JSON, all)).await?;
    meter.load("list in protobuf", (10, 1), get(PROTOBUF, all)).await?;
    meter.load("list as a Table", (5, 1), get(TABLE, all)).await?;
    let by_label = get(JSON, |number| format!("{PODS}?labelSelector=app%3Da{number}"));
    meter.load("list by label", (100, 2), by_label).await?;
    let by_node = get(JSON, |number| {
        format!("/api/v1/pods?fieldSelector=spec.nodeName%3Dn{number}")
    });
    meter.load("list by node", (100, 2), by_node).await?;
    // A continue token is base64 of JSON that starts with its version.
    let token = Regex::new("eyJ[A-Za-z0-9_-]{40,}")?;
    let paged = move |connection: Connection, _| list_in_pages(connection.accepting(PROTOBUF), token.clone());
    meter.load("list in protobuf pages of 500", (10, 1), paged).await
}

async fn with_crds(meter: &mut Meter, crds: Arc<[String]>) -> anyhow::Result<()> {
    let count = crds.len();
    let create =
        move |connection, number: usize| send(connection, Method::POST, CRDS.to_owned(), JSON, crds[number].clone());
    meter.load("create CRDs", (count, 4), create).await?;
    eventually_every(
        "all CRDs are established",
        Duration::from_secs(300),
        POLL_INTERVAL,
        async || {
            let list: Value = serde_json::from_slice(&meter.client.get_accepting(CRDS, JSON).await?)?;
            let is_established = |crd: &Value| {
                let mut conditions = crd["status"]["conditions"].as_array().into_iter().flatten();
                conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
            };
            ensure!(
                list["items"]
                    .as_array()
                    .is_some_and(|crds| crds.iter().all(is_established))
            );
            Ok(())
        },
    )
    .await?;
    tokio::time::sleep(Duration::from_secs(10)).await;
    meter
        .load(
            "discovery with the CRDs",
            (500, 4),
            get(DISCOVERY, |_| "/apis".to_owned()),
        )
        .await?;
    meter
        .load("list the CRDs", (5, 1), get(JSON, |_| CRDS.to_owned()))
        .await?;
    meter.memory("with the CRDs")
}

/// Sends a request and reads the response. Fails unless it succeeds.
pub(crate) async fn send(
    connection: Connection,
    method: Method,
    path: String,
    kind: &str,
    body: String,
) -> anyhow::Result<()> {
    let mut response = connection.begin(method.clone(), &path, kind, body).await?;
    let status = response.status().as_u16();
    if !matches!(status, 200 | 201) {
        let body = response.into_body().collect().await?.to_bytes();
        anyhow::bail!(
            "{method} {path} returned status {status}: {}",
            String::from_utf8_lossy(&body)
        );
    }
    while response.frame().await.transpose()?.is_some() {}
    Ok(())
}

type Sending = futures_util::future::BoxFuture<'static, anyhow::Result<()>>;

fn get(accept: &'static str, path: fn(usize) -> String) -> impl Fn(Connection, usize) -> Sending {
    move |connection, number| {
        Box::pin(send(
            connection.accepting(accept),
            Method::GET,
            path(number),
            JSON,
            String::new(),
        ))
    }
}

async fn list_in_pages(connection: Connection, token: Regex) -> anyhow::Result<()> {
    let mut next = String::new();
    for page in 1..=POD_COUNT / PAGE {
        let path = format!("{PODS}?limit={PAGE}&continue={next}");
        let response = connection.begin(Method::GET, &path, JSON, "").await?;
        ensure!(
            response.status() == 200,
            "GET {path} returned status {}",
            response.status()
        );
        let body = response.into_body().collect().await?.to_bytes();
        // The list's metadata comes first. The token follows its length, which is one byte.
        let found = token.find(&body[..body.len().min(256)]).map(|found| found.start());
        ensure!(
            found.is_some() == (page < POD_COUNT / PAGE),
            "page {page} has the wrong continue token"
        );
        next = found.map_or_else(String::new, |at| {
            String::from_utf8_lossy(&body[at..][..body[at - 1].into()]).into()
        });
    }
    Ok(())
}

async fn sync_informer(program: PathBuf, kubeconfig: PathBuf) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(program);
    command.arg("sync-pods").env("KUBECONFIG", kubeconfig);
    let printed = engenho_harness::run(command, Duration::from_secs(120)).await?.ok()?;
    ensure!(
        printed.trim() == POD_COUNT.to_string(),
        "the informer has {printed} pods"
    );
    Ok(())
}

pub(crate) fn config_map(name: &str) -> String {
    let data = "v".repeat(512);
    format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}},"data":{{"k":"{data}"}}}}"#)
}

/// Returns a pod that no scheduler picks up. It is stored as about 2 kB of JSON.
pub(crate) fn pod(number: usize, tier: &str) -> String {
    const SPEC: &str = concat!(
        r#"{"schedulerName":"nobody","containers":[{"name":"app","image":"example.test/app:1","#,
        r#""ports":[{"containerPort":8080}],"env":[{"name":"A","value":"1"},{"name":"B","value":"2"}],"#,
        r#""resources":{"requests":{"cpu":"100m","memory":"64Mi"},"limits":{"memory":"128Mi"}},"#,
        r#""readinessProbe":{"httpGet":{"path":"/ready","port":8080}}}]}"#,
    );
    let (app, note) = (number % 100, "x".repeat(200));
    let labels = format!(r#"{{"app":"a{app}","tier":"{tier}"}}"#);
    let metadata = format!(r#"{{"name":"p{number}","labels":{labels},"annotations":{{"note":"{note}"}}}}"#);
    format!(r#"{{"apiVersion":"v1","kind":"Pod","metadata":{metadata},"spec":{SPEC}}}"#)
}

pub(crate) fn widget(number: usize) -> String {
    let spec = r#"{"min":1,"tags":["a","b"]}"#;
    format!(r#"{{"apiVersion":"load.test/v1","kind":"Widget","metadata":{{"name":"w{number}"}},"spec":{spec}}}"#)
}

pub(crate) fn widget_crd() -> Value {
    let spec = json!({
        "type": "object",
        "x-kubernetes-validations": [{"rule": "self.min <= self.max"}],
        "properties": {
            "min": {"type": "integer"},
            "max": {"type": "integer", "default": 9},
            "tags": {"type": "array", "items": {"type": "string"}},
        },
    });
    let schema = json!({"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}});
    json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": "widgets.load.test"},
        "spec": {
            "group": "load.test",
            "scope": "Namespaced",
            "names": {"plural": "widgets", "kind": "Widget"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": schema}],
        },
    })
}
