//! Per-client queues in front of password hashes and authentication servers.
//!
//! A client's requests wait for each other before they join a shared queue, so a flood delays only its sender. Passwords
//! that follow a wrong one have queues of their own, because a single hash of a flood can take a second.

use std::collections::HashMap;
use std::hash::Hash;
use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use foundation::task;
use tokio::sync::{Mutex, OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::limits::client_key;

/// Requests that one client may have at an authentication server, if that has admitted its last one, and otherwise.
const ADMITTED_REQUESTS_MAX: u32 = 16;
const STRANGER_REQUESTS_MAX: u32 = 2;
/// Time for which a request without an answer still counts. The server may go on with a cancelled one.
const UNANSWERED_HOLD: Duration = Duration::from_millis(500);

/// Time after a wrong password for which a client's further ones for that user are in [`Lane::Retry`].
const RETRY_PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of remembered pairs of a client and a user.
const FAILURES_MAX: usize = 10_000;

/// The class of a password check. No check waits for one of the other class.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    First,
    Retry,
}

/// A value for each key that has a [`Handle`].
struct Keyed<K, V>(parking_lot::Mutex<HashMap<K, (usize, Arc<V>)>>);

struct Handle<K: Hash + Eq, V> {
    all: Arc<Keyed<K, V>>,
    key: K,
    value: Arc<V>,
}

impl<K, V> Default for Keyed<K, V> {
    fn default() -> Self {
        Self(parking_lot::Mutex::default())
    }
}

impl<K: Hash + Eq + Clone, V: Default> Keyed<K, V> {
    fn get(self: &Arc<Self>, key: K) -> Handle<K, V> {
        let mut all = self.0.lock();
        let (handles, value) = all.entry(key.clone()).or_default();
        *handles += 1;
        Handle {
            all: Arc::clone(self),
            key,
            value: Arc::clone(value),
        }
    }
}

impl<K: Hash + Eq, V> Deref for Handle<K, V> {
    type Target = V;

    fn deref(&self) -> &V {
        &self.value
    }
}

impl<K: Hash + Eq, V> Drop for Handle<K, V> {
    fn drop(&mut self) {
        let mut all = self.all.0.lock();
        match all.get_mut(&self.key) {
            Some((handles @ 2.., _)) => *handles -= 1,
            _ => drop(all.remove(&self.key)),
        }
    }
}

/// One client's use of one authentication server.
struct Window {
    /// Held by the first request in the queue, which alone reads `is_admitted`.
    head: Mutex<()>,
    permits: Arc<Semaphore>,
    is_admitted: AtomicBool,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            head: Mutex::default(),
            permits: Arc::new(Semaphore::new(ADMITTED_REQUESTS_MAX as usize)),
            is_admitted: AtomicBool::new(false),
        }
    }
}

type WindowHandle = Handle<(IpAddr, Arc<str>), Window>;

/// Counts as a request at an authentication server.
pub(crate) struct Asking(Option<(WindowHandle, OwnedSemaphorePermit)>);

impl Asking {
    pub(crate) fn answered(mut self, is_admitted: bool) {
        if let Some((window, _permit)) = self.0.take() {
            window.is_admitted.store(is_admitted, Ordering::Relaxed);
        }
    }
}

impl Drop for Asking {
    fn drop(&mut self) {
        let Some((window, permit)) = self.0.take() else { return };
        window.is_admitted.store(false, Ordering::Relaxed);
        if tokio::runtime::Handle::try_current().is_ok() {
            let holding = async move {
                tokio::time::sleep(UNANSWERED_HOLD).await;
                drop((permit, window));
            };
            task::isolated("gateway unanswered login request", holding).spawn();
        }
    }
}

/// The queues of all clients.
#[derive(Default)]
pub(crate) struct LoginQueues {
    by_user: Arc<Keyed<(IpAddr, blake3::Hash), Mutex<()>>>,
    by_client: Arc<Keyed<(IpAddr, Lane), Mutex<()>>>,
    /// The start of each client's last check for a user, unless that has succeeded.
    failures: parking_lot::Mutex<HashMap<(IpAddr, blake3::Hash), Instant>>,
    windows: Arc<Keyed<(IpAddr, Arc<str>), Window>>,
}

impl LoginQueues {
    /// Runs `check` once the client has no other in progress in its lane. The users behind one address take turns too.
    /// `check` returns whether the password is right.
    pub(crate) async fn check_password<F: Future<Output = Option<bool>>>(
        &self,
        client: IpAddr,
        user: blake3::Hash,
        check: impl FnOnce(Lane) -> F,
    ) -> Option<bool> {
        let key = (client_key(client), user);
        let of_user = self.by_user.get(key);
        let _user_guard = of_user.lock().await;
        let lane = self.begin(key);
        let of_client = self.by_client.get((key.0, lane));
        let _client_guard = of_client.lock().await;
        let is_right = check(lane).await;
        if is_right == Some(true) {
            self.failures.lock().remove(&key);
        }
        is_right
    }

    /// Counts a check as failed in advance, because its client may cancel it while the hash goes on.
    fn begin(&self, key: (IpAddr, blake3::Hash)) -> Lane {
        let mut failures = self.failures.lock();
        if failures.len() >= FAILURES_MAX {
            failures.clear();
        }
        match failures.insert(key, Instant::now()) {
            Some(last) if last.elapsed() < RETRY_PERIOD => Lane::Retry,
            _ => Lane::First,
        }
    }

    /// Waits until the client may send another request to an authentication server.
    pub(crate) async fn ask(&self, client: IpAddr, server: Arc<str>) -> Option<Asking> {
        let window = self.windows.get((client_key(client), server));
        let head = window.head.lock().await;
        let weight = match window.is_admitted.load(Ordering::Relaxed) {
            true => 1,
            false => ADMITTED_REQUESTS_MAX / STRANGER_REQUESTS_MAX,
        };
        let permit = Arc::clone(&window.permits).acquire_many_owned(weight).await.ok()?;
        drop(head);
        Some(Asking(Some((window, permit))))
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;
    use tokio::time::{sleep, timeout};

    use super::*;

    const WORK: Duration = Duration::from_millis(100);

    fn client(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    #[tokio::test(start_paused = true)]
    async fn flood_of_passwords_delays_no_other_client_or_user() {
        for (host, user) in [(2, "ann"), (1, "bob")] {
            let queues = Arc::new(LoginQueues::default());
            let cores = Arc::new([Mutex::new(()), Mutex::new(())]);
            let log_in = |host: u8, user: &str| {
                let queues = Arc::clone(&queues);
                let cores = Arc::clone(&cores);
                let user = blake3::hash(user.as_bytes());
                async move {
                    let hashing = |lane: Lane| async move {
                        let _core = cores[lane as usize].lock().await;
                        sleep(WORK).await;
                        Some(false)
                    };
                    queues.check_password(client(host), user, hashing).await;
                }
            };
            let mut flood = JoinSet::from_iter((0..500).map(|_| log_in(1, "ann")));
            sleep(3 * WORK / 2).await;
            let started = Instant::now();
            log_in(host, user).await;
            assert!(started.elapsed() < 5 * WORK / 4, "{:?}", started.elapsed());
            flood.shutdown().await;
            assert!(queues.by_user.0.lock().is_empty() && queues.by_client.0.lock().is_empty());
        }
    }

    /// Returns the requests that a client can start without a wait.
    async fn fill(queues: &LoginQueues, host: u8) -> Vec<Asking> {
        let mut started = Vec::new();
        while let Ok(asking) = timeout(Duration::ZERO, queues.ask(client(host), "sso".into())).await {
            started.extend(asking);
        }
        started
    }

    #[tokio::test(start_paused = true)]
    async fn window_widens_for_an_admitted_client_and_outlasts_cancelled_requests() {
        let queues = LoginQueues::default();
        let mut first = fill(&queues, 1).await;
        assert_eq!((first.len(), fill(&queues, 2).await.len()), (2, 2));
        first.remove(0).answered(true);
        let more = fill(&queues, 1).await;
        assert_eq!(more.len(), 8);
        drop((first, more));
        assert!(fill(&queues, 1).await.is_empty());
        sleep(2 * UNANSWERED_HOLD).await;
        assert!(queues.windows.0.lock().is_empty());
    }
}
