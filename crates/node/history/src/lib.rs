//! The history of changes to the cluster's objects: an undo log on each replica's disk.
//!
//! From format level 7 on, each Raft log entry carries its time and its users, so all replicas record the same changes.
//! The state at a time is the store with all later changes undone, which needs a history without a gap since then.
//!
//! | Modules | Job |
//! |---|---|
//! | [`api`], `request` | The two URLs |
//! | `entries`, `objects`, `access`, `diff`, `read` | The timeline and past objects, as far as the user may see them |
//! | `placements` | The nodes that ran pods |
//! | `upkeep` | Gaps, key rotations, findings, and removal with the replica |
//! | `recorder`, `churn` | The queue behind the store, and what it leaves out |
//! | `log`, `segment`, `cipher`, `plan` | The files, their limits and their encryption |

mod access;
pub mod api;
mod churn;
mod cipher;
mod diff;
mod entries;
mod log;
mod objects;
mod placements;
mod plan;
mod read;
mod recorder;
mod request;
mod segment;
#[cfg(test)]
mod tests;
mod upkeep;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_apiserver::extension::{Handler, Loopback, RequestInfo};
use engenho_apiserver::{Body, Identity, Status, body};
use engenho_member::api::{Recorders, encryption};
use engenho_member::keys::KeyStore;
use foundation::finding::Findings;
use foundation::sync::FairSlots;
use http::{HeaderValue, Request, Response, header};
use parking_lot::Mutex;
use revoada::Member;
use revoada_core::format::has_custody;
use tokio::sync::watch;

pub use self::access::refuse_node;
use self::api::{ENTRIES_PATH, OBJECTS_PATH, Page, Past, Unavailable};
use self::cipher::Cipher;
pub use self::log::Limits;
pub use self::placements::{Confirmed, Placement};
use self::recorder::{Recorder, Shared};
pub use self::upkeep::register_calls;

/// The history's directory within that of the replica.
const DIRECTORY: &str = "changes";
/// Maximum number of requests that read the history at once. Administrators and tenants each have as many.
const READERS_MAX: usize = 4;

/// The history of one member, across the openings of its replica.
pub struct History {
    limits: Limits,
    shared: Arc<Shared>,
    recorders: watch::Sender<Option<Arc<Recorder>>>,
    /// The directory of the replica that was opened last.
    replica_dir: Mutex<Option<PathBuf>>,
    readers: FairSlots,
}

/// Statistics for metrics. The counters start with the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stats {
    /// Size on disk.
    pub bytes: u64,
    /// Number of changes and Events recorded.
    pub changes: u64,
    /// Number of writes that were dropped because the disk did not keep up.
    pub lost: u64,
    /// Time for which the history's thread has worked.
    pub busy: Duration,
}

impl History {
    /// Creates the history. It records once a store is opened with it, and names authors once it is started.
    pub fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self {
            limits,
            shared: Arc::default(),
            recorders: watch::Sender::new(None),
            replica_dir: Mutex::default(),
            readers: FairSlots::new(READERS_MAX),
        })
    }

    /// Connects the history to its member, and starts its upkeep. `encrypted` has the resources that are encrypted at
    /// rest besides Secrets.
    pub fn start(
        self: &Arc<Self>,
        member: &Member,
        key_store: &Arc<KeyStore>,
        encrypted: Vec<String>,
        findings: &Arc<Findings>,
    ) {
        let (view, clock) = (member.watch_membership_view(), member.clock());
        // The level never falls, and finding it takes a search of the chain.
        let has_level = std::sync::atomic::AtomicBool::new(false);
        let time = move || {
            if !has_level.load(Ordering::Relaxed) {
                has_custody(view.borrow().state().level()).then_some(())?;
                has_level.store(true, Ordering::Relaxed);
            }
            Some(clock.unix_ms())
        };
        self.shared.clock.get_or_init(|| Box::new(time));
        let policy = encryption::policy(Arc::clone(key_store), member.entropy(), encrypted);
        self.shared.cipher.get_or_init(|| Cipher(policy));
        let upkeep = upkeep::run(
            Arc::clone(self),
            member.clone(),
            Arc::clone(key_store),
            Arc::clone(findings),
        );
        member.supervise("history upkeep", Box::pin(upkeep));
    }

    /// Returns the statistics, or `None` without a replica.
    pub fn stats(&self) -> Option<Stats> {
        self.recorder().map(|_| Stats {
            bytes: self.shared.bytes.load(Ordering::Relaxed),
            changes: self.shared.changes.load(Ordering::Relaxed),
            lost: self.shared.lost.load(Ordering::Relaxed),
            busy: Duration::from_micros(self.shared.busy_us.load(Ordering::Relaxed)),
        })
    }

    fn is_enabled(&self) -> bool {
        !self.limits.retention.is_zero()
    }

    fn recorder(&self) -> Option<Arc<Recorder>> {
        self.recorders.borrow().clone()
    }

    fn attribution_time_ms(&self) -> Option<u64> {
        self.shared.clock.get()?()
    }

    fn unavailable(&self) -> Option<Unavailable> {
        if !self.is_enabled() {
            return Some(Unavailable::Disabled);
        }
        self.attribution_time_ms().is_none().then_some(Unavailable::FormatLevel)
    }

    async fn respond(&self, server: &Loopback, path: &str, query: &str, user: &Identity) -> Result<Vec<u8>, Status> {
        let storage = server.storage();
        storage
            .linearize_patiently()
            .await
            .map_err(|error| storage.read_status(&error))?;
        let permit = Arc::new(self.readers.acquire(server.tenant_of(user).await).await);
        let recorder = self
            .recorder()
            .ok_or_else(|| Status::unavailable("this member's replica is not open"))?;
        let json = if path == ENTRIES_PATH {
            let query = request::entries_query(query)?;
            serde_json::to_vec(&match self.unavailable() {
                None => {
                    let view = recorder.view().await.map_err(read::unreadable)?;
                    entries::page(server, user, view, query, &permit).await?
                }
                unavailable => Page {
                    unavailable,
                    ..Page::default()
                },
            })
        } else {
            let query = request::objects_query(query)?;
            serde_json::to_vec(&match self.unavailable() {
                None => objects::page(server, user, &recorder, query, &permit).await?,
                Some(unavailable) => Past::Unavailable(unavailable),
            })
        };
        json.map_err(Status::internal)
    }
}

impl Recorders for History {
    fn open(&self, dir: &Path) -> Arc<dyn engenho_store::Recorder> {
        self.close();
        *self.replica_dir.lock() = Some(dir.to_owned());
        let recorder = Recorder::start(dir.join(DIRECTORY), self.limits, Arc::clone(&self.shared));
        self.recorders.send_replace(Some(Arc::clone(&recorder)));
        recorder
    }

    fn close(&self) {
        if let Some(recorder) = self.recorder() {
            foundation::file::may_hang(|| recorder.close());
            self.recorders.send_replace(None);
        }
    }
}

#[async_trait::async_trait]
impl Handler for History {
    fn handles(&self, info: &RequestInfo) -> bool {
        info.verb == "get" && [ENTRIES_PATH, OBJECTS_PATH].contains(&info.path.as_str())
    }

    async fn serve(
        &self,
        server: &Loopback,
        info: &RequestInfo,
        user: &Identity,
        request: Request<Body>,
    ) -> Result<Response<Body>, Status> {
        refuse_node(user, &info.path)?;
        let query = request.uri().query().unwrap_or_default().to_owned();
        let json = Box::pin(self.respond(server, &info.path, &query, user)).await;
        if json.as_ref().is_err_and(|status| status.code == 503) {
            // The read may have found a damaged segment, which a peer can replace.
            self.shared.attention.notify_one();
        }
        let mut response = Response::new(body::full(json?));
        let content_type = HeaderValue::from_static("application/json");
        response.headers_mut().insert(header::CONTENT_TYPE, content_type);
        Ok(response)
    }
}

/// Returns whether an annotation holds a status. The history ignores its changes, so a restore leaves it alone.
pub fn is_status_annotation(name: &str) -> bool {
    churn::is_status_annotation(name.as_bytes())
}
