//! Tests of the resource metrics API.

mod objects;
mod resources;
mod usage;
