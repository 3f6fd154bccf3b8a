//! The console's connection to the cluster. When its member fails, it moves to another control member.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use engenho_admin::REQUEST_BYTES_MAX;
use engenho_client::KubeContext;
use futures_util::StreamExt;
use futures_util::future::select_ok;
use http::{Request, Response, StatusCode, Uri, header};
use http_body_util::{BodyExt, BodyStream, Limited, StreamBody};
use hyper::body::Incoming;
use kube::{Client, Config};
use serde_json::Value;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::Body;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
/// The members are listed at every fifth check.
const CHECKS_PER_LISTING: u64 = 5;

pub(crate) struct Upstream {
    context: KubeContext,
    current: watch::Sender<Client>,
}

async fn readiness(client: &Client) -> Result<StatusCode> {
    Ok(timeout(
        CHECK_TIMEOUT,
        client.send(Request::get("/readyz").body(Vec::new().into())?),
    )
    .await??
    .status())
}

/// Returns the API URLs of the control members. A member of another class must not get the user's token.
async fn members(client: &Client) -> Result<Vec<Uri>> {
    let status: Value = timeout(
        CHECK_TIMEOUT,
        client.request(Request::get("/engenho/v1/status").body(Vec::new())?),
    )
    .await??;
    let all = status["members"].as_array().into_iter().flatten();
    let control =
        all.filter(|member| member["class"] == "control" && member["state"] != "left" && member["state"] != "expelled");
    Ok(control
        .filter_map(|member| {
            member["api"]
                .as_str()
                .filter(|url| url.starts_with("https://"))?
                .parse()
                .ok()
        })
        .collect())
}

impl Upstream {
    pub(crate) async fn connect(context: KubeContext) -> Result<Self> {
        let config = context.load().await?;
        let (server, client) = (config.cluster_url.clone(), Client::try_from(config)?);
        let status = readiness(&client)
            .await
            .map_err(|error| anyhow!("failed to reach {server}: {}", error.root_cause()))?;
        ensure!(
            status != StatusCode::UNAUTHORIZED,
            "{server} refused the credentials in {}",
            context.path.display()
        );
        Ok(Self {
            context,
            current: watch::Sender::new(client),
        })
    }

    /// Returns the namespace of the kubeconfig's context.
    pub(crate) fn namespace(&self) -> String {
        self.current.borrow().default_namespace().to_owned()
    }

    /// Checks the current member, and replaces it when it fails. Never returns.
    pub(crate) async fn follow(&self) {
        let mut known = Vec::new();
        for check in 0_u64.. {
            let client = self.current.borrow().clone();
            let status = readiness(&client).await.ok();
            if status != Some(StatusCode::OK) {
                // Without a quorum no member is ready, but one that answers can still show why.
                let other = match self.find(&known, true).await {
                    Err(_) if status.is_none() => self.find(&known, false).await,
                    other => other,
                };
                if let Ok(other) = other {
                    self.current.send_replace(other);
                }
            } else if check.is_multiple_of(CHECKS_PER_LISTING) {
                known = members(&client).await.unwrap_or(known);
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Returns a client of the first member that answers. The kubeconfig is read again, because it may have been renewed.
    async fn find(&self, members: &[Uri], must_be_ready: bool) -> Result<Client> {
        let config = self.context.load().await?;
        let mut attempts = Vec::new();
        for url in members.iter().chain([&config.cluster_url]) {
            let mut config: Config = config.clone();
            config.cluster_url = url.clone();
            attempts.push(Box::pin(async move {
                let client = Client::try_from(config)?;
                ensure!(readiness(&client).await? == StatusCode::OK || !must_be_ready);
                Ok(client)
            }));
        }
        Ok(select_ok(attempts).await?.0)
    }

    /// Forwards a request. The response ends when the member is replaced, so that the page asks again.
    pub(crate) async fn forward(&self, request: Request<Incoming>) -> Result<Response<Body>> {
        let mut current = self.current.subscribe();
        let (client, (head, body)) = (current.borrow().clone(), request.into_parts());
        let body = Limited::new(body, REQUEST_BYTES_MAX)
            .collect()
            .await
            .map_err(anyhow::Error::from_boxed)?
            .to_bytes();
        let mut outgoing = Request::builder()
            .method(head.method)
            .uri(head.uri.path_and_query().context("no path")?.clone());
        if let Some(accept) = head.headers.get(header::ACCEPT) {
            outgoing = outgoing.header(header::ACCEPT, accept);
        }
        let outgoing = outgoing.body(body.into())?;
        let (head, body) = tokio::select! {
            response = client.send(outgoing) => response?.into_parts(),
            _ = current.changed() => return Err(anyhow!("timed out")),
        };
        let frames = BodyStream::new(body).take_until(async move { current.changed().await });
        Ok(crate::response(
            head.status,
            "text/plain; charset=utf-8",
            StreamBody::new(frames).boxed_unsync(),
        ))
    }
}
