//! Validation of scalar values with their own syntax: percentages, IP addresses, ports, paths, keys and variable names.

pub mod addresses;
pub mod formats;
pub mod json_syntax;
pub mod paths;
pub mod schema_formats;
pub mod signers;
pub mod timing;
