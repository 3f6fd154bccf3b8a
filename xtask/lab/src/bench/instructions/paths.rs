//! The operations whose instructions are counted. A count includes what the controllers do in response.

use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{ApiClient, Connection, Lines, eventually_every, prepare};
use hyper::Method;
use serde_json::{Value, json};

use super::counter::Counter;
use crate::bench::api::versus::fan_out::Watchers;
use crate::bench::api::versus::loads::{self, CONFIG_MAPS, CRDS, JSON, PODS, PROTOBUF, WIDGETS, send};
use crate::bench::control::deployment;
use crate::bench::gateway::{GATEWAY_API, route};

/// The member's flags.
pub(crate) const FLAGS: [&str; 3] = ["--no-discovery", "--fake-nodes=5", "--fake-ready-after-ms=0"];

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/rollout/deployments";
const ROUTES: usize = 200;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_secs(300);

/// Counts all paths.
pub(crate) async fn run(counter: &mut Counter, api: &ApiClient) -> anyhow::Result<()> {
    // The member is several times faster until the count starts.
    set_up(api).await?;
    counter.start().await?;
    let connection = api.connection().await?;
    Box::pin(routes(counter, api, &connection)).await?;
    Box::pin(rollouts(counter, api, &connection)).await?;
    Box::pin(creates(counter, &connection)).await?;
    Box::pin(reads(counter, &connection)).await?;
    Box::pin(updates(counter, &connection)).await?;
    let watchers = Watchers::start(api, JSON, "fanjs").await?;
    let write = async |number| watchers.write(connection.clone(), number).await;
    counter.count("write-to-200-watchers", 30, write).await
}

async fn set_up(api: &ApiClient) -> anyhow::Result<()> {
    prepare(api, "rollout").await?;
    let site = json!({"name": "site"});
    let listeners = json!([{"name": "http", "protocol": "HTTP", "port": 8080}]);
    let gateway = json!({
        "apiVersion": "gateway.networking.k8s.io/v1", "kind": "Gateway", "metadata": site,
        "spec": {"gatewayClassName": "engenho", "listeners": listeners},
    });
    let service = json!({"metadata": site, "spec": {"ports": [{"port": 80}]}});
    api.post(CRDS, &loads::widget_crd()).await?.want(201)?;
    for kind in ["gateways", "httproutes"] {
        let is_served = async || api.get(&format!("{GATEWAY_API}/{kind}")).await?.want(200);
        eventually_every("the Gateway API is served", DEADLINE, POLL_INTERVAL, is_served).await?;
    }
    api.post("/api/v1/namespaces/default/services", &service)
        .await?
        .want(201)?;
    api.post(&format!("{GATEWAY_API}/gateways"), &gateway)
        .await?
        .want(201)?;
    let path = format!("{GATEWAY_API}/httproutes");
    for number in 0..ROUTES {
        let route = route(&format!("r{number}"), &format!("r{number}.example"));
        api.post(&path, &route).await?.want(201)?;
    }
    eventually_every("every route has a status", DEADLINE, POLL_INTERVAL, async || {
        let list = api.get(&path).await?.want(200)?.json()?;
        let mut routes = list["items"].as_array().into_iter().flatten();
        ensure!(routes.all(|route| route["status"]["parents"][0].is_object()));
        Ok(())
    })
    .await
}

async fn routes(counter: &mut Counter, api: &ApiClient, connection: &Connection) -> anyhow::Result<()> {
    let path = format!("{GATEWAY_API}/httproutes");
    let mut events = api
        .lines(&format!("{path}?watch=1&fieldSelector=metadata.name%3Dr0"))
        .await?;
    let change = async |number: usize| {
        let patch = json!({"spec": {"hostnames": [format!("change{number}.example")]}}).to_string();
        let kind = "application/merge-patch+json";
        send(connection.clone(), Method::PATCH, format!("{path}/r0"), kind, patch).await?;
        until(&mut events, |route| {
            route["status"]["parents"][0]["conditions"][0]["observedGeneration"] == number + 2
        })
        .await
    };
    counter.count("change-one-of-200-routes", 10, change).await
}

async fn rollouts(counter: &mut Counter, api: &ApiClient, connection: &Connection) -> anyhow::Result<()> {
    let mut events = api.lines(&format!("{DEPLOYMENTS}?watch=1")).await?;
    let roll_out = async |number: usize| {
        let created = deployment(number.try_into()?, 1);
        post(connection, DEPLOYMENTS, created.to_string()).await?;
        until(&mut events, |found| {
            found["metadata"]["name"] == created["metadata"]["name"] && found["status"]["availableReplicas"] == 1
        })
        .await
    };
    counter.count("roll-out-one-pod", 8, roll_out).await
}

async fn creates(counter: &mut Counter, connection: &Connection) -> anyhow::Result<()> {
    let config_map = async |number| post(connection, CONFIG_MAPS, loads::config_map(&format!("c{number}"))).await;
    counter.count("create-config-map", 150, config_map).await?;
    let widget = async |number| post(connection, WIDGETS, loads::widget(number)).await;
    counter.count("create-custom-resource", 150, widget).await?;
    let pod = async |number| post(connection, PODS, loads::pod(number, "web")).await;
    counter.count("create-pod", 100, pod).await
}

/// Reads the 500 pods of [`creates`].
async fn reads(counter: &mut Counter, connection: &Connection) -> anyhow::Result<()> {
    let paths = [
        ("get-pod", 500, JSON, "/p0"),
        ("list-500-pods-in-json", 10, JSON, ""),
        ("list-500-pods-in-protobuf", 5, PROTOBUF, ""),
        ("list-pods-by-label", 300, JSON, "?labelSelector=app%3Da0"),
        ("list-pods-by-node", 300, JSON, "?fieldSelector=spec.nodeName%3Dn0"),
    ];
    for (name, operations, accept, suffix) in paths {
        let path = format!("{PODS}{suffix}");
        let get = async |_| {
            send(
                connection.accepting(accept),
                Method::GET,
                path.clone(),
                JSON,
                String::new(),
            )
            .await
        };
        counter.count(name, operations, get).await?;
    }
    Ok(())
}

async fn updates(counter: &mut Counter, connection: &Connection) -> anyhow::Result<()> {
    let patch = async |number| {
        let (path, patch) = (format!("{PODS}/p{number}"), r#"{"metadata":{"labels":{"seen":"yes"}}}"#);
        let kind = "application/strategic-merge-patch+json";
        send(connection.clone(), Method::PATCH, path, kind, patch.to_owned()).await
    };
    counter.count("patch-pod", 60, patch).await?;
    let apply = async |number| {
        let path = format!("{PODS}/p{number}?fieldManager=load&force=true");
        let kind = "application/apply-patch+yaml";
        send(connection.clone(), Method::PATCH, path, kind, loads::pod(number, "api")).await
    };
    counter.count("apply-pod", 60, apply).await
}

async fn post(connection: &Connection, path: &str, body: String) -> anyhow::Result<()> {
    send(connection.clone(), Method::POST, path.to_owned(), JSON, body).await
}

/// Waits for an event whose object is `wanted`. Polling would add requests to the count.
async fn until(events: &mut Lines, wanted: impl Fn(&Value) -> bool) -> anyhow::Result<()> {
    while !wanted(&events.next(DEADLINE).await?.context("the watch ended")?["object"]) {}
    Ok(())
}
