//! Temporary snapshots for backups.
//!
//! One that its reader only mounts is a copy-on-write view behind a block device. Any other is a full copy in a file.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use engenho_blockdev::{Device, Fault, Op, Request};
use engenho_replica_store::Error;
use engenho_replication::Regions;
use parking_lot::{Mutex, MutexGuard};

use super::Volume;
use crate::control::{Refusal, Response, failed_to};
use crate::host::{Host, random};

/// The start of the name of a view's device. No volume can have such a name.
const DEVICE_PREFIX: &str = "_view-";

/// The devices of a volume's views by their ID.
pub(super) type Devices = BTreeMap<String, Device>;

/// Returns whether a device belongs to a view, and therefore cannot outlive its process.
pub(crate) fn is_view(device: &Device) -> bool {
    device.name.starts_with(DEVICE_PREFIX)
}

/// Removes the device of a view, even if it is mounted. Its writes need no flush.
pub(crate) fn remove_view(host: &Host, device: &Device) -> Response<()> {
    host.frontend.fail(&device.name);
    let detached = host.frontend.detach(&device.name);
    detached.map_err(failed_to("remove the device of a temporary snapshot"))
}

impl Volume {
    pub(crate) fn take_export(&self, id: &str, may_be_device: bool) -> Response<()> {
        let mut views = self.turn(&self.views)?;
        let size = self.turn(&self.replica)?.as_ref().map(|it| it.disk().view_bytes(id));
        // The device of a view that was given up has cached its blocks.
        if !matches!(size, Some(Ok(_))) {
            self.close_view(&mut views, id)?;
        }
        let mut replica = self.turn(&self.replica)?;
        if replica.as_ref().is_some_and(|machine| machine.awaits_comparison()) {
            return Err(Refusal::NotReady.because(format!(
                "this node has rebooted, and its copy was not yet compared with the others: start their machines, or \
                 see `engenho volume status {}`",
                self.name
            )));
        }
        let Some(machine) = replica.as_mut().filter(|machine| machine.is_current()) else {
            return Err(Refusal::NotReady.because(format!("this node has no in-sync replica of volume {}", self.name)));
        };
        // This wakes the replica's thread, which makes the copy or watches the free space.
        self.inbox.request_apply();
        let disk = machine.disk_mut();
        let is_view = may_be_device && self.options().has_file_system && disk.export(id).is_err();
        if !is_view && disk.has_view(id) {
            return Err(Refusal::Busy.because(format!("the temporary snapshot {id} is a device; delete it first")));
        }
        let taken = if is_view {
            disk.take_view(id)
        } else {
            disk.take_export(id)
        };
        taken.map_err(failed_to("start a temporary snapshot"))
    }

    pub(crate) fn export(self: &Arc<Self>, id: &str) -> Response<Option<PathBuf>> {
        let mut views = self.turn(&self.views)?;
        let size_bytes = match self.turn(&self.replica)?.as_ref().map(|machine| machine.disk()) {
            Some(disk) if disk.has_view(id) => disk.view_bytes(id).map_err(failed_to("keep a temporary snapshot"))?,
            Some(disk) => return disk.export(id).map_err(failed_to("take a temporary snapshot")),
            None => {
                return Err(Refusal::Failed.because("the temporary snapshot was lost in a restart of the data path"));
            }
        };
        if !views.contains_key(id) {
            let action = "create the device of a temporary snapshot";
            let (frontend, volume, view) = (&self.host.frontend, self.clone(), id.to_owned());
            let name = format!("{DEVICE_PREFIX}{:x}", random().map_err(failed_to(action))?);
            let device = frontend.attach(&name, &[], size_bytes).map_err(failed_to(action))?;
            views.insert(id.to_owned(), device);
            let unrepaired = Mutex::new(Regions::default());
            let handler = Arc::new(move |requests| volume.serve_view(&view, requests, &mut unrepaired.lock()));
            frontend.serve(&name, handler).map_err(failed_to(action))?;
        }
        Ok(views.get(id).map(|device| device.path.clone()))
    }

    pub(crate) fn drop_export(&self, id: &str) -> Response<()> {
        let mut views = self.turn(&self.views)?;
        let closed = self.close_view(&mut views, id);
        if let Some(machine) = &mut *self.turn(&self.replica)? {
            machine.disk_mut().drop_view(id);
            let dropped = machine.disk_mut().drop_export(id);
            dropped.map_err(failed_to("delete a temporary snapshot"))?;
        }
        closed
    }

    fn close_view(&self, views: &mut Devices, id: &str) -> Response<()> {
        if let Some(device) = views.get(id) {
            remove_view(&self.host, device)?;
            views.remove(id);
        }
        Ok(())
    }

    pub(super) fn close_views(&self, views: &mut Devices) {
        views.retain(|_, device| remove_view(&self.host, device).is_err());
    }

    /// The kernel repeats a failed read, so only the first one of a region waits for its repair.
    fn serve_view(self: &Arc<Self>, id: &str, requests: Vec<Request>, unrepaired: &mut Regions) {
        for Request { op, reply } in requests {
            let (mut result, damage) = self.run_on_view(id, &op);
            if !damage.without(unrepaired).is_empty() {
                self.statistics.lock().checksum_errors += 1;
                let is_repaired = self.await_repair(&damage, || {
                    result = self.run_on_view(id, &op).0;
                    result.is_ok()
                });
                if !is_repaired {
                    unrepaired.merge(&damage);
                }
            }
            reply.send(result.as_deref().map_err(|fault| *fault));
        }
    }

    /// Returns the result, and the regions that failed to read.
    fn run_on_view(&self, id: &str, op: &Op) -> (Result<Bytes, Fault>, Regions) {
        let mut replica = self.replica.lock();
        let Some(disk) = replica.as_mut().map(|machine| machine.disk_mut()) else {
            return (Err(Fault::Io), Regions::default());
        };
        let result = match op {
            Op::Read { offset, length } => disk.read_view(id, *offset, (*length).into()),
            Op::Write { offset, data } => disk.write_view(id, *offset, data).map(|()| Bytes::new()),
            Op::Zero { offset, length, .. } => disk.discard_view(id, *offset, *length).map(|()| Bytes::new()),
            Op::Flush => Ok(Bytes::new()),
        };
        let damage = disk.take_damage();
        MutexGuard::unlock_fair(replica);
        let fault = |error| match error {
            Error::Full => Fault::NoSpace,
            _ => Fault::Io,
        };
        (result.map_err(fault), damage)
    }
}
