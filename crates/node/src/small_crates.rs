//! The tests of the node's small crates, which have no test binary of their own.

#[path = "../import/plan/tests/it/main.rs"]
mod import_plan;
#[path = "../otlp/tests/it/main.rs"]
mod otlp;
#[path = "../backup/snapshot/tests/it/main.rs"]
mod snapshot;

// Source files whose tests need private items.
#[allow(dead_code, unreachable_pub)]
#[path = "../admin/src/caller.rs"]
mod admin_caller;
#[allow(dead_code, unreachable_pub)]
#[path = "../apiconfig/src/lib.rs"]
mod apiconfig;
#[allow(dead_code, unreachable_pub)]
#[path = "../console/src/guard.rs"]
mod console_guard;
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../doctor/src/lib.rs"]
mod doctor;
