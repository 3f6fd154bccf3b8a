//! What all services of one replica share.

use std::sync::Arc;
use std::time::Duration;

use engenho_store::{Store, StoreClient, StoreCommand, StoreResponse};
use engenho_sync::try_blocking;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::Status;

use crate::cluster::Cluster;
use crate::commit::Queue;
use crate::{pb, status};

/// How long a request waits for consensus; etcd's own with its default election timeout.
pub(crate) const DEADLINE: Duration = Duration::from_secs(7);
/// How old the term in a header may be. Looking it up costs more than a read.
const TERM_AGE_MAX: Duration = Duration::from_millis(20);
/// Most threads that read ranges or wait for the disk.
const THREADS_MAX: usize = 64;

/// Settings of the service. All members should have the same.
#[derive(Debug, Clone)]
pub struct EtcdOptions {
    /// Whether keys below `/registry/`, this cluster's Kubernetes objects, may be changed.
    pub registry_writes: bool,
    /// Bytes of keys, values and history from which on the alarm NOSPACE is raised.
    pub quota_bytes: u64,
    /// How often a watch without events is told how far it is, if it asked for that.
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

/// Implements all services; cheap to clone.
#[derive(Clone)]
pub(crate) struct Replica(Arc<Shared>);

pub(crate) struct Shared {
    pub client: StoreClient,
    pub cluster: Arc<dyn Cluster>,
    pub options: EtcdOptions,
    pub queue: Queue,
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
    pub fn new(client: StoreClient, cluster: Arc<dyn Cluster>, options: EtcdOptions, queue: Queue) -> Self {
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

    pub fn store(&self) -> &Arc<Store> {
        &self.client.store
    }

    /// The header of an answer that is of `revision`.
    pub fn header_at(&self, revision: u64) -> Option<pb::ResponseHeader> {
        let mut term = self.term.lock();
        if term.1.elapsed() > TERM_AGE_MAX {
            *term = (self.client.consensus.status().term, Instant::now());
        }
        Some(pb::ResponseHeader {
            cluster_id: crate::cluster::short(self.cluster.id().as_bytes()),
            member_id: self.id(),
            revision: revision.cast_signed(),
            raft_term: term.0,
        })
    }

    pub fn header(&self) -> Option<pb::ResponseHeader> {
        self.header_at(self.store().revision())
    }

    /// Returns once this replica has all that was committed before the call.
    pub async fn linearize(&self) -> Result<(), Status> {
        self.client
            .linearizable(DEADLINE)
            .await
            .map(drop)
            .map_err(status::of_read)
    }

    pub async fn propose(&self, command: StoreCommand) -> Result<StoreResponse, Status> {
        self.client
            .propose(&command, None, DEADLINE)
            .await
            .map_err(status::of_write)
    }

    /// Waits until a write that the leader has answered is here, too: whoever made it expects to see it in what is read or
    /// watched next.
    pub async fn applied(&self, revision: u64) -> Result<(), Status> {
        if self.store().wait_revision(revision, DEADLINE).await {
            Ok(())
        } else {
            Err(status::TIMEOUT.into())
        }
    }

    /// Does what may take long or wait for the disk, without holding up heartbeats.
    pub async fn blocking<T: Send + 'static>(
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
