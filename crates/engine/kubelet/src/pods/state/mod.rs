//! The state of one pod worker, by concern. Each type keeps its fields private and maintains its own invariants.

mod checkpoint;
mod inbox;
mod probes;
mod resize;
mod restarts;
mod retries;
mod runtime;
mod start_span;
mod status;
mod termination;
mod volumes;

pub(crate) use self::checkpoint::CheckpointDeps;
pub(super) use self::checkpoint::CheckpointState;
pub(super) use self::inbox::{Inbox, InterruptOn, Received};
pub(super) use self::probes::ProbeState;
pub(crate) use self::resize::ResizeDeps;
pub(super) use self::resize::ResizeState;
pub(super) use self::restarts::RestartState;
pub(super) use self::retries::{RETRY_MS_MAX, Retries};
pub(super) use self::runtime::RuntimeState;
pub(super) use self::start_span::StartSpan;
pub(crate) use self::status::StatusDeps;
pub(super) use self::status::{StatusInput, StatusState};
pub(super) use self::termination::TerminationState;
pub(super) use self::volumes::VolumeState;
