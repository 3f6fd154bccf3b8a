//! The pod proxy subresource through a worker, where request bodies and upgraded connections stream over the mesh.

use std::convert::Infallible;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_apiserver::{Body, ServeOptions, body, serve_stream};
use engenho_harness::{ApiClient, Cluster, eventually};
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::support::{SETTLED, binary, side_by_side};

const PODS: &str = "/api/v1/namespaces/default/pods";
/// A body size above the API server's own request limit.
const LONG: usize = 5 << 20;

/// Returns a local address that the API server is allowed to proxy to.
fn address() -> Option<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    let usable = |ip: &IpAddr| matches!(ip, IpAddr::V4(ip) if !ip.is_loopback() && !ip.is_link_local());
    interfaces.into_iter().map(|interface| interface.ip()).find(usable)
}

/// Responds with the length of the request body, and echoes the data of an upgraded connection.
async fn answer(mut asked: Request<Body>) -> Result<Response<Body>, Infallible> {
    if asked.headers().contains_key("upgrade") {
        let upgrade = hyper::upgrade::on(&mut asked);
        tokio::spawn(async move {
            let Ok(stream) = upgrade.await else { return };
            let (mut reader, mut writer) = tokio::io::split(hyper_util::rt::TokioIo::new(stream));
            // The copy ends when the connection closes.
            let _ = tokio::io::copy(&mut reader, &mut writer).await;
        });
        let mut response = Response::new(body::empty());
        *response.status_mut() = http::StatusCode::SWITCHING_PROTOCOLS;
        for (name, value) in [("connection", "Upgrade"), ("upgrade", "echo")] {
            response
                .headers_mut()
                .insert(name, http::HeaderValue::from_static(value));
        }
        return Ok(response);
    }
    let path = asked.uri().path().to_owned();
    let bytes = asked.into_body().collect().await.map_or(0, |all| all.to_bytes().len());
    Ok(Response::new(body::full(format!("{path} {bytes}"))))
}

async fn serve(listener: TcpListener) {
    while let Ok((stream, _)) = listener.accept().await {
        let service = tower::service_fn(answer);
        tokio::spawn(
            async move { serve_stream(stream, service, &ServeOptions::default(), CancellationToken::new()).await },
        );
    }
}

/// Creates a pod whose status reports this IP address.
async fn pod(api: &ApiClient, ip: IpAddr, port: u16) -> anyhow::Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "web"},
        "spec": {"containers": [{"name": "c", "image": "i", "ports": [{"containerPort": port}]}]}});
    eventually("the pod is created", Duration::from_secs(30), async || {
        api.post(PODS, &pod).await?.want(201).map(drop)
    })
    .await?;
    let status = json!({"status": {"phase": "Running", "podIP": ip, "podIPs": [{"ip": ip}]}});
    api.merge_patch(&format!("{PODS}/web/status"), &status)
        .await?
        .want(200)?;
    Ok(())
}

#[test]
fn pod_proxy_works_through_a_worker() {
    side_by_side(async || {
        let Some(ip) = address() else {
            eprintln!("skipped: this machine has no address but loopback");
            return Ok(());
        };
        let listener = TcpListener::bind((ip, 0)).await?;
        let port = listener.local_addr()?.port();
        tokio::spawn(serve(listener));
        let mut cluster = Cluster::found(binary()).await?;
        let shape = ["formation", "set", "--voters", "1", "--standbys", "0"];
        cluster.members[0].cli(&shape).await?.ok()?;
        cluster.grow(1).await?;
        let status = cluster.settled(SETTLED).await?;
        let worker = *status.names_of("worker").first().context("there is no worker")?;
        let api = cluster.member(worker)?.api()?;
        pod(&api, ip, port).await?;

        let proxy = format!("{PODS}/web/proxy");
        let deadline = Duration::from_secs(20);
        let path = format!("{proxy}/a");
        let sent = api.send(Method::POST, &path, "text/plain", vec![0; LONG], deadline);
        let told = sent.await?.want(200)?.text();
        ensure!(told == format!("/a {LONG}"), "{told}");
        let mut stream = api.upgrade(&format!("{proxy}/b"), "echo").await?;
        for word in [b"ping", b"pong"] {
            stream.write_all(word).await?;
            let mut echo = [0; 4];
            tokio::time::timeout(deadline, stream.read_exact(&mut echo)).await??;
            ensure!(&echo == word, "{echo:?}");
        }
        cluster.finish().await
    });
}
