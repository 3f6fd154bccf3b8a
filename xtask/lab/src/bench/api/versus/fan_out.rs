//! Watch fan-out: an operation creates a ConfigMap, and ends when 200 watchers have received its event.

use std::sync::Arc;

use anyhow::ensure;
use engenho_harness::{ApiClient, Connection};
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::Incoming;
use regex::bytes::Regex;
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::loads::{JSON, config_map, send};
use super::meter::Meter;

const PATH: &str = "/api/v1/namespaces/kube-public/configmaps";
const CONNECTIONS: u32 = 4;
const WATCHERS: u32 = 200;
const WRITES: usize = 500;
/// The length of an object's name: a prefix of five letters and four digits.
const NAME_BYTES: usize = 9;

/// Runs the load with watchers that accept `accept`. Object names start with `prefix`.
pub(crate) async fn run(
    meter: &mut Meter,
    name: &'static str,
    accept: &'static str,
    prefix: &'static str,
) -> anyhow::Result<()> {
    let watchers = Arc::new(Watchers::start(&meter.client, accept, prefix).await?);
    let write = move |connection, number| {
        let watchers = Arc::clone(&watchers);
        async move { watchers.write(connection, number).await }
    };
    meter.load(name, (WRITES, 4), write).await
}

/// The open watches, which end when this is dropped.
pub(crate) struct Watchers {
    prefix: &'static str,
    received: Arc<[Semaphore]>,
    _tasks: JoinSet<anyhow::Result<()>>,
    _connections: Vec<Connection>,
}

impl Watchers {
    pub(crate) async fn start(client: &ApiClient, accept: &'static str, prefix: &'static str) -> anyhow::Result<Self> {
        let received: Arc<[Semaphore]> = (0..WRITES).map(|_| Semaphore::new(0)).collect();
        let pattern = Regex::new(&format!("{prefix}[0-9]{{4}}"))?;
        let list = client.get(&format!("{PATH}?limit=1")).await?.want(200)?.json()?;
        let revision = list["metadata"]["resourceVersion"].as_str().unwrap_or_default();
        let path = format!("{PATH}?watch=1&resourceVersion={revision}");
        let (mut tasks, mut connections) = (JoinSet::new(), Vec::new());
        for _ in 0..CONNECTIONS {
            let connection = client.connection().await?.accepting(accept);
            for _ in 0..WATCHERS / CONNECTIONS {
                let response = connection.begin(Method::GET, &path, JSON, "").await?;
                ensure!(response.status() == 200, "watch returned status {}", response.status());
                tasks.spawn(follow(response.into_body(), pattern.clone(), Arc::clone(&received)));
            }
            connections.push(connection);
        }
        Ok(Self {
            prefix,
            received,
            _tasks: tasks,
            _connections: connections,
        })
    }

    /// Creates the object with this number, which is below 500, and waits until every watcher has received it.
    pub(crate) async fn write(&self, connection: Connection, number: usize) -> anyhow::Result<()> {
        let object = config_map(&format!("{}{number:04}", self.prefix));
        send(connection, Method::POST, PATH.to_owned(), JSON, object).await?;
        Ok(self.received[number].acquire_many(WATCHERS).await.map(drop)?)
    }
}

/// Adds a permit for each object name in the stream.
async fn follow(mut events: Incoming, pattern: Regex, received: Arc<[Semaphore]>) -> anyhow::Result<()> {
    let mut buffer = Vec::new();
    while let Some(frame) = events.frame().await {
        buffer.extend_from_slice(&frame?.into_data().unwrap_or_default());
        for name in pattern.find_iter(&buffer) {
            let number: usize = str::from_utf8(&name.as_bytes()[NAME_BYTES - 4..])?.parse()?;
            received[number].add_permits(1);
        }
        // Keep what may be the start of a name.
        buffer.drain(..buffer.len().saturating_sub(NAME_BYTES - 1));
    }
    Ok(())
}
