//! The directory of an export.

use engenho_import::export;
use serde_json::Value;

use crate::it::server::{Server, assert_fails};

#[tokio::test]
async fn failed_export_leaves_no_file_and_can_be_repeated() {
    let mut fails = true;
    let script = move |path: &str| {
        let is_list = path.starts_with("/api/v1/secrets?") && !path.ends_with("limit=1");
        (is_list && std::mem::take(&mut fails)).then_some((404, Value::Null))
    };
    let server = Server::start(Box::new(script)).await;
    let out = server.directory.path().join("new/out");
    assert_fails(export(&server.context, &out, &|_| {}).await, "secrets");
    assert_eq!(out.read_dir().unwrap().count(), 0);
    export(&server.context, &out, &|_| {}).await.unwrap();
    assert_fails(export(&server.context, &out, &|_| {}).await, "not empty");
    assert_eq!(out.read_dir().unwrap().count(), 2);
    assert_fails(
        export(&server.context, &server.context.path, &|_| {}).await,
        "failed to write",
    );
}
