//! Command output: the cluster's status, the chain and startup progress.

#[cfg(test)]
mod admin_socket_tests;
mod chain;
mod exceptions;
mod formation;
pub mod progress;
mod status;

pub use chain::{ChainNames, block_view, formation_words, log_table, show_block, show_genesis};
pub use engenho_cli::output::{
    CommandError, bytes, clean, duration, escape, escape_line, note, plural, print, print_screen, rfc3339, table,
};
pub(crate) use exceptions::{LAST_KNOWN, NO_QUORUM, exceptions};
pub(crate) use status::link_changes;
pub use status::{changes, status_json, status_table, upgrade_words};

#[cfg(test)]
pub use chain::tests::bundle as example_bundle;
#[cfg(test)]
pub use status::tests::status as example_status;
