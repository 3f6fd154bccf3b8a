//! The tests of the node's small crates, which have no test binary of their own.

#[path = "../import/plan/tests/it/main.rs"]
mod import_plan;
#[path = "../otlp/tests/it/main.rs"]
mod otlp;
#[path = "../backup/snapshot/tests/it/main.rs"]
mod snapshot;

// Source files whose tests need private items.
#[allow(dead_code)]
#[path = "../admin/src/caller.rs"]
mod admin_caller;
#[allow(dead_code)]
#[path = "../apiconfig/src/lib.rs"]
mod apiconfig;
#[allow(dead_code)]
#[path = "../console/src/guard.rs"]
mod console_guard;
#[allow(dead_code, unused_imports)]
#[path = "../doctor/src/lib.rs"]
mod doctor;
