//! Tests of the gateway's configuration.

mod delta;
mod hostname;
mod outside;
mod password;
mod pattern;
mod route;
mod template;
