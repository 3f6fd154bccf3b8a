//! The tests of the engine's small crates, which have no test binary of their own.

#[path = "../../apiserver/audit/tests/it/main.rs"]
mod audit;
#[path = "../../network/gateway/config/tests/it/main.rs"]
mod gateway_config;
#[path = "../../apiserver/metrics/tests/it/main.rs"]
mod metrics;
#[path = "../../pki/tests/it/main.rs"]
mod pki;
#[path = "../../tameshi/tests/it/main.rs"]
mod tameshi;
#[path = "../../storage/versioned/tests/it/main.rs"]
mod versioned;
#[path = "../../storage/volume-api/tests/it/main.rs"]
mod volume_api;

// Source files whose tests need private items.
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../sync/cork/src/lib.rs"]
mod cork;
#[allow(dead_code, unreachable_pub, unused_imports)]
#[path = "../../sync/src/lib.rs"]
mod sync;
