//! Data derived from stored objects to speed up reads. Nothing here can be stale: each entry names its revision.

pub(crate) mod encodings;
pub(crate) mod index;
pub(crate) mod summaries;
