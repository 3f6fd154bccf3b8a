//! Restore of the data of claims and files from a moment in the past.
//!
//! The command only chooses the data, and creates and watches Restore objects with its user's rights. The nodes transfer
//! the data and the leader replaces the claims, so the command runs anywhere and can be repeated.

mod choice;
pub mod errors;
pub mod files;
mod plan;
mod run;

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use engenho_client::{Client, Payload, Selector};
use engenho_volume_backup::restore::request::{self, Sources};
pub use engenho_volume_backup::restore::request::{Origin, Source};
use http::Method;
use serde_json::Value;

pub use self::plan::{Action, ClaimPlan, Plan};

/// It exceeds the time for which a member waits for a repository.
const REQUEST_DEADLINE: Duration = Duration::from_secs(70);

/// The claims to restore.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// The namespace in which they were.
    pub namespace: String,
    /// The namespace that gets them.
    pub target: String,
    /// The PersistentVolumeClaims as they were then.
    pub claims: Vec<Value>,
    /// The time of the data in Unix milliseconds; `None` for the newest.
    pub at_ms: Option<u64>,
    /// True if the user has named the time. Otherwise it is that of the newest recovery point.
    pub is_time_named: bool,
    /// The creation of the namespace, if it has no data of an earlier one of its name; else 0.
    pub founded_ms: u64,
    /// The time that undoes this restore.
    pub began_ms: u64,
}

/// Chooses the data of each claim. It changes nothing.
pub async fn plan(client: &Client, request: Request) -> Result<Plan> {
    if request.claims.is_empty() {
        return Ok(Plan::default());
    }
    let sources = sources(client, &request.namespace).await?;
    ensure!(
        sources.is_administrator || request.target == request.namespace,
        "only a cluster administrator can restore data into another namespace: leave out --as"
    );
    let target = &request.target;
    let present = plan::Present {
        claims: list(client, &core_path(target, "persistentvolumeclaims")).await?,
        pods: list(client, &core_path(target, "pods")).await?,
        restores: list(client, &request::path(target)).await?,
    };
    plan::decide(&request, &sources, &present)
}

fn core_path(namespace: &str, plural: &str) -> String {
    format!("/api/v1/namespaces/{namespace}/{plural}")
}

/// Awaits a request for a limited time. `action` completes "failed to".
async fn call<T>(action: &str, request: impl Future<Output = engenho_client::Result<T>>) -> Result<T> {
    let result = tokio::time::timeout(REQUEST_DEADLINE, Box::pin(request)).await;
    let result = result.with_context(|| format!("failed to {action} in time: check `engenho status`"))?;
    result.map_err(|error| errors::failure(action, &error))
}

async fn list(client: &Client, path: &str) -> Result<Vec<Value>> {
    let action = format!("list the {}", path.rsplit('/').next().unwrap_or_default());
    call(&action, client.dynamic(path).list(&Selector::all())).await
}

async fn sources(client: &Client, namespace: &str) -> Result<Sources> {
    let path = format!("{}/{}", request::path(namespace), request::SOURCES);
    let query = client.request(Method::POST, &path, Some(Payload::Json("{}".to_owned())));
    let reply = call("look for backups and kept data", query).await?;
    serde_json::from_slice(&reply).context("failed to decode the list of backups: use the cluster's release")
}
