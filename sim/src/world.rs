//! Tier 2 of the simulation: runs one plan against complete members on a simulated network, disk and clock.
//!
//! Everything runs on one thread under turmoil's scheduler. The process's randomness and clocks are simulated (see
//! [`crate::single_run`]), so every run of a plan is byte-identical.

mod actions;
mod api_listener;
mod client;
mod commands;
mod dishonest;
mod disk;
mod env;
mod etcd;
mod fenced;
mod founding;
mod health;
mod host;
mod leases;
mod lifecycle;
mod mesh;
mod nat;
mod observe;
mod operator;
mod recorder;
mod runner;
mod supervision;

pub(crate) use runner::run;
