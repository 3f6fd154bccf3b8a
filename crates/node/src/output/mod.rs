//! Command output: errors, tables and startup progress.

#[cfg(test)]
mod admin_socket_tests;
mod chain;
mod error;
mod formation;
pub mod progress;
mod status;
mod text;

pub use chain::{ChainNames, block_view, formation_words, log_table, show_block, show_genesis};
pub use error::CommandError;
pub(crate) use formation::{LAST_KNOWN, NO_QUORUM, quorum_warning};
pub use foundation::escape::{clean, escape, escape_line};
pub use foundation::human::{bytes, duration, rfc3339};
pub(crate) use status::link_changes;
pub use status::{changes, status_json, status_table, upgrade_words};
pub(crate) use text::shell_quoted;
pub use text::{plural, print, print_screen, table};

#[cfg(test)]
pub use chain::tests::bundle as example_bundle;
#[cfg(test)]
pub use status::tests::status as example_status;
