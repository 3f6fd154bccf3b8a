//! Finds drivers by the sockets that they put into a directory, and tells the cluster of them.
//!
//! What is there is compared with what is known, again and again: when the directory changes, and when something that
//! failed is to be tried again.

use std::collections::{BTreeMap, HashMap};
use std::fs;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::RwLock;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::driver::{Driver, answer, connect};
use super::node::Announcer;
use super::registration::registration_client::RegistrationClient;
use super::registration::{self, InfoRequest, RegistrationStatus};
use super::v1::NodeGetInfoResponse;
use crate::VolumeError;
use crate::changes::DirChanges;
use crate::plugins::{PluginHandler, PluginInfo};

const CSI: &str = "CSIPlugin";
const CALL_MAX: Duration = Duration::from_secs(10);
/// Between attempts, the longer the more of them failed.
const RETRY_MIN: Duration = Duration::from_millis(500);
const RETRY_MAX: Duration = Duration::from_secs(120);
/// The directory is read again at least so often.
const LOOK_EVERY: Duration = Duration::from_secs(60);
const SOCKETS_MAX: usize = 256;

/// The drivers that can be used, by name.
#[derive(Default)]
pub(crate) struct Drivers {
    by_name: RwLock<BTreeMap<String, Driver>>,
}

impl Drivers {
    /// A driver that made itself known.
    ///
    /// # Errors
    /// None of that name did, in upstream's words.
    pub fn get(&self, name: &str) -> Result<Driver, VolumeError> {
        let found = self.by_name.read().get(name).cloned();
        found.ok_or_else(|| {
            VolumeError::Driver(format!(
                "driver name {name} not found in the list of registered CSI drivers"
            ))
        })
    }
}

/// A socket that was found.
struct Known {
    /// A driver that starts again makes a new file of the same name.
    identity: (u64, i64, i64),
    stage: Stage,
    failures: u32,
    /// When to go on.
    next: Option<Instant>,
}

/// How far a driver is.
enum Stage {
    Found,
    /// Pods can use it, but the cluster doesn't know yet.
    Usable {
        name: String,
        info: NodeGetInfoResponse,
    },
    Announced {
        name: String,
    },
    /// Registered with the handler at this index.
    Handled(usize),
    /// A plugin of another kind.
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

/// Follows the sockets in a directory until `stop` is cancelled.
pub(crate) async fn watch_plugins(
    dir: &Path,
    drivers: &Drivers,
    handlers: &[&dyn PluginHandler],
    client: kube::Client,
    node: &str,
    stop: &CancellationToken,
) {
    let announcer = Announcer {
        client,
        node_name: node.to_owned(),
    };
    let changes = DirChanges::of(dir);
    let mut known: HashMap<PathBuf, Known> = HashMap::new();
    let mut gone: Vec<String> = Vec::new();
    let mut has_begun = false;
    let mut failures = 0;
    while !stop.is_cancelled() {
        let lost = look(dir, &mut known, handlers);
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
            // A driver that only started again is back by now.
            let mut left = Vec::new();
            for name in std::mem::take(&mut gone) {
                if known.values().any(|known| known.stage.driver() == Some(&name)) {
                    continue;
                }
                tracing::info!(driver = name, "a storage driver is gone");
                if let Err(error) = announcer.remove(&name).await {
                    tracing::warn!(driver = name, %error, "the cluster is not told yet that a driver is gone");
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
        let latest = Instant::now() + LOOK_EVERY;
        tokio::select! {
            () = stop.cancelled() => return,
            () = changes.next() => {}
            () = tokio::time::sleep_until(next.map_or(latest, |next| next.min(latest))) => {}
        }
    }
}

fn pause(failures: u32) -> Duration {
    RETRY_MIN.saturating_mul(1 << failures.min(16)).min(RETRY_MAX)
}

/// Brings `known` up to date with the directory, and gives the drivers whose sockets are gone or new.
fn look(dir: &Path, known: &mut HashMap<PathBuf, Known>, handlers: &[&dyn PluginHandler]) -> Vec<String> {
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
        known.entry(path).or_insert(Known {
            identity,
            stage: Stage::Found,
            failures: 0,
            next: Some(Instant::now()),
        });
    }
    lost
}

/// Takes a driver one stage on, if it's time for that.
async fn advance(
    socket: &Path,
    known: &mut Known,
    drivers: &Drivers,
    handlers: &[&dyn PluginHandler],
    announcer: &Announcer,
) {
    if known.next.is_none_or(|next| next > Instant::now()) {
        return;
    }
    if matches!(known.stage, Stage::Found) {
        let mut client = RegistrationClient::new(connect(socket.to_owned()));
        let info = answer(CALL_MAX, client.get_info(InfoRequest {})).await;
        // A socket appears before its server listens, and a registrar exits when it is told of a failure.
        let has_answered = info.is_ok();
        match async { introduce(socket, info?, drivers, handlers).await }.await {
            Ok(stage) => known.stage = stage,
            Err(error) => {
                known.failures += 1;
                known.next = Some(Instant::now() + pause(known.failures));
                tracing::warn!(socket = %socket.display(), %error, "a plugin cannot be used yet");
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
            tracing::info!(driver = name, "a storage driver is registered");
            known.stage = Stage::Announced { name };
            (known.failures, known.next) = (0, None);
            notify(socket, None).await;
        }
        Err(error) => {
            known.failures += 1;
            known.next = Some(Instant::now() + pause(known.failures));
            tracing::warn!(socket = %socket.display(), %error, "the cluster is not told yet of a storage driver");
        }
    }
}

/// Makes a plugin usable if it is a storage driver or has a handler.
async fn introduce(
    socket: &Path,
    info: registration::PluginInfo,
    drivers: &Drivers,
    handlers: &[&dyn PluginHandler],
) -> Result<Stage, VolumeError> {
    let endpoint = if info.endpoint.is_empty() {
        socket.to_owned()
    } else {
        PathBuf::from(&info.endpoint)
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
        tracing::info!(why, "a plugin is left alone");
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
            "CSI driver {name:?} with versions {versions:?} cannot be used: it needs a name and version 1"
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

/// Tells a plugin whether it is used. Returns whether the call succeeded.
async fn notify(socket: &Path, error: Option<String>) -> bool {
    let mut client = RegistrationClient::new(connect(socket.to_owned()));
    let status = RegistrationStatus {
        plugin_registered: error.is_none(),
        error: error.unwrap_or_default(),
    };
    if let Err(error) = answer(CALL_MAX, client.notify_registration_status(status)).await {
        tracing::debug!(socket = %socket.display(), %error, "a plugin does not hear whether it is used");
        return false;
    }
    true
}
