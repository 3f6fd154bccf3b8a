//! Integration tests of the controllers against a real API server with single-node consensus.

mod api_services;
mod devices;
mod fake_nodes;
mod flow_control;
mod framework;
mod migrations;
mod namespaces;
mod nodes;
mod pod_failover;
mod policies;
mod protection;
mod quarantine;
mod quotas;
mod root_ca;
mod service_accounts;
mod terms;
mod tokens;
mod unreadable;
mod volume_binding;
mod world;
