//! An Ingress and a LoadBalancer Service in front of real pods.

use std::net::SocketAddr;

use anyhow::ensure;
use engenho_admin::api::GetDiagnostics;
use engenho_harness::eventually;
use engenho_harness::images::SERVER_NEXT;
use engenho_harness::web::{self, Visitors};
use serde_json::json;

use super::SOON;
use super::objects::{deployment, service, spec};
use super::world::{HostKind, World, on_hosts, with_deadline};
use crate::support::READY;

const SITE: &str = "shop.example";

#[test]
fn ingress_fails_no_request_during_changes_a_rollout_and_restarts() {
    on_hosts(&[HostKind::RunsPods], Some(1), async |world: &mut World| {
        with_deadline(steady_site(world)).await?;
        with_deadline(load_balancer(world)).await
    });
}

async fn steady_site(world: &mut World) -> anyhow::Result<()> {
    let (session, site) = (
        world.session(),
        SocketAddr::from((world.ground.host("n1")?.address, 80)),
    );
    ensure!(
        tokio::net::TcpStream::connect(site).await.is_err(),
        "port 80 is open without an Ingress"
    );
    let mut shop = spec(&["serve", "--drain-ms", "3000"]);
    shop["terminationGracePeriodSeconds"] = json!(15);
    shop["containers"][0]["readinessProbe"] = json!({"httpGet": {"path": "/healthz", "port": 80}, "periodSeconds": 1});
    session
        .apply(&[deployment("shop", 2, &shop), service("shop", "ClusterIP")])
        .await?;
    let unsupported = "--annotation nginx.ingress.kubernetes.io/limit-rate=5";
    session
        .ok(&format!(
            "create ingress shop --class engenho --rule {SITE}/*=shop:80 {unsupported}"
        ))
        .await?;
    session.ready("app=shop", 2).await?;
    eventually("the site is served, and the annotation reported", SOON, async || {
        ensure!(
            session
                .ok("events --for ingress/shop")
                .await?
                .contains("limit-rate is not supported")
        );
        ensure!(session.ok("get ingress shop").await?.contains(&site.ip().to_string()));
        web::expect(site, SITE, 200).await
    })
    .await?;

    let (visitors, api) = (Visitors::start(site, SITE), world.cluster.members[0].api()?);
    for change in 0..100 {
        let patch =
            json!({"metadata": {"annotations": {"nginx.ingress.kubernetes.io/proxy-body-size": format!("{change}m")}}});
        api.merge_patch("/apis/networking.k8s.io/v1/namespaces/default/ingresses/shop", &patch)
            .await?
            .want(200)?;
    }
    session
        .ok(&format!("set image deployment/shop main={SERVER_NEXT}"))
        .await?;
    session.ok("rollout status deployment/shop --timeout=55s").await?;
    eventually("only new pods are left", SOON, async || {
        ensure!(session.ok("get pods -l app=shop -o name").await?.lines().count() == 2);
        Ok(())
    })
    .await?;
    let metrics = engenho_admin::Client::new(world.cluster.members[0].data_dir())
        .call(&GetDiagnostics)
        .await?
        .metrics;
    ensure!(metrics.contains(r#"engenho_gateway_requests_total{code="2xx",route="Ingress/default/shop"}"#));

    let member = &mut world.cluster.members[0];
    member.stop(READY).await?;
    web::expect(site, SITE, 200).await?;
    world.cluster.restart_all().await?;
    world.cluster.kill_all().await?;
    world.cluster.restart_all().await?;
    let session = world.session();
    session
        .ok("create ingress new --class engenho --rule new.example/*=shop:80")
        .await?;
    eventually("a new route is served", SOON, async || {
        web::expect(site, "new.example", 200).await
    })
    .await?;
    visitors.stop().await?;

    session.ok("delete ingress --all").await?;
    eventually("port 80 is free again", SOON, async || {
        ensure!(tokio::net::TcpStream::connect(site).await.is_err());
        Ok(())
    })
    .await
}

async fn load_balancer(world: &World) -> anyhow::Result<()> {
    let (session, site) = (world.session(), SocketAddr::from(([192, 168, 77, 120], 80)));
    session
        .ok(&format!(
            "-n kube-system create configmap engenho-addresses --from-literal lb-pool={}",
            site.ip()
        ))
        .await?;
    session.apply(&[service("shop", "LoadBalancer")]).await?;
    eventually("the Service answers at its own address", SOON, async || {
        web::expect(site, SITE, 200).await
    })
    .await?;
    session.apply(&[service("second", "LoadBalancer")]).await?;
    eventually("the next Service is told that the pool is empty", SOON, async || {
        ensure!(
            session
                .ok("events --for service/second")
                .await?
                .contains("the pool has no free address")
        );
        Ok(())
    })
    .await
}
