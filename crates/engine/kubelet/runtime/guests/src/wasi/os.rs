//! Loading of native code from the node's cache.
#![allow(unsafe_code)]

use engenho_runtime::guest::Program;
use wasmtime::component::Component;
use wasmtime::{Engine, Module};

use super::Code;

/// Maps the program's compiled form, if it has one that fits this engine.
pub(crate) fn load_compiled(engine: &Engine, program: &Program) -> Option<Code> {
    let file = program.compiled?;
    // SAFETY: the file is the output of `precompile` on this node, and is never changed. wasmtime checks its kind,
    // version and settings.
    unsafe {
        Module::deserialize_file(engine, file)
            .map(Code::Module)
            .or_else(|_| Component::deserialize_file(engine, file).map(Code::Component))
            .ok()
    }
}
