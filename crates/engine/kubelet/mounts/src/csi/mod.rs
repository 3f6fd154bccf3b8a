//! Volumes of storage drivers, by the node's side of the Container Storage Interface (CSI) 1.x.
//!
//! Drivers make themselves known by sockets (`registry`), which the cluster is told (`node`). A volume is attached by the
//! control plane, staged once for the machine, and published for each pod (`mount`). Files beside the volumes say whose
//! they are (`data`), so that all can be undone by whoever finds them (`undo`).

mod capability;
pub(crate) mod data;
mod driver;
mod in_use;
mod mount;
pub(crate) mod names;
mod node;
mod registry;
mod undo;

pub(crate) use mount::{Csi, Failed, Request};
pub(crate) use registry::watch_plugins;

/// Messages and services of the interface, as far as they concern nodes.
pub mod v1 {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    tonic::include_proto!("csi.v1");
}

/// How drivers make themselves known.
pub mod registration {
    #![allow(missing_docs, clippy::all, clippy::pedantic)]
    tonic::include_proto!("pluginregistration");
}
