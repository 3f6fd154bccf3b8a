//! Background writes to the API and to the databases, with the record of those that were acknowledged.

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::ensure;
use engenho_harness::ApiClient;
use engenho_harness::web::Browser;
use serde_json::json;
use tokio::task::JoinSet;

use crate::machine::Machine;

/// The collection of the written Secrets.
pub(crate) const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const SECRET_INTERVAL: Duration = Duration::from_millis(700);
const SECRET_TIMEOUT: Duration = Duration::from_secs(5);
const RECORD_INTERVAL: Duration = Duration::from_millis(100);
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// A journal on a volume.
#[derive(Debug, Clone)]
pub(crate) struct Database {
    pub name: String,
    pub node_port: u16,
    /// The acknowledged records.
    pub records: Vec<u64>,
    /// False once the cluster no longer runs it. Its volume was never deleted, so its data must still be on a disk.
    pub is_served: bool,
}

/// The acknowledged writes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Record {
    /// Names of Secrets, in order. Each has its name as its value.
    pub secrets: Vec<String>,
    pub databases: Vec<Database>,
}

/// Writes until it is dropped. Failed writes are not repeated, and promise nothing.
pub(crate) struct Writer {
    record: Arc<Mutex<Record>>,
    tasks: JoinSet<()>,
}

impl Writer {
    /// Starts writing through all machines in turn.
    pub(crate) fn start(machines: &[Machine]) -> Self {
        let (record, mut tasks) = (Arc::<Mutex<Record>>::default(), JoinSet::new());
        let kubeconfigs = machines.iter().map(|machine| machine.member.kubeconfig());
        tasks.spawn(write_secrets(kubeconfigs.collect(), Arc::clone(&record)));
        let addresses = machines.iter().map(|machine| machine.host.address);
        tasks.spawn(write_records(addresses.collect(), Arc::clone(&record)));
        Self { record, tasks }
    }

    /// Stops writing.
    pub(crate) fn stop(&mut self) {
        self.tasks.abort_all();
    }

    /// Returns a copy of the record.
    pub(crate) fn record(&self) -> Record {
        lock(&self.record).clone()
    }

    /// Changes the record.
    pub(crate) fn update(&self, change: impl FnOnce(&mut Record)) {
        change(&mut lock(&self.record));
    }
}

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().unwrap_or_else(PoisonError::into_inner)
}

async fn write_secrets(kubeconfigs: Vec<PathBuf>, record: Arc<Mutex<Record>>) {
    for (number, kubeconfig) in kubeconfigs.iter().cycle().enumerate() {
        let name = format!("written-{number}");
        let secret = json!({"metadata": {"name": name}, "stringData": {"value": name}});
        let write = async {
            // The file may be on a disk that hangs.
            tokio::task::block_in_place(|| ApiClient::from_kubeconfig(kubeconfig))?
                .post(SECRETS, &secret)
                .await?
                .want(201)
        };
        if let Ok(Ok(_)) = tokio::time::timeout(SECRET_TIMEOUT, write).await {
            lock(&record).secrets.push(name);
        }
        tokio::time::sleep(SECRET_INTERVAL).await;
    }
}

async fn write_records(addresses: Vec<Ipv4Addr>, record: Arc<Mutex<Record>>) {
    for (number, address) in (0_u64..).zip(addresses.iter().cycle()) {
        let served = |(index, database): (usize, &Database)| database.is_served.then_some((index, database.node_port));
        let targets: Vec<_> = lock(&record).databases.iter().enumerate().filter_map(served).collect();
        for (index, port) in targets {
            let append = async {
                let mut browser = Browser::connect((*address, port).into()).await?;
                let response = browser.get("database", &format!("/append/{number}")).await?;
                ensure!(response.status() == 200);
                Ok(())
            };
            if let Ok(Ok(())) = tokio::time::timeout(RECORD_TIMEOUT, append).await {
                lock(&record).databases[index].records.push(number);
            }
        }
        tokio::time::sleep(RECORD_INTERVAL).await;
    }
}
