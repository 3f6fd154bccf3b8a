//! The timeline of `engenho history` and of the console, and the last logs of pods.
//!
//! [`api`] has the URLs and their types. `timeline` merges the history of objects with the chain's blocks and the changes
//! of settings, and `plan` words and orders the entries. [`kinds`] resolves kubectl's names. `last_logs` asks the kubelets.

pub mod api;
mod history;
pub mod kinds;
mod last_logs;
mod plan;
mod timeline;

use std::sync::Arc;

use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use engenho_history::History;
use futures_util::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};
use revoada::Member;

/// The user of the requests that the handler makes for itself, with that user's group.
const SYSTEM: (&str, &str) = ("system:engenho:timeline", "system:masters");

/// A change of one of the cluster's settings.
pub struct SettingChange {
    /// Time of the change, in Unix milliseconds.
    pub time_ms: u64,
    /// The user who made it.
    pub user: String,
    /// The setting.
    pub key: String,
    /// The new value, which reveals no secret; `None` for a removal.
    pub value: Option<String>,
}

/// Returns the changes of the settings, oldest first.
pub type SettingChanges = Box<dyn Fn() -> BoxFuture<'static, Result<Vec<SettingChange>, String>> + Send + Sync>;

/// The API server's handler of the URLs in [`api`].
pub struct TimelineHandler {
    /// The source of the chain.
    pub member: Member,
    /// The source of the nodes that ran deleted pods.
    pub history: Arc<History>,
    /// The source of the settings' changes.
    pub settings: SettingChanges,
}

#[async_trait::async_trait]
impl Handler for TimelineHandler {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.verb == "get" && [api::TIMELINE_PATH, api::LAST_LOGS_PATH].contains(&info.path.as_str())
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        _: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        let parameter = |name: &str| Some(info.query.get(name).to_owned()).filter(|value| !value.is_empty());
        let json = if info.path == api::TIMELINE_PATH {
            let query = api::TimelineQuery::parse(parameter).map_err(Status::bad_request)?;
            serde_json::to_vec(&self.timeline(server, user, query).await?)
        } else {
            let namespace = parameter("namespace").ok_or_else(|| Status::bad_request("namespace is missing"))?;
            serde_json::to_vec(
                &self
                    .last_logs(server, user, &namespace, parameter("pod").as_deref())
                    .await?,
            )
        };
        let mut response = Response::new(body::full(json.map_err(Status::internal)?));
        let content_type = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        Ok(response)
    }
}
