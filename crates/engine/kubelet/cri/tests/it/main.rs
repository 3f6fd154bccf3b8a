//! Tests of the CRI client against a faulty server and against containerd.

mod containerd;
mod faulty_server;
