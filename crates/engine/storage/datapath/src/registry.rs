//! The volumes of this node by name.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use engenho_replication::Record;
use foundation::task::Thread;
use parking_lot::Mutex;

use crate::assignments::{NAME_BYTES_MAX, is_valid_name};
use crate::control::{Refusal, Response, failed_to};
use crate::host::Host;
use crate::volume::{Volume, export};

pub(crate) struct Registry {
    host: Arc<Host>,
    /// Never held during I/O.
    volumes: Mutex<BTreeMap<String, Arc<Volume>>>,
}

impl Registry {
    /// Starts every volume that has an assignment or a device.
    pub(crate) fn resume(host: Arc<Host>) -> io::Result<Self> {
        let (views, devices): (Vec<_>, Vec<_>) = host.frontend.devices().into_iter().partition(export::is_view);
        for view in views {
            let host = host.clone();
            Thread::isolated("volume view removal").spawn(move || drop(export::remove_view(&host, &view)))?;
        }
        let mut names = BTreeSet::from_iter(host.assignments.names()?);
        names.extend(devices.iter().map(|device| device.name.clone()));
        let mut volumes = BTreeMap::new();
        for name in names {
            let device = devices.iter().find(|device| device.name == name);
            // Without a readable record, the volume and its device wait for the next assignment.
            let volume = Volume::start(&host, &name, Some(host.assignments.load(&name)), device)?;
            volumes.insert(name, volume);
        }
        Ok(Self {
            host,
            volumes: Mutex::new(volumes),
        })
    }

    pub(crate) fn get(&self, name: &str) -> Response<Arc<Volume>> {
        let volume = self.volumes.lock().get(name).cloned();
        volume.ok_or_else(|| Refusal::UnknownVolume.because(format!("volume {name} is not assigned to this node")))
    }

    pub(crate) fn all(&self) -> Vec<Arc<Volume>> {
        self.volumes.lock().values().cloned().collect()
    }

    pub(crate) fn assign(&self, name: &str, record: Record) -> Response<()> {
        if !is_valid_name(name) {
            return Err(Refusal::Invalid.because(format!(
                "invalid volume name {name:?}; use a letter or digit first, and at most {NAME_BYTES_MAX} letters, \
                 digits, dots, dashes or underscores"
            )));
        }
        let mut volumes = self.volumes.lock();
        let volume = match volumes.get(name) {
            Some(volume) => volume.clone(),
            None => Volume::start(&self.host, name, None, None).map_err(failed_to("start the volume"))?,
        };
        volumes.insert(name.to_owned(), volume.clone());
        drop(volumes);
        volume.assign(record)
    }

    pub(crate) fn forget(&self, name: &str) -> Response<()> {
        if let Ok(volume) = self.get(name) {
            volume.retire()?;
            self.volumes.lock().retain(|_, other| !Arc::ptr_eq(other, &volume));
            self.host.revision.advance();
        }
        Ok(())
    }

    /// Calls `exit` if there is no volume. None is assigned meanwhile.
    pub(crate) fn if_unused(&self, exit: impl FnOnce()) {
        let volumes = self.volumes.lock();
        if volumes.is_empty() {
            exit();
        }
    }

    /// Runs `step` for all volumes at once, and waits at most `timeout` for it.
    pub(crate) fn for_each_within(&self, timeout: Duration, step: fn(&Arc<Volume>)) {
        let (running, finished) = mpsc::sync_channel::<()>(0);
        for volume in self.all() {
            let running = running.clone();
            let _ = Thread::isolated("volume shutdown").spawn(move || {
                step(&volume);
                drop(running);
            });
        }
        drop(running);
        let _ = finished.recv_timeout(timeout);
    }
}
