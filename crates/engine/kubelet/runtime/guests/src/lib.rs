//! The engines of the runtime handlers `wasi` and `tlisp`. Each is behind the cargo feature of its name.

#[cfg(feature = "tlisp")]
mod tlisp;
#[cfg(feature = "wasi")]
mod wasi;
#[cfg(any(feature = "wasi", feature = "tlisp"))]
mod watchdog;

use engenho_runtime::guest::{self, Engine};

const ENGINES: &[Engine] = &[
    #[cfg(feature = "wasi")]
    wasi::ENGINE,
    #[cfg(feature = "tlisp")]
    tlisp::ENGINE,
];

/// Gives the embedded runtime the engines of this build.
pub fn register() {
    guest::register(ENGINES);
}
