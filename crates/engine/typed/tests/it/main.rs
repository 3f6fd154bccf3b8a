//! Integration tests: whatever the API stores is decoded by the typed readers.

mod generate;
mod kinds;
mod responses;
