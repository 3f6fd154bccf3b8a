//! Generated messages and service of the pod resources API.

#![allow(missing_docs, clippy::all, clippy::pedantic)]

include!(concat!(env!("OUT_DIR"), "/podresources/v1.rs"));
