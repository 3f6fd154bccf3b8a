//! The fake API server's initial state.

use engenho_client::fake::FakeApi;
use serde_json::json;

/// Creates a server with the namespace `default`.
pub(crate) fn fake_api() -> FakeApi {
    let api = FakeApi::default();
    api.put("namespaces", json!({"metadata": {"name": "default"}}));
    api
}
