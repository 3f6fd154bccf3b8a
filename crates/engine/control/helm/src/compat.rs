//! Deprecated forms of replaced public items.

use engenho_controller_runtime::Manager;

/// Adds the controller with the default options.
#[deprecated(since = "0.3.0", note = "use `Options::add_controller`")]
pub fn add(manager: &mut Manager) {
    crate::Options::default().add_controller(manager);
}
