//! Tests of the embedded runtime on the real kernel. They need root and busybox, and print a skip message otherwise.

mod conformance;
mod images;
mod limits;
mod measure;
mod mounts;
mod nested;
mod parity;
mod restart;
mod setup;
mod socket;
mod starting;
mod unreadable_mounts;
mod users;
