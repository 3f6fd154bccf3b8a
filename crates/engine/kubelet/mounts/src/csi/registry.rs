//! Kubelet plugin watcher: registers CSI drivers and other plugins from their sockets in `plugins_registry`.
//!
//! The sockets on disk are reconciled with the registered plugins whenever the directory changes or a retry is due.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use engenho_apimachinery::distributions::with_kubelet_root;
use foundation::Backoff;
use futures_util::future::join_all;
use parking_lot::RwLock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::driver::{Driver, call_with_timeout, connect};
use super::node::CsiNodePublisher;
use super::registration::registration_client::RegistrationClient;
use super::registration::{self, InfoRequest, RegistrationStatus};
use super::v1::NodeGetInfoResponse;
use crate::VolumeError;
use crate::dir_watch::DirWatcher;
use crate::plugins::{PluginHandler, PluginInfo};

const CSI: &str = "CSIPlugin";
const CALL_MAX: Duration = Duration::from_secs(10);
/// Delays between attempts.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(120));
/// Delay before the second attempt at a socket that did not answer. Its plugin was probably about to listen.
const STARTING_DELAY: Duration = Duration::from_millis(20);
/// Maximum interval between directory rescans.
const RESCAN_INTERVAL: Duration = Duration::from_secs(60);
const SOCKETS_MAX: usize = 256;

/// Registered CSI drivers, by name.
#[derive(Default)]
pub(crate) struct Drivers {
    by_name: RwLock<BTreeMap<String, Driver>>,
}

impl Drivers {
    pub(crate) fn names(&self) -> Vec<String> {
        self.by_name.read().keys().cloned().collect()
    }

    /// Returns a registered driver.
    ///
    /// # Errors
    /// No driver of that name is registered. The message is upstream's.
    pub(crate) fn get(&self, name: &str) -> Result<Driver, VolumeError> {
        let found = self.by_name.read().get(name).cloned();
        found.ok_or_else(|| {
            VolumeError::Driver(format!(
                "driver name {name} not found in the list of registered CSI drivers"
            ))
        })
    }
}

/// Registration state of a plugin socket.
struct PluginState {
    /// Inode and ctime. A restarted driver creates a new socket with the same name.
    identity: (u64, i64, i64),
    stage: Stage,
    failures: u32,
    /// Time of the next attempt.
    next: Option<Instant>,
}

/// Registration progress of a plugin.
enum Stage {
    Found,
    /// Usable by pods, but not yet published in the CSINode.
    Usable {
        name: String,
        info: NodeGetInfoResponse,
    },
    Announced {
        name: String,
    },
    /// Registered with the handler at this index.
    Handled(usize),
    /// A plugin of a type that has no handler.
    Foreign,
}

impl Stage {
    fn driver(&self) -> Option<&str> {
        match self {
            Self::Usable { name, .. } | Self::Announced { name } => Some(name),
            Self::Found | Self::Handled(_) | Self::Foreign => None,
        }
    }
}

/// Watches a directory for plugin sockets until `stop` is cancelled.
pub(crate) async fn watch_plugins(
    dir: &Path,
    drivers: &Drivers,
    handlers: &[&dyn PluginHandler],
    client: engenho_client::Client,
    node: &str,
    stop: &CancellationToken,
) {
    let announcer = CsiNodePublisher {
        client,
        node_name: node.to_owned(),
    };
    let changes = DirWatcher::of(dir);
    let mut known: HashMap<PathBuf, PluginState> = HashMap::new();
    let mut gone: Vec<String> = Vec::new();
    let mut has_begun = false;
    let mut failures = 0;
    while !stop.is_cancelled() {
        let lost = rescan(dir, &mut known, handlers);
        for name in lost {
            let is_back = known.values().any(|known| known.stage.driver() == Some(&name));
            if !is_back {
                drivers.by_name.write().remove(&name);
                gone.push(name);
            }
        }
        let work = async {
            let mut is_done = true;
            if !has_begun {
                has_begun = announcer.begin().await.is_ok();
                is_done &= has_begun;
            }
            let steps = known
                .iter_mut()
                .map(|(socket, known)| advance(socket, known, drivers, handlers, &announcer));
            join_all(steps).await;
            // A driver that merely restarted has registered again by now.
            let mut left = Vec::new();
            for name in std::mem::take(&mut gone) {
                if known.values().any(|known| known.stage.driver() == Some(&name)) {
                    continue;
                }
                tracing::info!(driver = name, "CSI driver deregistered");
                if let Err(error) = announcer.remove(&name).await {
                    tracing::warn!(driver = name, %error, "failed to remove CSI driver from CSINode; will retry");
                    left.push(name);
                }
            }
            is_done &= left.is_empty();
            gone = left;
            is_done
        };
        let is_done = tokio::select! {
            () = stop.cancelled() => return,
            is_done = work => is_done,
        };
        failures = if is_done { 0 } else { failures + 1 };
        let own = (!is_done).then(|| Instant::now() + pause(failures));
        let next = known.values().filter_map(|known| known.next).chain(own).min();
        let latest = Instant::now() + RESCAN_INTERVAL;
        tokio::select! {
            () = stop.cancelled() => return,
            () = changes.next() => {}
            () = tokio::time::sleep_until(next.map_or(latest, |next| next.min(latest))) => {}
        }
    }
}

fn pause(failures: u32) -> Duration {
    RETRY_BACKOFF.delay(failures.saturating_add(1))
}

/// Returns true if a failure needs no warning: the first attempt can fall between a plugin's `bind` and `listen`.
fn is_starting(has_answered: bool, failures: u32) -> bool {
    !has_answered && failures == 1
}

fn registration_pause(has_answered: bool, failures: u32) -> Duration {
    match is_starting(has_answered, failures) {
        true => STARTING_DELAY,
        false => pause(failures - u32::from(!has_answered)),
    }
}

/// Syncs `known` with the directory, and returns the drivers whose sockets were removed or replaced.
fn rescan(dir: &Path, known: &mut HashMap<PathBuf, PluginState>, handlers: &[&dyn PluginHandler]) -> Vec<String> {
    let mut found = HashMap::new();
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    for entry in entries.take(SOCKETS_MAX) {
        let is_hidden = entry.file_name().as_encoded_bytes().starts_with(b".");
        let Ok(metadata) = fs::metadata(entry.path()) else {
            continue;
        };
        if !is_hidden && metadata.file_type().is_socket() {
            found.insert(entry.path(), (metadata.ino(), metadata.ctime(), metadata.ctime_nsec()));
        }
    }
    let mut lost = Vec::new();
    known.retain(|path, known| {
        let is_same = found.get(path) == Some(&known.identity);
        if !is_same {
            lost.extend(known.stage.driver().map(str::to_owned));
            if let Stage::Handled(index) = known.stage {
                handlers[index].deregister(path);
            }
        }
        is_same
    });
    for (path, identity) in found {
        known.entry(path).or_insert(PluginState {
            identity,
            stage: Stage::Found,
            failures: 0,
            next: Some(Instant::now()),
        });
    }
    lost
}

/// Advances a plugin's registration, if its next attempt is due.
async fn advance(
    socket: &Path,
    known: &mut PluginState,
    drivers: &Drivers,
    handlers: &[&dyn PluginHandler],
    announcer: &CsiNodePublisher,
) {
    if known.next.is_none_or(|next| next > Instant::now()) {
        return;
    }
    if matches!(known.stage, Stage::Found) {
        let mut client = RegistrationClient::new(connect(socket.to_owned()));
        let info = call_with_timeout(CALL_MAX, client.get_info(InfoRequest {})).await;
        // Notify only a plugin that responded: a socket appears before its server listens, and a registrar exits when
        // it is notified of a failure.
        let has_answered = info.is_ok();
        match async { register_plugin(socket, info?, drivers, handlers).await }.await {
            Ok(stage) => known.stage = stage,
            Err(error) => {
                known.failures += 1;
                known.next = Some(Instant::now() + registration_pause(has_answered, known.failures));
                if is_starting(has_answered, known.failures) {
                    tracing::debug!(socket = %socket.display(), %error, "kubelet plugin does not answer yet; will retry");
                } else {
                    tracing::warn!(socket = %socket.display(), %error, "failed to register kubelet plugin; will retry");
                }
                if has_answered {
                    notify(socket, Some(error.to_string())).await;
                }
                return;
            }
        }
    }
    let announced = match &known.stage {
        Stage::Usable { name, info } => announcer.add(name, info).await.map(|()| name.clone()),
        Stage::Handled(_) => {
            known.failures += 1;
            let is_notified = notify(socket, None).await;
            known.next = (!is_notified).then(|| Instant::now() + pause(known.failures));
            return;
        }
        _ => {
            known.next = None;
            return;
        }
    };
    match announced {
        Ok(name) => {
            tracing::info!(driver = name, "CSI driver registered");
            known.stage = Stage::Announced { name };
            (known.failures, known.next) = (0, None);
            notify(socket, None).await;
        }
        Err(error) => {
            known.failures += 1;
            known.next = Some(Instant::now() + pause(known.failures));
            tracing::warn!(socket = %socket.display(), %error, "failed to add CSI driver to CSINode; will retry");
        }
    }
}

/// Registers a plugin if it is a CSI driver or has a handler.
async fn register_plugin(
    socket: &Path,
    info: registration::PluginInfo,
    drivers: &Drivers,
    handlers: &[&dyn PluginHandler],
) -> Result<Stage, VolumeError> {
    let endpoint = if info.endpoint.is_empty() {
        socket.to_owned()
    } else {
        // The socket is in the root's directory `plugins_registry`.
        let root = socket
            .ancestors()
            .find(|dir| dir.ends_with("plugins_registry"))
            .and_then(Path::parent);
        let endpoint = Path::new(&info.endpoint);
        root.map_or_else(|| endpoint.to_owned(), |root| with_kubelet_root(endpoint, root))
    };
    if let Some(index) = handlers.iter().position(|handler| handler.plugin_type() == info.r#type) {
        let info = PluginInfo {
            name: info.name,
            endpoint,
            versions: info.supported_versions,
        };
        handlers[index].register(socket, info).map_err(VolumeError::Driver)?;
        return Ok(Stage::Handled(index));
    }
    if info.r#type != CSI {
        let why = format!(
            "no handler registered for plugin type: {} at socket {}",
            info.r#type,
            socket.display()
        );
        tracing::info!(why, "ignoring kubelet plugin of unsupported type");
        notify(socket, Some(why)).await;
        return Ok(Stage::Foreign);
    }
    let is_readable = |version: &String| {
        let version = version.trim_start_matches('v');
        version == "1" || version.starts_with("1.")
    };
    if info.name.is_empty() || !info.supported_versions.iter().any(is_readable) {
        let (name, versions) = (&info.name, &info.supported_versions);
        return Err(VolumeError::Driver(format!(
            "CSI driver {name:?} with versions {versions:?} is not supported: a name and CSI version 1.x are required"
        )));
    }
    let driver = Driver::new(endpoint).await?;
    let node = driver.info().await?;
    drivers.by_name.write().insert(info.name.clone(), driver);
    Ok(Stage::Usable {
        name: info.name,
        info: node,
    })
}

/// Calls NotifyRegistrationStatus. Returns whether the call succeeded.
async fn notify(socket: &Path, error: Option<String>) -> bool {
    let mut client = RegistrationClient::new(connect(socket.to_owned()));
    let status = RegistrationStatus {
        plugin_registered: error.is_none(),
        error: error.unwrap_or_default(),
    };
    if let Err(error) = call_with_timeout(CALL_MAX, client.notify_registration_status(status)).await {
        tracing::debug!(socket = %socket.display(), %error, "failed to notify plugin of its registration status");
        return false;
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_unanswered_attempt_is_quiet() {
        assert!(is_starting(false, 1));
        assert!(!is_starting(false, 2));
        assert!(!is_starting(true, 1));
    }

    #[test]
    fn socket_that_does_not_listen_yet_is_tried_again_at_once() {
        let pauses_ms = |has_answered| [1, 2, 3].map(|failures| registration_pause(has_answered, failures).as_millis());
        assert_eq!(pauses_ms(false), [20, 1_000, 2_000]);
        assert_eq!(pauses_ms(true), [1_000, 2_000, 4_000]);
    }
}
