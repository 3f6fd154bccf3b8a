//! Events that a pure planner returns for its controller to record.

use engenho_controller_runtime::{EventKind, EventRecorder, Kind, reference};

/// An Event on the object being reconciled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PlannedEvent {
    pub kind: EventKind,
    pub reason: &'static str,
    pub message: String,
}

impl PlannedEvent {
    /// Creates a Normal event.
    pub(crate) fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind: EventKind::Normal,
            reason,
            message: message.into(),
        }
    }

    /// Creates a Warning event.
    pub(crate) fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind: EventKind::Warning,
            ..Self::normal(reason, message)
        }
    }
}

/// Records planned events on an object.
pub(crate) fn record_events<T: Kind>(recorder: &EventRecorder, object: &T, events: Vec<PlannedEvent>) {
    for event in events {
        recorder.record(reference(object), event.kind, event.reason, event.message);
    }
}
