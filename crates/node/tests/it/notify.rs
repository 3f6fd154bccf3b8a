//! Notifications, against a mock webhook on loopback.

use std::convert::Infallible;
use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, ensure};
use bytes::Bytes;
use engenho_harness::{Cluster, eventually};
use http::{Request, Response};
use http_body_util::{BodyExt, Empty};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::net::TcpListener;

use crate::support::{HANG, SETTLED, binary, set_config, side_by_side};

const TOKEN: &str = "s3cret-token";

/// Each notified finding as `STATUS CODE SUBJECT`, with its sender.
type Received = Arc<Mutex<Vec<(String, String)>>>;

async fn webhook() -> anyhow::Result<(SocketAddr, Received)> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?;
    let received = Received::default();
    let sink = Arc::clone(&received);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let sink = Arc::clone(&sink);
            let service = hyper::service::service_fn(move |request| receive(request, Arc::clone(&sink)));
            tokio::spawn(hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(stream), service));
        }
    });
    Ok((address, received))
}

async fn receive(request: Request<Incoming>, sink: Received) -> Result<Response<Empty<Bytes>>, Infallible> {
    let body = request.into_body().collect().await.map(|body| body.to_bytes());
    let body: Value = serde_json::from_slice(&body.unwrap_or_default()).unwrap_or_default();
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    for finding in body["findings"].as_array().into_iter().flatten() {
        let line = ["status", "code", "subject"]
            .map(|field| text(&finding[field]))
            .join(" ");
        sink.lock().push((line, text(&body["sender"])));
    }
    Ok(Response::new(Empty::new()))
}

/// Waits for a notification, and returns its sender.
async fn sender_of(received: &Received, wanted: &str) -> anyhow::Result<String> {
    eventually(wanted, HANG, async || {
        let all = received.lock().clone();
        let found = all.iter().find(|(line, _)| line == wanted);
        Ok(found.with_context(|| format!("got {all:?}"))?.1.clone())
    })
    .await
}

#[test]
fn dead_members_and_the_lost_quorum_are_each_sent_once_and_resolved() {
    side_by_side(async || {
        let (address, received) = webhook().await?;
        let mut cluster = Cluster::start(binary(), 3).await?;
        cluster.settled(SETTLED).await?;
        set_config(cluster.running()?, &[&format!("notify=http://{address}/{TOKEN}")]).await?;
        let tested = cluster.running()?.cli(&["notify", "test"]).await?.ok()?;
        sender_of(&received, "firing NotifyTest cluster").await?;

        let leader = cluster.leader().await?;
        cluster.member_mut(&leader)?.kill().await?;
        let first = format!("MemberDead member/{leader}");
        let sender = sender_of(&received, &format!("firing {first}")).await?;
        let last = cluster.members.iter().find(|it| it.is_running() && it.name != sender);
        let ledger = last.context("no third member")?.data_dir().join("notifications.json");
        eventually("the third member has the record", HANG, async || {
            ensure!(fs::read_to_string(&ledger)?.contains(&first));
            Ok(())
        })
        .await?;

        cluster.member_mut(&sender)?.kill().await?;
        let findings = [
            first,
            format!("MemberDead member/{sender}"),
            "QuorumLost cluster".to_owned(),
        ];
        for finding in &findings {
            sender_of(&received, &format!("firing {finding}")).await?;
        }
        for name in [&leader, &sender] {
            cluster.member_mut(name)?.up()?;
        }
        for finding in &findings {
            sender_of(&received, &format!("resolved {finding}")).await?;
            let all = received.lock().clone();
            ensure!(
                all.iter().filter(|(line, _)| line.ends_with(finding)).count() == 2,
                "{all:?}"
            );
        }

        let settings = cluster.running()?.cli(&["config", "get", "-o", "json"]).await?.ok()?;
        let shown = [tested, settings, cluster.tails(10_000)].concat();
        ensure!(!shown.contains(TOKEN), "{shown}");
        cluster.finish().await
    });
}
