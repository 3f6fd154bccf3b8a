//! Closed-loop load generator for the etcd API.

use std::fmt;
use std::time::{Duration, Instant};

use anyhow::Context;
use bytes::Bytes;
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_harness::Samples;
use engenho_harness::etcd::{self, Channel};
use pb::request_op::Request;
use pb::response_op::Response;
use tokio::task::JoinSet;

use super::Servers;

/// Number of connections shared by the clients, spread over the servers.
const CONNECTIONS: usize = 12;
/// Number of keys per client, written round-robin.
const KEYS: usize = 50;
/// Number of watches on each watched key.
const WATCHES: usize = 100;

/// The operation that a client repeats.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Operation {
    /// Put of a value with this many bytes.
    Put(usize),
    /// Linearizable read of one key.
    Read,
    /// Serializable read of one key.
    StaleRead,
    /// Compare-and-swap of a 1 KiB value, as kube-apiserver does.
    Update,
    /// Put that waits until all watches of the key have delivered the event.
    Watched,
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Put(bytes) => write!(f, "put {bytes} B"),
            Self::Read => f.write_str("read"),
            Self::StaleRead => f.write_str("serializable"),
            Self::Update => f.write_str("txn"),
            Self::Watched => write!(f, "to {WATCHES} watches"),
        }
    }
}

/// Throughput, latency and CPU cost of one load.
pub(crate) struct LoadStats {
    pub per_s: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// CPU time of all servers per operation, in microseconds.
    pub cpu_us: f64,
}

impl fmt::Display for LoadStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            per_s,
            p50_ms,
            p99_ms,
            cpu_us,
        } = self;
        write!(
            f,
            "{per_s:.0}/s, p50 {p50_ms:.2} ms, p99 {p99_ms:.2} ms, {cpu_us:.0} µs of CPU each"
        )
    }
}

pub(crate) struct Client {
    pub kv: pb::kv_client::KvClient<Channel>,
    channel: Channel,
    number: usize,
    puts: usize,
    /// Source of incompressible values.
    noise: blake3::OutputReader,
    /// Revision of the client's last update.
    revision: i64,
    events: Option<tonic::Streaming<pb::WatchResponse>>,
}

impl Client {
    pub(crate) fn new(channel: Channel, number: usize) -> Self {
        let noise = blake3::Hasher::new().update(&number.to_le_bytes()).finalize_xof();
        Self {
            kv: pb::kv_client::KvClient::new(channel.clone()),
            channel,
            number,
            puts: 0,
            noise,
            revision: 0,
            events: None,
        }
    }

    fn key(&self, index: usize) -> Bytes {
        format!("/bench/{:04}/{index:07}", self.number).into()
    }

    /// Returns a put request for the client's key number `index`.
    pub(crate) fn put(&mut self, index: usize, bytes: usize) -> pb::PutRequest {
        let mut value = vec![0; bytes];
        self.noise.fill(&mut value);
        pb::PutRequest {
            key: self.key(index),
            value: value.into(),
            ..Default::default()
        }
    }

    pub(crate) async fn call(&mut self, operation: Operation) -> anyhow::Result<()> {
        match operation {
            Operation::Put(bytes) => {
                let put = self.put(self.puts % KEYS, bytes);
                self.puts += 1;
                self.kv.put(put).await?;
            }
            Operation::Read | Operation::StaleRead => {
                let serializable = matches!(operation, Operation::StaleRead);
                self.kv
                    .range(pb::RangeRequest {
                        key: self.key(0),
                        serializable,
                        ..Default::default()
                    })
                    .await?;
            }
            Operation::Update => self.update().await?,
            Operation::Watched => self.watched().await?,
        }
        Ok(())
    }

    async fn update(&mut self) -> anyhow::Result<()> {
        let (put, only) = (self.put(KEYS, 1024), |request| {
            vec![pb::RequestOp { request: Some(request) }]
        });
        let target_union = Some(pb::compare::TargetUnion::ModRevision(self.revision));
        let txn = pb::TxnRequest {
            compare: vec![pb::Compare {
                key: put.key.clone(),
                target: pb::compare::CompareTarget::Mod.into(),
                target_union,
                ..Default::default()
            }],
            failure: only(Request::RequestRange(pb::RangeRequest {
                key: put.key.clone(),
                ..Default::default()
            })),
            success: only(Request::RequestPut(put)),
        };
        let done = self.kv.txn(txn).await?.into_inner();
        self.revision = match done.responses.into_iter().next().and_then(|op| op.response) {
            // The key was left by an earlier round.
            Some(Response::ResponseRange(read)) if self.revision == 0 => {
                read.kvs.first().context("the key does not exist")?.mod_revision
            }
            _ => {
                let header = done.header.filter(|_| done.succeeded);
                header.context("another client changed the key")?.revision
            }
        };
        Ok(())
    }

    async fn watched(&mut self) -> anyhow::Result<()> {
        let put = self.put(KEYS + 1, 256);
        let events = match &mut self.events {
            Some(events) => {
                self.kv.put(put).await?;
                events
            }
            // The first call creates the watches.
            none => {
                let create = pb::watch_request::RequestUnion::CreateRequest(pb::WatchCreateRequest {
                    key: put.key,
                    ..Default::default()
                });
                let asked = futures_util::stream::iter(vec![
                    pb::WatchRequest {
                        request_union: Some(create)
                    };
                    WATCHES
                ]);
                none.insert(
                    pb::watch_client::WatchClient::new(self.channel.clone())
                        .watch(asked)
                        .await?
                        .into_inner(),
                )
            }
        };
        for _ in 0..WATCHES {
            tokio::time::timeout(super::READY, events.message())
                .await??
                .context("a watch ended")?;
        }
        Ok(())
    }
}

/// Creates `count` clients.
pub(crate) fn clients(servers: &Servers, count: usize) -> anyhow::Result<Vec<Client>> {
    let channels: Vec<Channel> = servers
        .urls
        .iter()
        .cycle()
        .take(CONNECTIONS)
        .map(|url| etcd::connect(url))
        .collect::<anyhow::Result<_>>()?;
    Ok((0..count)
        .map(|number| Client::new(channels[number % CONNECTIONS].clone(), number))
        .collect())
}

/// Runs the load for `time`, after one warm-up call per client.
pub(crate) async fn run(
    servers: &Servers,
    operation: Operation,
    count: usize,
    time: Duration,
) -> anyhow::Result<LoadStats> {
    let (mut clients, mut tasks) = (clients(servers, count)?, JoinSet::new());
    futures_util::future::try_join_all(clients.iter_mut().map(|client| client.call(operation))).await?;
    let (started, cpu) = (Instant::now(), servers.cpu_time()?);
    for mut client in clients {
        tasks.spawn(async move {
            let mut times = Vec::new();
            while started.elapsed() < time {
                let began = Instant::now();
                client.call(operation).await?;
                times.push(began.elapsed());
            }
            anyhow::Ok(times)
        });
    }
    let times = tasks.join_all().await.into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    let (elapsed, cpu) = (started.elapsed(), servers.cpu_time()?.saturating_sub(cpu));
    let samples: Samples = times.into_iter().flatten().collect();
    let (calls, ms) = (samples.count() as f64, |percent| {
        samples.percentile(percent).unwrap_or_default().as_secs_f64() * 1e3
    });
    Ok(LoadStats {
        per_s: calls / elapsed.as_secs_f64(),
        p50_ms: ms(50),
        p99_ms: ms(99),
        cpu_us: cpu.as_secs_f64() * 1e6 / calls,
    })
}
