//! The switch for deliberate bugs, which `sim-volumes --mutations` or `sim-model --mutations` must catch.

use std::cell::Cell;

thread_local! {
    static ENABLED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// Enables one bug, or none, on this thread.
pub fn set(name: Option<&'static str>) {
    ENABLED.set(name);
}

pub(crate) fn is(name: &str) -> bool {
    ENABLED.get() == Some(name)
}
