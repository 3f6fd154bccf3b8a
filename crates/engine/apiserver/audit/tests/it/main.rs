//! Tests of audit policies, events and the hash chain.

mod chain;
mod event;
mod policy;
