//! A watch of one object on both servers, which yields the events of each write.

use std::time::Duration;

use anyhow::Context;
use engenho_harness::{ApiClient, Lines, eventually};
use serde_json::{Value, json};

use super::servers::Servers;

/// Timeout for a watch to start, and for an event of a committed write to arrive.
const DEADLINE: Duration = Duration::from_secs(60);

/// One object's watches, in the order of the servers.
pub(crate) struct Watches([Watch; 2]);

impl Watches {
    /// Starts to watch the object at `path`, which need not exist.
    pub(crate) async fn start(servers: &Servers, path: &str) -> anyhow::Result<Self> {
        let (collection, name) = path.rsplit_once('/').context("the path has no name")?;
        let selected = format!("{collection}?fieldSelector=metadata.name%3D{name}");
        let [upstream, engenho] = servers
            .clients()
            .each_ref()
            .map(|client| Box::pin(Watch::start(client, &selected)));
        Ok(Self(tokio::try_join!(upstream, engenho)?.into()))
    }

    /// Returns each server's events since the last call. `stored` is its response to a GET of the object.
    pub(crate) async fn events(&mut self, stored: [&Value; 2]) -> [Vec<Value>; 2] {
        let [upstream, engenho] = &mut self.0;
        tokio::join!(upstream.catch_up(stored[0]), engenho.catch_up(stored[1])).into()
    }
}

struct Watch {
    lines: Lines,
    /// The object's resourceVersion after the last event. `None` while the object does not exist.
    version: Option<String>,
}

impl Watch {
    async fn start(client: &ApiClient, selected: &str) -> anyhow::Result<Self> {
        // kube-apiserver responds with 429 until it has filled the watch cache of a custom resource.
        eventually(&format!("a watch of {selected} starts"), DEADLINE, async || {
            let list = client.get(selected).await?.want(200)?.json()?;
            let from = version(&list).context("the list has no resourceVersion")?;
            let path = format!("{selected}&watch=true&resourceVersion={from}");
            Ok(Self {
                lines: client.lines(&path).await?,
                version: version(&list["items"][0]),
            })
        })
        .await
    }

    /// Reads events until they have led to `stored`, so that no guessed delay is needed. A failure of the watch becomes
    /// the last event, and thus a difference.
    async fn catch_up(&mut self, stored: &Value) -> Vec<Value> {
        let wanted = version(stored);
        let mut events = Vec::new();
        while self.version != wanted {
            let event = match self.lines.next(DEADLINE).await {
                Ok(Some(event)) => event,
                Ok(None) => json!({"type": "(end of the watch)"}),
                Err(error) => json!({"type": format!("({error:#})")}),
            };
            self.version = match event["type"].as_str() {
                Some("ADDED" | "MODIFIED") => version(&event["object"]),
                Some("DELETED") => None,
                _ => wanted.clone(),
            };
            events.push(event);
        }
        events
    }
}

/// Drops the events that a controller caused: all but the one that has the resourceVersion of `response`.
pub(crate) fn retain_own(events: &mut Vec<Value>, response: &Value) {
    events.retain(|event| version(&event["object"]) == version(response));
}

fn version(object: &Value) -> Option<String> {
    object["metadata"]["resourceVersion"].as_str().map(str::to_owned)
}
