//! Options and per-replica state shared by all etcd services.

use std::sync::Arc;
use std::time::Duration;

use engenho_store::{Store, StoreClient, StoreCommand, StoreResponse};
use foundation::sync::try_blocking;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::Status;

use crate::cluster::Cluster;
use crate::commit::CommitQueue;
use crate::{pb, status};

/// Timeout for a request to wait on Raft; the same as etcd's with its default election timeout.
pub(crate) const DEADLINE: Duration = Duration::from_secs(7);
/// Maximum age of the cached Raft term in response headers. Looking the term up costs more than a read.
const TERM_AGE_MAX: Duration = Duration::from_millis(20);
/// Maximum number of blocking threads for range reads and disk waits.
const THREADS_MAX: usize = 64;

/// Options of the etcd API. They should be the same on all members.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// If true, clients may modify keys under `/registry/`, which hold this cluster's Kubernetes objects.
    pub registry_writes: bool,
    /// Total size of keys, values and history above which the NOSPACE alarm is raised.
    pub quota_bytes: u64,
    /// Interval between progress notifications on an idle watch with `progress_notify`.
    pub progress_interval: Duration,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self {
            registry_writes: false,
            quota_bytes: 8 << 30,
            progress_interval: Duration::from_secs(5),
        }
    }
}

/// Implements all etcd services. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Replica(Arc<Shared>);

pub(crate) struct Shared {
    pub client: StoreClient,
    pub cluster: Arc<dyn Cluster>,
    pub options: EtcdOptions,
    pub queue: CommitQueue,
    term: Mutex<(u64, Instant)>,
    threads: Arc<Semaphore>,
}

impl std::ops::Deref for Replica {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        &self.0
    }
}

impl Replica {
    pub(crate) fn new(
        client: StoreClient,
        cluster: Arc<dyn Cluster>,
        options: EtcdOptions,
        queue: CommitQueue,
    ) -> Self {
        let term = Mutex::new((client.consensus.status().term, Instant::now()));
        Self(Arc::new(Shared {
            client,
            cluster,
            options,
            queue,
            term,
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
        }))
    }

    pub(crate) fn store(&self) -> &Arc<Store> {
        &self.client.store
    }

    /// Returns a response header with `revision`.
    pub(crate) fn header_at(&self, revision: u64) -> Option<pb::ResponseHeader> {
        let mut term = self.term.lock();
        if term.1.elapsed() > TERM_AGE_MAX {
            *term = (self.client.consensus.status().term, Instant::now());
        }
        Some(pb::ResponseHeader {
            cluster_id: crate::cluster::truncate_id(self.cluster.id().as_bytes()),
            member_id: self.id(),
            revision: revision.cast_signed(),
            raft_term: term.0,
        })
    }

    pub(crate) fn header(&self) -> Option<pb::ResponseHeader> {
        self.header_at(self.store().revision())
    }

    /// Waits until this replica has applied everything that was committed before the call (Raft read index).
    pub(crate) async fn linearize(&self) -> Result<(), Status> {
        self.client
            .linearizable(DEADLINE)
            .await
            .map(drop)
            .map_err(status::of_read)
    }

    pub(crate) async fn propose(&self, command: StoreCommand) -> Result<StoreResponse, Status> {
        self.client
            .propose(&command, None, DEADLINE)
            .await
            .map_err(status::of_write)
    }

    /// Waits until this replica has applied `revision`, so that a client's next read or watch sees its own write.
    pub(crate) async fn applied(&self, revision: u64) -> Result<(), Status> {
        if self.store().wait_revision(revision, DEADLINE).await {
            Ok(())
        } else {
            Err(status::TIMEOUT.into())
        }
    }

    /// Runs slow or disk-bound work on a blocking thread, so that it does not delay Raft heartbeats.
    pub(crate) async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Store) -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let (thread, store) = (
            Arc::clone(&self.threads).acquire_owned().await,
            Arc::clone(self.store()),
        );
        let work = move || {
            let _thread = thread;
            work(&store)
        };
        try_blocking(work, |_| Status::from(status::STOPPED)).await
    }
}
