//! Validation that all kinds share. Per-kind validation is in `engenho-validation`.

pub mod meta;
