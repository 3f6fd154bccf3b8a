//! The parts of the command line that the binary shares with `dev`, `install`, `envtest` and the settings: errors and
//! output, the global flags, parsers of values, the table of settings, and logging.
#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod component;
pub mod effective;
pub mod global;
pub mod join_secret;
pub mod kubeconfig;
pub mod kubeconfig_file;
pub mod logging;
pub mod output;
pub mod process;
pub mod setting;
pub mod setting_table;
pub mod stream;
pub mod sudo;
pub mod ticket;
pub mod time;
pub mod values;
