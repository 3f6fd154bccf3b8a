//! Copy of one directory tree, with rsync or through a pod.

mod listing;
mod meter;
mod pod;
mod rsync;
mod shell;
mod source;
mod staging;
mod summary;
pub(crate) mod tar;

pub(crate) use meter::Meter;
#[cfg(test)]
pub(crate) use shell::Shell;
pub(crate) use source::{Source, local_directory};
pub(crate) use staging::{Staging, has_entries};
