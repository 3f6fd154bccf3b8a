//! The registered DRA plugins. A driver has several instances during a rolling update.
//!
//! A driver whose instances are all deregistered or unreachable for the wiping delay loses its ResourceSlices.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use engenho_mounts::{PluginHandler, PluginInfo};
use foundation::task;
use http_body_util::Empty;
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use tokio::net::UnixStream;
use tokio::sync::Notify;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;

use super::client::Client;
use super::error::DraError;
use super::health::{Health, HealthReports};
use super::slices::SliceWiper;

/// Longest driver name that the API accepts.
const NAME_BYTES_MAX: usize = 63;
const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Delay before a health stream is opened again.
const HEALTH_RETRY: Duration = Duration::from_secs(5);

struct Instance {
    /// The registration socket.
    socket: PathBuf,
    info: PluginInfo,
    client: Client,
    is_connected: bool,
    health: HealthReports,
    _monitor: DropGuard,
    _health_watch: Option<DropGuard>,
}

#[derive(Default)]
struct State {
    /// In order of registration. The watcher of the directory bounds their number.
    instances: Vec<Instance>,
    /// Pending wipes by driver. Removing an entry cancels its task.
    wipes: BTreeMap<String, DropGuard>,
}

pub(super) struct Plugins {
    this: Weak<Self>,
    state: Mutex<State>,
    wiper: SliceWiper,
    wipe_delay: Duration,
    watches_health: bool,
    /// Notified when the health of a device changes.
    pub health_changed: Notify,
    tasks: TaskTracker,
    stop: CancellationToken,
}

impl Plugins {
    pub(crate) fn new(
        wiper: SliceWiper,
        wipe_delay: Duration,
        watches_health: bool,
        tasks: TaskTracker,
        stop: CancellationToken,
    ) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            this: this.clone(),
            state: Mutex::default(),
            wiper,
            wipe_delay,
            watches_health,
            health_changed: Notify::new(),
            tasks,
            stop,
        })
    }

    /// Returns the client of a driver's newest connected instance, or of its newest one if none is connected.
    pub(crate) fn get(&self, driver: &str) -> Result<Client, DraError> {
        let state = self.state.lock();
        let chosen = state.choose(driver).map(|instance| instance.client.clone());
        chosen.ok_or_else(|| DraError::Unregistered {
            driver: driver.to_owned(),
        })
    }

    /// Returns the health of a device, from the driver's newest instance that reports it.
    pub(crate) fn health(&self, driver: &str, pool: &str, device: &str) -> Health {
        let state = self.state.lock();
        let mut instances = state
            .instances
            .iter()
            .rev()
            .filter(|instance| instance.info.name == driver);
        instances
            .find_map(|instance| instance.health.get(pool, device))
            .unwrap_or(Health::UNKNOWN)
    }

    /// Follows the health stream of an instance. While there is none, the health of its devices is unknown.
    async fn watch_health(self: Arc<Self>, socket: PathBuf, client: Client, cancel: CancellationToken) {
        loop {
            if let Err(error) = self.read_health(&socket, &client, &cancel).await {
                tracing::debug!(socket = %socket.display(), %error, "failed to watch the device health of a DRA plugin");
            }
            self.change_health(&socket, &cancel, HealthReports::clear);
            tokio::time::sleep(HEALTH_RETRY).await;
        }
    }

    async fn read_health(
        &self,
        socket: &Path,
        client: &Client,
        cancel: &CancellationToken,
    ) -> Result<(), tonic::Status> {
        let mut stream = client.watch_health().await?;
        let mut expiry: Option<Instant> = None;
        loop {
            let received = match expiry {
                Some(expiry) => tokio::time::timeout_at(expiry, stream.message()).await.ok(),
                None => Some(stream.message().await),
            };
            let devices = match received.transpose()? {
                Some(Some(response)) => response.devices,
                Some(None) => return Ok(()),
                None => Vec::new(),
            };
            expiry = self.change_health(socket, cancel, |health| health.update(devices, Instant::now()));
        }
    }

    /// Changes the health reports of an instance, and returns the time at which the next one expires.
    fn change_health(
        &self,
        socket: &Path,
        cancel: &CancellationToken,
        change: impl FnOnce(&mut HealthReports) -> bool,
    ) -> Option<Instant> {
        let mut state = self.state.lock();
        let instance = state
            .instances
            .iter_mut()
            .find(|instance| instance.socket == socket && !cancel.is_cancelled())?;
        if change(&mut instance.health) {
            self.health_changed.notify_one();
        }
        instance.health.next_expiry()
    }

    /// Schedules or cancels the wiping of a driver's slices. A pending wipe keeps its deadline.
    fn sync_wipe(&self, state: &mut State, driver: &str) {
        if state.choose(driver).is_some_and(|instance| instance.is_connected) {
            state.wipes.remove(driver);
        } else if !state.wipes.contains_key(driver) {
            let name = driver.to_owned();
            let task = self.spawn("ResourceSlice wipe", move |this, cancel| async move {
                tokio::time::sleep(this.wipe_delay).await;
                tracing::info!(
                    driver = name,
                    "deleting the ResourceSlices of an unavailable DRA driver"
                );
                this.wiper.wipe(Some(&name)).await;
                let mut state = this.state.lock();
                if !cancel.is_cancelled() {
                    state.wipes.remove(&name);
                }
            });
            state.wipes.insert(driver.to_owned(), task);
        }
    }

    /// Keeps an idle HTTP/2 connection to a plugin, to notice a crash that leaves its sockets behind. The gRPC channel
    /// does not report its state.
    async fn monitor(self: Arc<Self>, socket: PathBuf, endpoint: PathBuf, cancel: CancellationToken) {
        let set_connected = |is_connected: bool| {
            let mut state = self.state.lock();
            // Once cancelled, the socket may belong to a newer instance.
            let mut instances = state.instances.iter_mut().filter(|_| !cancel.is_cancelled());
            if let Some(instance) = instances.find(|instance| instance.socket == socket) {
                instance.is_connected = is_connected;
                let driver = instance.info.name.clone();
                self.sync_wipe(&mut state, &driver);
            }
        };
        loop {
            if let Ok(stream) = UnixStream::connect(&endpoint).await
                && let Ok((_sender, connection)) = hyper::client::conn::http2::handshake::<_, _, Empty<Bytes>>(
                    TokioExecutor::new(),
                    TokioIo::new(stream),
                )
                .await
            {
                set_connected(true);
                let result = connection.await;
                tracing::debug!(endpoint = %endpoint.display(), ?result, "lost the connection to a DRA plugin");
                set_connected(false);
            }
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    }

    /// Runs a task until the returned guard is dropped or the kubelet stops.
    fn spawn<F>(&self, name: &'static str, start: impl FnOnce(Arc<Self>, CancellationToken) -> F) -> DropGuard
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let cancel = self.stop.child_token();
        if let Some(this) = self.this.upgrade() {
            let work = cancel.clone().run_until_cancelled_owned(start(this, cancel.clone()));
            task::isolated(name, work).spawn_tracked(&self.tasks);
        }
        cancel.drop_guard()
    }
}

impl State {
    fn choose(&self, driver: &str) -> Option<&Instance> {
        let instances = self.instances.iter().filter(|instance| instance.info.name == driver);
        // Returns the last of equal elements.
        instances.max_by_key(|instance| instance.is_connected)
    }
}

impl PluginHandler for Plugins {
    fn plugin_type(&self) -> &'static str {
        "DRAPlugin"
    }

    fn register(&self, socket: &Path, info: PluginInfo) -> Result<(), String> {
        let (driver, endpoint) = (info.name.clone(), info.endpoint.clone());
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-.".contains(&byte);
        if driver.is_empty() || driver.len() > NAME_BYTES_MAX || !driver.bytes().all(is_valid) {
            return Err(format!(
                "DRA driver name {driver:?} must be a DNS subdomain of at most {NAME_BYTES_MAX} characters"
            ));
        }
        let client = Client::new(&info)?;
        let mut state = self.state.lock();
        if state
            .instances
            .iter()
            .any(|other| other.info.name == driver && other.info.endpoint == endpoint)
        {
            let endpoint = endpoint.display();
            return Err(format!(
                "endpoint {endpoint} already registered for DRA driver plugin {driver}"
            ));
        }
        tracing::info!(driver, endpoint = %endpoint.display(), "registered a DRA plugin");
        let health_watch = self.watches_health.then(|| {
            self.spawn("DRA device health watch", |this, cancel| {
                this.watch_health(socket.to_owned(), client.clone(), cancel)
            })
        });
        state.instances.push(Instance {
            socket: socket.to_owned(),
            info,
            client,
            is_connected: false,
            health: HealthReports::default(),
            _health_watch: health_watch,
            _monitor: self.spawn("DRA plugin monitor", |this, cancel| {
                this.monitor(socket.to_owned(), endpoint, cancel)
            }),
        });
        self.sync_wipe(&mut state, &driver);
        Ok(())
    }

    fn deregister(&self, socket: &Path) {
        let mut state = self.state.lock();
        if let Some(index) = state.instances.iter().position(|instance| instance.socket == socket) {
            let driver = state.instances.remove(index).info.name;
            tracing::info!(driver, socket = %socket.display(), "deregistered a DRA plugin");
            self.health_changed.notify_one();
            self.sync_wipe(&mut state, &driver);
        }
    }
}

#[cfg(test)]
mod tests {
    use engenho_client::fake;
    use k8s_openapi::api::core::v1::Node;
    use tokio::net::UnixListener;
    use tokio::sync::{mpsc, watch};

    use super::*;

    const DEADLINE: Duration = Duration::from_secs(60);

    struct Fixture {
        plugins: Arc<Plugins>,
        /// Method, path and field selector of each API request.
        requests: mpsc::Receiver<String>,
        dir: tempfile::TempDir,
    }

    impl Fixture {
        fn new(wipe_delay: Duration) -> Self {
            let (sender, requests) = mpsc::channel(16);
            let client = fake::scripted(move |request| {
                let fields = request.query.get("fieldSelector").map_or("", String::as_str);
                let _ = sender.try_send(format!("{} {}?fieldSelector={fields}", request.method, request.path));
                (200, serde_json::json!({"metadata": {}, "items": []}))
            });
            let mut node = Node::default();
            node.metadata.name = Some("n1".to_owned());
            let wiper = SliceWiper::new(client, watch::channel(Some(Arc::new(node))).1);
            Self {
                plugins: Plugins::new(wiper, wipe_delay, false, TaskTracker::new(), CancellationToken::new()),
                requests,
                dir: tempfile::tempdir().unwrap(),
            }
        }

        fn register(&self, driver: &str, instance: &str) -> Result<(), String> {
            let info = PluginInfo {
                name: driver.to_owned(),
                endpoint: self.dir.path().join(instance),
                versions: vec!["v1.DRAPlugin".to_owned()],
            };
            self.plugins.register(Path::new(instance), info)
        }

        /// Registers an instance of the driver `gpu`. Dropping the result is a crash.
        async fn start(&self, instance: &str) -> UnixStream {
            let listener = UnixListener::bind(self.dir.path().join(instance)).unwrap();
            self.register("gpu", instance).unwrap();
            let (stream, _) = tokio::time::timeout(DEADLINE, listener.accept())
                .await
                .unwrap()
                .unwrap();
            self.until_chosen(instance, true).await;
            stream
        }

        async fn until_chosen(&self, instance: &str, is_connected: bool) {
            let is_chosen = || {
                let state = self.plugins.state.lock();
                state
                    .choose("gpu")
                    .is_some_and(|one| one.socket == Path::new(instance) && one.is_connected == is_connected)
            };
            let wait = foundation::Wait::new("the choice of an instance", DEADLINE).every(Duration::from_millis(5));
            wait.until_true(is_chosen).await.unwrap();
        }

        fn is_wipe_pending(&self) -> bool {
            self.plugins.state.lock().wipes.contains_key("gpu")
        }
    }

    #[tokio::test]
    async fn newest_connected_instance_is_used_and_keeps_the_slices() {
        let fixture = Fixture::new(DEADLINE * 10);
        let _old = fixture.start("old").await;
        drop(fixture.start("new").await);
        fixture.until_chosen("old", true).await;
        assert!(!fixture.is_wipe_pending());

        fixture.plugins.deregister(Path::new("old"));
        fixture.until_chosen("new", false).await;
        fixture.plugins.deregister(Path::new("new"));
        assert!(fixture.is_wipe_pending());
        assert_eq!(
            fixture.plugins.get("gpu").unwrap_err().to_string(),
            "DRA driver gpu is not registered"
        );
        let _next = fixture.start("next").await;
        assert!(!fixture.is_wipe_pending());
    }

    #[tokio::test]
    async fn unreachable_driver_loses_its_slices() {
        let mut fixture = Fixture::new(Duration::from_millis(10));
        fixture.register("gpu", "dead").unwrap();
        let request = tokio::time::timeout(DEADLINE, fixture.requests.recv())
            .await
            .unwrap()
            .unwrap();
        assert!(
            request.starts_with("DELETE /apis/resource.k8s.io/v1/resourceslices?"),
            "{request}"
        );
        assert!(
            request.ends_with("fieldSelector=spec.nodeName=n1,spec.driver=gpu"),
            "{request}"
        );
    }

    #[tokio::test]
    async fn invalid_names_and_taken_endpoints_are_refused() {
        let fixture = Fixture::new(DEADLINE);
        for name in ["", "a,b", &"a".repeat(64)] {
            assert!(fixture.register(name, "one").unwrap_err().contains("DNS subdomain"));
        }
        fixture.register("gpu", "one").unwrap();
        assert!(
            fixture
                .register("gpu", "one")
                .unwrap_err()
                .contains("already registered")
        );
    }
}
