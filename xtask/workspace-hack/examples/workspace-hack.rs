//! An empty program that lets the tests reuse `cargo build --workspace --bin engenho --examples`.
//!
//! Cargo compiles a crate with other flags if only macros and build scripts use it, and that changes the hash of every
//! dependent. The tests link proc-macro2 and protox, so this program does too.

fn main() {}
