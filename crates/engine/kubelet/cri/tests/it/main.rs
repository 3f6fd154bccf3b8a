//! Tests of the CRI client against a faulty server and against containerd.

#![allow(clippy::disallowed_methods)]

mod containerd;
mod faulty_server;
