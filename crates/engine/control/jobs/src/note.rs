//! Events that a plan wants to be recorded.

use engenho_controller_runtime::{EventKind, Kind, Recorder, reference};

/// An event about the object that is planned for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Note {
    pub kind: EventKind,
    pub reason: &'static str,
    pub message: String,
}

impl Note {
    /// Something went as it should.
    pub fn normal(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind: EventKind::Normal,
            reason,
            message: message.into(),
        }
    }

    /// Something is for somebody to look at.
    pub fn warning(reason: &'static str, message: impl Into<String>) -> Self {
        Self {
            kind: EventKind::Warning,
            ..Self::normal(reason, message)
        }
    }
}

/// Records notes about an object.
pub(crate) fn tell<T: Kind>(recorder: &Recorder, object: &T, notes: Vec<Note>) {
    for note in notes {
        recorder.about(reference(object), note.kind, note.reason, note.message);
    }
}
