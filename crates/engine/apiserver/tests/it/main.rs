//! In-process integration tests of the API server, over a single-replica store.

#![allow(clippy::disallowed_methods)]

mod aggregation;
mod audit;
mod authorization;
mod canonical;
mod conversion;
mod corrupt;
mod custom;
mod failures;
mod flowcontrol;
mod harness;
mod identity_providers;
mod large_lists;
mod listener;
mod mutating_policies;
mod node_access;
mod objects;
mod originals;
mod outbound;
mod ownership;
mod permissions;
mod placeholders;
mod policies;
mod protobuf;
mod protocol;
mod proxying;
mod quota;
mod reading;
mod registry;
mod resource_limits;
mod resource_metrics;
mod retry;
mod services;
mod static_admission;
mod tenants;
mod tls_server;
mod tokens;
mod versions;
mod watching;
mod webhooks;
mod write_path;
mod yaml;
mod zero_values;
