//! `examples/shop` on three hosts: its entrance, who reaches whom, its traffic policies and its supervisor.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Result, ensure};
use engenho_harness::{eventually, run};
use futures_util::future::try_join_all;
use serde_json::{Value, json};

use super::session::{Session, text};
use super::wasm::has_handlers;
use super::world::{HostKind, Parts, World, on_hosts};
use super::{SOON, encryption};
use crate::attest::{assert_contains, cli, console};

const MEMBERS: [&str; 4] = ["web", "catalog", "cart", "payment"];
const SHOP: &str = "/apis/caixa.engenho.io/v1alpha1/namespaces/default/aplicacoes/shop";

async fn pod_of(session: &Session<'_>, member: &str) -> Result<Value> {
    let pods = session.pods(&format!("caixa.engenho.io/name={member}")).await?;
    pods.into_iter()
        .find(|pod| pod["status"]["phase"] == "Running")
        .ok_or_else(|| anyhow::anyhow!("{member} has no pod"))
}

/// Runs the shop's client in a member's pod.
async fn call(session: &Session<'_>, from: &str, request: &str) -> Result<String> {
    let container = if from == "catalog" { "-c client " } else { "" };
    session
        .ok(&format!(
            "exec {} {container}-- /shop {request}",
            text(&pod_of(session, from).await?, "/metadata/name")?
        ))
        .await
}

async fn until(session: &Session<'_>, from: &str, request: &str, expected: &str) -> Result<()> {
    eventually(request, SOON, async || {
        let printed = call(session, from, request).await?;
        ensure!(printed.starts_with(expected), "{printed}");
        Ok(())
    })
    .await
}

async fn change(session: &Session<'_>, pointer: &str, value: Value, reason: &str) -> Result<Value> {
    session
        .ok(&format!(
            "patch aplicacao shop --type json -p {}",
            json!([{"op": "replace", "path": pointer, "value": value}])
        ))
        .await?;
    eventually(reason, SOON, async || {
        let shop = session.get(SHOP).await?;
        let ready = &shop["status"]["conditions"][0];
        ensure!(
            ready["reason"] == reason && ready["observedGeneration"] == shop["metadata"]["generation"],
            "{ready}"
        );
        Ok(shop["status"]["contratos"].clone())
    })
    .await
}

/// Waits until exactly these connections work, to a Service (`a>b`) or to a pod's address (`a>>b`). Others must time out.
async fn matrix(session: &Session<'_>, expected: &str) -> Result<()> {
    let all = || MEMBERS.into_iter().chain(["outsider"]);
    let row = async |from| {
        let (mut edges, mut request) = (Vec::new(), "GET".to_owned());
        for to in all().filter(|to| *to != from) {
            edges.extend([format!("{from}>{to}"), format!("{from}>>{to}")]);
            request += &format!(
                " {to}:8080/x {}:8080/x",
                text(&pod_of(session, to).await?, "/status/podIP")?
            );
        }
        let printed = call(session, from, &request).await?;
        anyhow::Ok(Vec::from_iter(
            edges
                .into_iter()
                .zip(printed.lines())
                .filter(|(_, line)| !line.contains("timed out"))
                .map(|(edge, line)| format!("{edge}:{line:.3}")),
        ))
    };
    eventually("the matrix equals the contracts", SOON, async || {
        let found: BTreeSet<String> = try_join_all(all().map(&row)).await?.into_iter().flatten().collect();
        ensure!(found == expected.split(' ').map(str::to_owned).collect(), "{found:?}");
        Ok(())
    })
    .await
}

async fn entrance(world: &World, expected: &str) -> Result<()> {
    let _ = rustls::crypto::ring::default_provider().install_default();
    let client = reqwest::Client::builder().no_proxy().build()?;
    eventually("the entrance responds", SOON, async || {
        let url = format!(
            "http://{}/",
            text(&world.session().get(SHOP).await?, "/status/address")?
        );
        let body = client
            .get(url)
            .header("host", "shop.example.org")
            .send()
            .await?
            .text()
            .await?;
        ensure!(body.trim() == expected, "{body}");
        Ok(())
    })
    .await
}

async fn start(world: &World) -> Result<()> {
    let (session, archive) = (world.session(), world.cluster.root().join("shop.tar"));
    let examples = Path::new(&std::env::var("CARGO_MANIFEST_DIR")?).join("../../examples");
    let mut build = tokio::process::Command::new(examples.join("build-image.sh"));
    build.arg(&archive).arg("shop");
    run(build, SOON).await?.ok()?;
    for image in [
        archive.display().to_string(),
        format!("{}/shop/catalog.wat --tag localhost/catalog:1", examples.display()),
    ] {
        cli(world.cluster.member("n3")?, &format!("image import {image}"))
            .await?
            .ok()?;
    }
    let file = std::fs::read_to_string(examples.join("shop/shop.yaml"))?;
    let mut objects: Vec<Value> = file
        .split("---\n")
        .map(|part| engenho_yaml::decode(part.as_bytes()).unwrap().value)
        .collect();
    if !has_handlers() {
        objects[3]["spec"] = json!({"image": "localhost/shop:1", "args": ["catalog"]});
    }
    // Calls within a node, between nodes, and from a member of the class node.
    for (object, node) in objects[2..].iter_mut().zip(["n2", "n2", "n3", "n1"]) {
        object["spec"]["template"]["spec"]["nodeSelector"] = json!({"kubernetes.io/hostname": node});
    }
    objects.push(json!({"apiVersion": objects[0]["apiVersion"], "kind": "Servico", "metadata": {"name": "outsider"}, "spec": {"image": "localhost/shop:1", "args": ["outsider"]}}));
    session.apply(&objects).await?;
    let ready = session.ok("wait --for=condition=Ready caixa --all --timeout=60s").await;
    ensure!(ready.is_ok(), "{}", session.ok("get caixa,pods -o wide").await?);
    // The catalog has no client of its own. This container stays busy with calls that time out.
    let catalog = pod_of(&session, "catalog").await?;
    session
        .ok(&format!(
            "debug {} -c client --image localhost/shop:1 --profile restricted -- /shop GET{}",
            text(&catalog, "/metadata/name")?,
            " web:8080".repeat(300)
        ))
        .await?;
    entrance(world, "web (200 catalog) (200 cart (200 catalog) (200 payment))").await
}

async fn contracts(session: &Session<'_>) -> Result<()> {
    matrix(
        session,
        "web>catalog:403 web>cart:403 cart>catalog:403 cart>payment:403",
    )
    .await?;
    let paths = "GET payment:8080/charge payment:8080/charge/../admin catalog:8080/products/1/x";
    until(
        session,
        "cart",
        paths,
        "200 payment\n403 no contract allows this request\n403",
    )
    .await?;
    let message = json!({"de": "payment", "para": "web", "wit": "nats:pub-sub", "subject": "paid"});
    let reports = change(session, "/spec/contratos/2", message, "PartlyEnforced").await?;
    ensure!(
        reports[2]["notEnforced"]["subject"].is_string() && reports[3]["enforced"]["rateLimit"].is_string(),
        "{reports}"
    );
    matrix(
        session,
        "web>catalog:403 web>cart:403 cart>payment:403 payment>web:200 payment>>web:200",
    )
    .await
}

async fn policies(world: &World) -> Result<()> {
    let (session, charge) = (&world.session(), "payment:8080/charge");
    let set = async |policies| change(session, "/spec/politicas", policies, "PartlyEnforced").await;
    set(json!({"timeout": "1s", "retries": 2})).await?;
    until(
        session,
        "cart",
        &format!("GET {charge} {charge}?fail=2 {charge}?fail=3"),
        "200 payment\n200 payment\n500",
    )
    .await?;
    until(
        session,
        "cart",
        &format!("POST {charge} {charge}?fail=1"),
        "200 payment\n500",
    )
    .await?;
    until(session, "cart", &format!("GET {charge}?delay=1900"), "504").await?;

    set(json!({"circuitBreaker": {"maxFailures": 2, "window": "3s"}})).await?;
    let failing = format!("GET {charge} {charge}?fail=99 {charge}?fail=99 {charge}");
    until(
        session,
        "cart",
        &failing,
        "200 payment\n500 payment failed\n500 payment failed\n503 the circuit breaker is open",
    )
    .await?;
    until(session, "cart", &format!("GET {charge}"), "200").await?;

    set(json!({"rateLimit": "2/h"})).await?;
    until(session, "cart", &format!("GET {charge}"), "429").await?;
    entrance(world, "the rate limit is exceeded").await?;

    let reports = change(
        session,
        "/spec/politicas",
        json!({"mtlsRequired": true}),
        "ContractClosed",
    )
    .await?;
    assert_contains(text(&reports, "/3/closed")?, "engenho config set pod-encryption on");
    until(session, "cart", &format!("GET {charge}"), "connection timed out").await?;
    set(json!({})).await.map(drop)
}

async fn supervisor(session: &Session<'_>) -> Result<()> {
    let names = async || {
        anyhow::Ok(
            [pod_of(session, "payment").await?, pod_of(session, "cart").await?]
                .map(|pod| pod["metadata"]["name"].clone()),
        )
    };
    for (lost, restarts) in [(1, 1), (0, 2)] {
        let before = names().await?;
        session.ok(&format!("delete pod {}", text(&before[lost], "")?)).await?;
        session
            .ok(&format!(
                "wait supervisor/checkout --for=jsonpath={{.status.restarts}}={restarts}"
            ))
            .await?;
        session
            .ok("wait supervisor/checkout --for=condition=Ready --timeout=60s")
            .await?;
        let after = names().await?;
        ensure!(
            after[1] != before[1] && (after[0] != before[0]) == (lost == 0),
            "{before:?} {after:?}"
        );
    }
    until(session, "cart", "GET payment:8080/charge", "200").await
}

async fn encrypted(world: &World) -> Result<()> {
    encryption::set(world, "on").await?;
    let session = &world.session();
    let reports = change(
        session,
        "/spec/politicas",
        json!({"mtlsRequired": true}),
        "PartlyEnforced",
    )
    .await?;
    assert_contains(text(&reports, "/3/enforced/mtlsRequired")?, "WireGuard");
    until(session, "cart", "GET payment:8080/charge", "200").await
}

#[test]
fn shop_example_enforces_its_contracts() {
    on_hosts(
        &[HostKind::RunsPods, HostKind::RunsPods, HostKind::IsNode],
        Some(1),
        async |world: &mut World| {
            encryption::set(world, "off").await?;
            start(world).await?;
            let (mut parts, session) = (Parts::default(), world.session());
            if console::has_browser() {
                parts
                    .run(
                        "console",
                        console::browse(world.cluster.member("n1")?, "shop", json!({})),
                    )
                    .await;
            }
            parts.run("contracts", contracts(&session)).await;
            parts.run("policies", policies(world)).await;
            parts.run("supervisor", supervisor(&session)).await;
            parts.run("encryption", encrypted(world)).await;
            let session = world.session();
            session.ok("delete aplicacao shop").await?;
            parts
                .run("deletion", until(&session, "outsider", "GET payment:8080/x", "200"))
                .await;
            parts.end()
        },
    );
}
