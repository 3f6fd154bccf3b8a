//! The embedded runtime on the real kernel. As root; otherwise, or without busybox, tests say that they are skipped.

mod conformance;
mod images;
mod limits;
mod measure;
mod parity;
mod restart;
mod setup;
mod starting;
mod users;
