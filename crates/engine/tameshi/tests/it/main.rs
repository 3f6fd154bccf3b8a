//! Tests of receipts, their tree and their retention.

mod properties;
mod retention;
mod tree;
