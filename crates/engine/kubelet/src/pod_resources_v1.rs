//! Generated messages and service of the pod resources API.

#![allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]

include!(concat!(env!("OUT_DIR"), "/podresources/v1.rs"));
