//! Runs closed-loop loads on one control plane, and records their rate, latency and the servers' CPU time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use engenho_harness::{ApiClient, Connection, Samples, cpu_time, rss_bytes};
use tokio::task::JoinSet;

const CONNECTIONS: usize = 4;

/// Timeout of one load.
const DEADLINE: Duration = Duration::from_secs(600);

/// The kind of a figure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Metric {
    Rate,
    P99,
    Cpu,
    Memory,
    Time,
}

impl Metric {
    pub(crate) fn unit(self) -> &'static str {
        match self {
            Self::Rate => "per s",
            Self::P99 => "p99 ms",
            Self::Cpu => "CPU µs",
            Self::Memory => "MB",
            Self::Time => "s",
        }
    }
}

/// One measurement.
pub(crate) struct Figure {
    pub load: &'static str,
    pub metric: Metric,
    pub value: f64,
}

/// The connections to a control plane, its processes, and the figures so far.
pub(crate) struct Meter {
    pub client: ApiClient,
    pub figures: Vec<Figure>,
    connections: Vec<Connection>,
    pids: Vec<u32>,
}

impl Meter {
    pub(crate) async fn new(client: ApiClient, pids: Vec<u32>) -> anyhow::Result<Self> {
        let mut connections = Vec::new();
        for _ in 0..CONNECTIONS {
            connections.push(client.connection().await?);
        }
        Ok(Self {
            client,
            figures: Vec::new(),
            connections,
            pids,
        })
    }

    pub(crate) fn record(&mut self, load: &'static str, metric: Metric, value: f64) {
        self.figures.push(Figure { load, metric, value });
    }

    /// Records the RSS of all processes.
    pub(crate) fn memory(&mut self, load: &'static str) -> anyhow::Result<()> {
        let bytes: u64 = self.pids.iter().copied().map(rss_bytes).sum::<anyhow::Result<_>>()?;
        self.record(load, Metric::Memory, bytes as f64 / 1e6);
        Ok(())
    }

    fn cpu(&self) -> anyhow::Result<Duration> {
        self.pids.iter().copied().map(cpu_time).sum()
    }

    /// Runs the operations `0..count` on `clients` concurrent clients.
    pub(crate) async fn load<F: Future<Output = anyhow::Result<()>> + Send>(
        &mut self,
        name: &'static str,
        (count, clients): (usize, usize),
        operation: impl Fn(Connection, usize) -> F + Send + Sync + 'static,
    ) -> anyhow::Result<()> {
        // kube-apiserver closes connections that were idle during a slow load with few clients.
        for connection in &mut self.connections {
            if connection
                .send(hyper::Method::GET, "/livez", "application/json", "")
                .await
                .is_err()
            {
                *connection = self.client.connection().await?;
            }
        }
        let (next, operation) = (Arc::new(AtomicUsize::new(0)), Arc::new(operation));
        let (cpu, started) = (self.cpu()?, Instant::now());
        let mut tasks = JoinSet::new();
        for connection in self.connections.iter().cycle().take(clients) {
            let (next, operation, connection) = (Arc::clone(&next), Arc::clone(&operation), connection.clone());
            tasks.spawn(async move {
                let mut times = Vec::new();
                while let Some(number) = Some(next.fetch_add(1, Ordering::Relaxed)).filter(|number| *number < count) {
                    let began = Instant::now();
                    operation(connection.clone(), number).await?;
                    times.push(began.elapsed());
                }
                anyhow::Ok(times)
            });
        }
        let done = tokio::time::timeout(DEADLINE, tasks.join_all()).await;
        let (wall, cpu) = (started.elapsed(), self.cpu()?.saturating_sub(cpu));
        let done = done.with_context(|| format!("timed out: {name}"))?;
        let times = done.into_iter().collect::<anyhow::Result<Vec<_>>>();
        let times: Samples = times
            .with_context(|| format!("failed: {name}"))?
            .into_iter()
            .flatten()
            .collect();
        self.record(name, Metric::Rate, count as f64 / wall.as_secs_f64());
        self.record(
            name,
            Metric::P99,
            times.percentile(99).unwrap_or_default().as_secs_f64() * 1e3,
        );
        self.record(name, Metric::Cpu, cpu.as_secs_f64() * 1e6 / count as f64);
        Ok(())
    }
}
