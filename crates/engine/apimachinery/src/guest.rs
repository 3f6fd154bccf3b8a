//! The names on which caixa, the leader and the embedded runtime agree for WebAssembly and Lisp programs.

/// Pod annotation: the number of WebAssembly instructions or Lisp steps for one run or request.
pub const FUEL: &str = "engenho.io/fuel";
/// Pod annotation: the longest duration of one run or request.
pub const WALL_CLOCK: &str = "engenho.io/wall-clock";
/// Pod annotation: the deepest nesting of Lisp calls.
pub const MAX_DEPTH: &str = "engenho.io/max-depth";

/// A Node has this label, followed by the name of a runtime handler, with the value `true` if it has that handler.
pub const HANDLER_LABEL: &str = "runtime.engenho.io/";
