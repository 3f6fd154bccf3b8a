//! Node side of the Container Storage Interface (CSI) 1.x.
//!
//! Drivers register through sockets (`registry`) and are published in the CSINode object (`node`). A volume is attached
//! by the control plane, staged once per node with NodeStageVolume, and published per pod with NodePublishVolume
//! (`mount`). A `vol_data.json` next to each volume (`data`) allows teardown from disk alone (`teardown`).

mod capability;
pub(crate) mod data;
mod driver;
mod in_use;
mod limits;
mod mount;
pub(crate) mod names;
mod node;
mod registry;
mod teardown;

pub(crate) use mount::{Csi, Request, StepError};
pub(crate) use registry::watch_plugins;

/// Generated CSI messages and the Node service.
pub mod v1 {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    tonic::include_proto!("csi.v1");
}

/// Generated kubelet plugin registration API.
pub mod registration {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    tonic::include_proto!("pluginregistration");
}
