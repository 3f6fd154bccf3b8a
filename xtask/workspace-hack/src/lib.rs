//! Feature unification for `--workspace` builds. The crate has no code: see its manifest.
