//! The Tokio runtime of the mesh, gossip and Raft.
//!
//! A request or reconcile keeps its thread until it is done with an object, which takes long for a large one. On shared
//! threads, a tenant's objects would delay heartbeats and cause elections.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use foundation::task::{self, ThreadPool};
use revoada::CallHandler;
use revoada_core::MemberId;
use tokio::runtime::{Builder, Handle};
use tokio_util::task::AbortOnDropHandle;

/// Bounds of the number of worker threads. With two, heartbeats go on while entries are applied.
const WORKERS_MIN: usize = 2;
const WORKERS_MAX: usize = 8;

/// The consensus threads. Dropping this shuts them down without waiting, so call `Member::shutdown` first.
pub(crate) struct ConsensusThreads(ThreadPool);

impl ConsensusThreads {
    /// Starts one worker thread for every two CPUs.
    pub(crate) fn start() -> io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let runtime = Builder::new_multi_thread()
            .worker_threads((cores / 2).clamp(WORKERS_MIN, WORKERS_MAX))
            .thread_name("consensus")
            .on_thread_park(crate::allocator::collect_when_due)
            .enable_all()
            .build()?;
        Ok(Self(ThreadPool::new(runtime)))
    }

    /// Returns the handle of their runtime.
    pub(crate) fn handle(&self) -> &Handle {
        self.0.handle()
    }
}

/// Moves mesh calls from the consensus threads to another runtime.
pub(crate) struct OffloadedCalls {
    pub calls: Arc<dyn CallHandler>,
    pub runtime: Handle,
}

#[async_trait::async_trait]
impl CallHandler for OffloadedCalls {
    fn is_public(&self, method: &str) -> bool {
        self.calls.is_public(method)
    }

    async fn call(&self, peer: MemberId, method: &str, payload: Bytes) -> Result<Bytes, String> {
        let (calls, method) = (Arc::clone(&self.calls), method.to_owned());
        let call = async move { calls.call(peer, &method, payload).await };
        let call = task::isolated("offloaded mesh call", call).spawn_on(&self.runtime);
        AbortOnDropHandle::new(call).await.map_err(|error| error.to_string())?
    }
}
