//! The facilities that all volumes of a node share.

use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use engenho_blockdev::{Frontend, FuseLoop, Idle, Keeper, Threads};
use engenho_peer_link::Identity;
use engenho_replica_store::Store;
use engenho_replication::MESSAGE_BYTES_MAX;
use parking_lot::{Condvar, Mutex};

use crate::assignments::Assignments;
use crate::control::Config;
use crate::registry::Registry;
use crate::timer::Timer;
use crate::volume::Volume;
use crate::volume::reader::Reader;

pub(crate) struct Host {
    pub config: Config,
    pub boot_id: String,
    pub identity: Identity,
    pub links: engenho_peer_link::Config,
    pub assignments: Assignments,
    pub store: Store,
    pub frontend: Box<dyn Frontend>,
    pub revision: Revision,
    pub timer: Timer,
    pub replica_threads: Arc<Threads>,
    pub idle_links: Arc<Idle<Reader>>,
    pub link_writers: Arc<Threads>,
    /// The number of volumes that share the node's rate for resyncs and scrubs.
    pub copying: AtomicU64,
    /// Set once the stored volumes have started.
    pub registry: OnceLock<Weak<Registry>>,
}

impl Host {
    pub(crate) fn new(config: Config, keeper: Keeper, run_dir: &Path) -> io::Result<Self> {
        let assignments = Assignments::open(&config.state).map_err(about(&config.state))?;
        Ok(Self {
            boot_id: foundation::boot::id().map_err(about(Path::new(foundation::boot::ID_PATH)))?,
            identity: Identity::load_or_create(&config.state.join("key")).map_err(io::Error::other)?,
            links: engenho_peer_link::Config {
                frame_bytes_max: MESSAGE_BYTES_MAX,
                // A device's requests in flight, and those that a resync target trails by.
                queue_bytes_max: 64 << 20,
                ..Default::default()
            },
            assignments,
            store: Store::new(&config.store),
            frontend: Box::new(FuseLoop::new(keeper, run_dir).map_err(io::Error::other)?),
            revision: Revision {
                value: Mutex::new(random()?),
                changed: Condvar::new(),
            },
            timer: Timer::default(),
            replica_threads: Threads::new("volume replica"),
            idle_links: Idle::start("idle links", Threads::new("link reader"))?,
            link_writers: Threads::new("link writer"),
            copying: AtomicU64::new(0),
            registry: OnceLock::new(),
            config,
        })
    }

    /// Returns the error of a thread that failed to start on demand.
    pub(crate) fn thread_failure(&self) -> Option<String> {
        let kinds = [&self.replica_threads, &self.idle_links.threads, &self.link_writers];
        let device_failure = self.frontend.thread_failure();
        device_failure.or_else(|| kinds.iter().find_map(|threads| threads.first_failure()))
    }

    /// Returns a volume of this node, such as the source of a clone.
    pub(crate) fn volume(&self, name: &str) -> Option<Arc<Volume>> {
        self.registry.get()?.upgrade()?.get(name).ok()
    }
}

/// The revision of the status, on which watches wait.
pub(crate) struct Revision {
    value: Mutex<u64>,
    changed: Condvar,
}

impl Revision {
    /// Wakes the watches. Call it after the change.
    pub(crate) fn advance(&self) {
        *self.value.lock() += 1;
        self.changed.notify_all();
    }

    /// Returns the revision once it is not `seen`, or after `timeout`.
    pub(crate) fn after(&self, seen: u64, timeout: Duration) -> u64 {
        let mut value = self.value.lock();
        self.changed.wait_while_for(&mut value, |value| *value == seen, timeout);
        *value
    }
}

/// Returns the next whole multiple of `period`, so that the periodic work of all threads shares its wake-ups.
pub(crate) fn next_tick(period: Duration) -> Instant {
    foundation::tick::next_at(period).into_std()
}

/// Returns the time until [`next_tick`].
pub(crate) fn until_tick(period: Duration) -> Duration {
    next_tick(period).saturating_duration_since(Instant::now())
}

/// Returns a random positive number that fits into an integer of the Kubernetes API.
pub(crate) fn random() -> io::Result<u64> {
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    Ok((random >> 2) + 1)
}

/// Returns a function that adds `path` to an error.
pub(crate) fn about(path: &Path) -> impl FnOnce(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}
