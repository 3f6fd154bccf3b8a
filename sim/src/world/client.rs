//! Client workload: sends HTTP requests to the API endpoints of random machines and records the responses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use sim_check::record::{Call, List, Op, Outcome, Watch, WatchEnd, WatchEvent, WatchEventKind};
use sim_plan::Rng;
use sim_plan::plan::Workload;
use turmoil::net::TcpStream;

use super::host::{API_PORT, Host, TOKEN};
use super::recorder::{PREFIX, Recorder};

/// Timeout for a complete response.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(8);

/// Connection timeout.
pub(super) const CONNECT_DEADLINE: Duration = Duration::from_millis(1_500);

/// Backoff after a rejected request.
pub(super) const PAUSE: Duration = Duration::from_millis(250);

const NAMESPACE: &str = "default";

/// State shared by all clients.
pub(crate) struct Clients {
    pub recorder: Recorder,
    pub hosts: Vec<Arc<Host>>,
    pub workload: Workload,
    pub seed: u64,
    /// Set to stop issuing new requests.
    pub quiet: AtomicBool,
    /// Set to also end watches.
    pub over: AtomicBool,
    /// True once the operator workload has completed, or if there is none.
    pub settled: AtomicBool,
    /// True once the operator has started the work that faults should interrupt.
    pub under_way: AtomicBool,
    /// In-flight operations, by client.
    pub open: Mutex<BTreeMap<u32, Op>>,
}

/// Reason a request has no response.
pub(super) enum RequestError {
    /// The request was not sent.
    NotSent,
    /// The request may have taken effect.
    Unknown,
}

fn storage_key(name: &str) -> String {
    format!("{PREFIX}{NAMESPACE}/{name}")
}

fn revision_of(object: &Value) -> u64 {
    object["metadata"]["resourceVersion"]
        .as_str()
        .and_then(|text| text.parse().ok())
        .unwrap_or(0)
}

fn value_of(object: &Value) -> String {
    object["data"]["v"].as_str().unwrap_or_default().to_owned()
}

impl Clients {
    /// Entry point of the simulated client host.
    pub(crate) async fn run(self: Arc<Self>) -> turmoil::Result {
        let mut number = 0;
        for _ in 0..self.workload.clients + self.workload.etcd_clients {
            tokio::spawn(Arc::clone(&self).writer(number));
            number += 1;
        }
        for _ in 0..self.workload.listers {
            tokio::spawn(Arc::clone(&self).lister(number));
            number += 1;
        }
        for _ in 0..self.workload.watchers {
            tokio::spawn(Arc::clone(&self).watcher(number));
            number += 1;
        }
        if self.workload.restarts > 0 {
            tokio::spawn(Arc::clone(&self).supervise(number));
        }
        if self.workload.rollout > 0 {
            tokio::spawn(Arc::clone(&self).operator(number));
        }
        std::future::pending().await
    }

    pub(super) fn rng(&self, client: u32) -> Rng {
        Rng::new(self.seed ^ (u64::from(client) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn is_quiet(&self) -> bool {
        self.quiet.load(Ordering::Relaxed)
    }

    /// Returns a random machine that serves the API.
    pub(super) fn machine(&self, rng: &mut Rng) -> Arc<Host> {
        let serving: Vec<_> = self.hosts.iter().filter(|host| host.plan.is_control()).collect();
        Arc::clone(serving[rng.below(serving.len() as u64) as usize])
    }

    async fn pause(&self, rng: &mut Rng) {
        let mean = u64::from(self.workload.pause_ms).max(1);
        tokio::time::sleep(Duration::from_millis(rng.below(2 * mean + 1))).await;
    }

    async fn send(
        &self,
        host: &Host,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<http::Response<Incoming>, RequestError> {
        let address = SocketAddr::new(turmoil::lookup(host.name()), API_PORT);
        let connecting = async {
            let stream = TcpStream::connect(address).await.map_err(|_| RequestError::NotSent)?;
            hyper::client::conn::http1::handshake(TokioIo::new(stream))
                .await
                .map_err(|_| RequestError::NotSent)
        };
        let (mut sender, connection) = match tokio::time::timeout(CONNECT_DEADLINE, connecting).await {
            Ok(connected) => connected?,
            Err(_) => return Err(RequestError::NotSent),
        };
        tokio::spawn(connection);
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "api")
            .header("authorization", format!("Bearer {TOKEN}"))
            .header("accept", "application/json");
        let body = match body {
            Some(body) => {
                request = request.header("content-type", "application/json");
                Full::new(Bytes::from(body.to_string()))
            }
            None => Full::default(),
        };
        let request = request.body(body).map_err(|_| RequestError::NotSent)?;
        sender.send_request(request).await.map_err(|_| RequestError::Unknown)
    }

    /// Sends one request and reads the complete response.
    pub(super) async fn call(
        &self,
        host: &Host,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(StatusCode, Value), RequestError> {
        let exchange = async {
            let response = self.send(host, method, path, body).await?;
            let status = response.status();
            // A response with a stale-read warning guarantees nothing.
            let is_stale = response.headers().get_all("warning").iter().any(|warning| {
                let text = warning.to_str().unwrap_or_default();
                text.contains("stale read")
            });
            if is_stale {
                return Err(RequestError::Unknown);
            }
            let raw = response
                .into_body()
                .collect()
                .await
                .map_err(|_| RequestError::Unknown)?;
            let value = serde_json::from_slice(&raw.to_bytes()).unwrap_or(Value::Null);
            Ok((status, value))
        };
        match tokio::time::timeout(CALL_DEADLINE, exchange).await {
            Ok(result) => result,
            Err(_) => Err(RequestError::Unknown),
        }
    }

    async fn writer(self: Arc<Self>, client: u32) {
        let mut rng = self.rng(client);
        let mut count = 0;
        // Last revision of each key observed by this client.
        let mut seen: BTreeMap<String, u64> = BTreeMap::new();
        loop {
            self.pause(&mut rng).await;
            if self.is_quiet() {
                return;
            }
            count += 1;
            let name = format!("k{}", rng.below(u64::from(self.workload.keys).max(1)));
            let value = format!("c{client}-{count}");
            let known = seen.get(&name).copied();
            let call = if rng.below(100) < u64::from(self.workload.reads_percent) {
                Call::Get
            } else {
                match (rng.below(10), known) {
                    (0..=2, _) | (_, None) => Call::Create { value },
                    (3..=5, Some(revision)) => Call::Update {
                        value,
                        expected: Some(revision),
                    },
                    (6, _) => Call::Update { value, expected: None },
                    (7, Some(revision)) => Call::Delete {
                        expected: Some(revision),
                    },
                    (8, _) => Call::Delete { expected: None },
                    (_, Some(revision)) => Call::Update {
                        value,
                        expected: Some(revision),
                    },
                }
            };
            let host = self.machine(&mut rng);
            let outcome = self.perform(client, &host, &name, call).await;
            match outcome {
                Outcome::Written { revision } | Outcome::Found { revision, .. } if revision > 0 => {
                    seen.insert(name, revision);
                }
                Outcome::Absent | Outcome::Written { .. } => {
                    seen.remove(&name);
                }
                // Sometimes read before the next write.
                Outcome::Conflict | Outcome::Exists if rng.below(2) == 0 => {
                    let found = self.perform(client, &host, &name, Call::Get).await;
                    if let Outcome::Found { revision, .. } = found {
                        seen.insert(name, revision);
                    }
                }
                Outcome::Refused { .. } => tokio::time::sleep(PAUSE).await,
                _ => {}
            }
        }
    }

    async fn of_config_map(&self, host: &Host, name: &str, call: &Call) -> Outcome {
        let collection = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
        let path = format!("{collection}/{name}");
        let object = |value: &str, revision: Option<u64>| {
            let mut object = json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": { "name": name, "namespace": NAMESPACE },
                "data": { "v": value },
            });
            if let Some(revision) = revision {
                object["metadata"]["resourceVersion"] = json!(revision.to_string());
            }
            object
        };
        let result = match call {
            Call::Create { value } => {
                self.call(host, Method::POST, &collection, Some(object(value, None)))
                    .await
            }
            Call::Update { value, expected } => {
                self.call(host, Method::PUT, &path, Some(object(value, *expected)))
                    .await
            }
            Call::Delete { expected } => {
                let body = expected.map(|revision| {
                    json!({
                        "apiVersion": "v1", "kind": "DeleteOptions",
                        "preconditions": { "resourceVersion": revision.to_string() },
                    })
                });
                self.call(host, Method::DELETE, &path, body).await
            }
            Call::Get => self.call(host, Method::GET, &path, None).await,
        };
        match &result {
            Ok((status, body)) => outcome_of(call, *status, body),
            Err(RequestError::NotSent) => Outcome::Refused { code: 0 },
            Err(RequestError::Unknown) => Outcome::Unknown,
        }
    }

    async fn perform(&self, client: u32, host: &Host, name: &str, call: Call) -> Outcome {
        let is_of_etcd = client >= u32::from(self.workload.clients);
        let invoked = self.recorder.stamp();
        let mut op = Op {
            client,
            machine: host.number,
            key: if is_of_etcd {
                format!("/etcd/{name}")
            } else {
                storage_key(name)
            },
            call: call.clone(),
            invoked,
            returned: None,
            outcome: Outcome::Unknown,
        };
        self.open.lock().insert(client, op.clone());
        let outcome = match is_of_etcd {
            true => super::etcd::call(host, &op.key, &call).await,
            false => self.of_config_map(host, name, &call).await,
        };
        let at = self.recorder.stamp();
        self.open.lock().remove(&client);
        op.returned = (outcome != Outcome::Unknown).then_some(at);
        op.outcome = outcome.clone();
        self.recorder.trace(
            at,
            format_args!(
                "c{client} m{} {name} {} -> {}",
                host.number,
                format_call(&call),
                format_outcome(&outcome)
            ),
        );
        self.recorder.add(|record| record.ops.push(op));
        outcome
    }

    async fn list(&self, client: u32, host: &Host) -> Option<u64> {
        let path = format!("/api/v1/namespaces/{NAMESPACE}/configmaps");
        let invoked = self.recorder.stamp();
        let Ok((StatusCode::OK, body)) = self.call(host, Method::GET, &path, None).await else {
            return None;
        };
        let returned = self.recorder.stamp();
        let items: BTreeMap<String, (String, u64)> = body["items"]
            .as_array()?
            .iter()
            .filter_map(|item| {
                let name = item["metadata"]["name"].as_str()?;
                Some((storage_key(name), (value_of(item), revision_of(item))))
            })
            .collect();
        let revision = revision_of(&body);
        self.recorder.trace(
            returned,
            format_args!("c{client} m{} lists {} at {revision}", host.number, items.len()),
        );
        self.recorder.add(|record| {
            record.lists.push(List {
                client,
                machine: host.number,
                prefix: storage_key(""),
                invoked,
                returned,
                revision,
                items,
            });
        });
        Some(revision)
    }

    async fn lister(self: Arc<Self>, client: u32) {
        let mut rng = self.rng(client);
        while !self.is_quiet() {
            let host = self.machine(&mut rng);
            if self.list(client, &host).await.is_none() {
                tokio::time::sleep(PAUSE).await;
            }
            self.pause(&mut rng).await;
            self.pause(&mut rng).await;
        }
    }

    /// Lists and then watches, like a reflector: resumes a closed watch, and relists after a 410.
    async fn watcher(self: Arc<Self>, client: u32) {
        let mut rng = self.rng(client);
        let mut from = None;
        while !self.over.load(Ordering::Relaxed) {
            let host = self.machine(&mut rng);
            let start = match from {
                Some(revision) => revision,
                None => match self.list(client, &host).await {
                    Some(revision) => revision,
                    None => {
                        tokio::time::sleep(PAUSE).await;
                        continue;
                    }
                },
            };
            let watch = self.watch(client, &host, start).await;
            from = match watch.end {
                WatchEnd::Gone => None,
                _ => Some(watch.seen.last().map_or(start, |seen| seen.revision.max(start))),
            };
            let failed = watch.end == WatchEnd::Failed;
            self.recorder.trace(
                self.recorder.stamp(),
                format_args!(
                    "c{client} m{} watched from {start}: {} events, {:?}",
                    host.number,
                    watch.seen.len(),
                    watch.end
                ),
            );
            self.recorder.add(|record| record.watches.push(watch));
            if failed {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    async fn watch(&self, client: u32, host: &Host, from: u64) -> Watch {
        let path = format!(
            "/api/v1/namespaces/{NAMESPACE}/configmaps?watch=1&allowWatchBookmarks=true&resourceVersion={from}&timeoutSeconds=30"
        );
        let opened = self.recorder.stamp();
        let mut watch = Watch {
            client,
            machine: host.number,
            prefix: storage_key(""),
            from,
            opened,
            seen: Vec::new(),
            end: WatchEnd::Failed,
        };
        let opening = tokio::time::timeout(CALL_DEADLINE, self.send(host, Method::GET, &path, None)).await;
        let Ok(Ok(response)) = opening else { return watch };
        match response.status() {
            StatusCode::OK => {}
            StatusCode::GONE => {
                watch.end = WatchEnd::Gone;
                return watch;
            }
            _ => return watch,
        }
        let mut body = response.into_body();
        let mut buffer = BytesMut::new();
        watch.end = WatchEnd::Closed;
        let mut silent = 0;
        loop {
            let frame = tokio::time::timeout(Duration::from_millis(500), body.frame()).await;
            match frame {
                Err(_) => {
                    // No new events. At the end of the run, record the watch as still open.
                    if self.over.load(Ordering::Relaxed) {
                        watch.end = WatchEnd::Open;
                        return watch;
                    }
                    // Treat a server that stays silent this long as dead, as real clients do.
                    silent += 1;
                    if silent > 60 {
                        return watch;
                    }
                }
                Ok(Some(Ok(frame))) => {
                    silent = 0;
                    if let Some(data) = frame.data_ref() {
                        buffer.extend_from_slice(data);
                    }
                    while let Some(end) = buffer.iter().position(|byte| *byte == b'\n') {
                        let line = buffer.split_to(end + 1);
                        if let Some(gone) = self.event(&mut watch, &line) {
                            watch.end = if gone { WatchEnd::Gone } else { WatchEnd::Closed };
                            return watch;
                        }
                    }
                }
                Ok(_) => return watch,
            }
        }
    }

    /// Records one event. Returns `Some` if the watch has ended: `Some(true)` for a 410.
    fn event(&self, watch: &mut Watch, line: &[u8]) -> Option<bool> {
        let Ok(event) = serde_json::from_slice::<Value>(line) else {
            return Some(false);
        };
        let object = &event["object"];
        let revision = revision_of(object);
        let key = || storage_key(object["metadata"]["name"].as_str().unwrap_or_default());
        let kind = match event["type"].as_str() {
            Some("ADDED") => WatchEventKind::Added {
                key: key(),
                value: value_of(object),
            },
            Some("MODIFIED") => WatchEventKind::Modified {
                key: key(),
                value: value_of(object),
            },
            Some("DELETED") => WatchEventKind::Deleted { key: key() },
            Some("BOOKMARK") => WatchEventKind::Bookmark,
            _ => return Some(object["code"].as_u64() == Some(410)),
        };
        watch.seen.push(WatchEvent {
            at: self.recorder.stamp(),
            revision,
            kind,
        });
        None
    }
}

fn format_call(call: &Call) -> String {
    match call {
        Call::Create { value } => format!("create {value}"),
        Call::Update { value, expected } => match expected {
            Some(revision) => format!("update {value} at {revision}"),
            None => format!("update {value}"),
        },
        Call::Delete { expected } => match expected {
            Some(revision) => format!("delete at {revision}"),
            None => "delete".into(),
        },
        Call::Get => "get".into(),
    }
}

fn format_outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Written { revision } => format!("written at {revision}"),
        Outcome::Found { value, revision } => format!("{value} at {revision}"),
        other => format!("{other:?}").to_lowercase(),
    }
}

fn outcome_of(call: &Call, status: StatusCode, body: &Value) -> Outcome {
    match status.as_u16() {
        200 | 201 => match call {
            Call::Get => Outcome::Found {
                value: value_of(body),
                revision: revision_of(body),
            },
            Call::Delete { .. } => Outcome::Written { revision: 0 },
            Call::Create { .. } | Call::Update { .. } => Outcome::Written {
                revision: revision_of(body),
            },
        },
        404 => Outcome::Absent,
        409 if body["reason"] == "AlreadyExists" => Outcome::Exists,
        409 => Outcome::Conflict,
        // The request had no effect: no quorum, too many requests or a bad request.
        code @ (400..=403 | 405..=408 | 410..=429 | 503) => Outcome::Refused { code },
        _ => Outcome::Unknown,
    }
}
