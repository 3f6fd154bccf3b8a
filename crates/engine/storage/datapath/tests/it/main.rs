//! Real data path processes under the planner, without Kubernetes. The tests need root, FUSE and loop devices.

#![allow(clippy::disallowed_methods)]

mod cluster;
mod contents;
mod copy_on_write;
mod damage;
mod failures;
mod full_host;
mod hung_disk;
mod leases;
mod lifecycle;
mod os;
mod power_cuts;
mod pressure;
mod repairs;
mod slow_link;
mod workload;
