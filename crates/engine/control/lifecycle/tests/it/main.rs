//! Integration tests against an in-process API server and store.

mod csr;
mod garbage;
mod leases;
mod pods;
mod replacement;
mod tokens;

use std::time::Duration;

use engenho_controller_testing::{Term, World, until};
use serde_json::{Value, json};
use tokio::time::Instant;

/// The store counts as idle after this long without a new revision.
const REST: Duration = Duration::from_millis(300);

/// Bootstraps a cluster with the namespace `ns`, and starts the controllers.
async fn world() -> (World, Term) {
    let world = World::new(Vec::new());
    engenho_apiserver::bootstrap(&world.api, None)
        .await
        .expect("bootstrap succeeds");
    world
        .create("/api/v1/namespaces", json!({"metadata": {"name": "ns"}}))
        .await;
    world
        .create(
            "/api/v1/namespaces/ns/serviceaccounts",
            json!({"metadata": {"name": "default"}}),
        )
        .await;
    let term = world.run(1, engenho_lifecycle::add);
    (world, term)
}

/// Waits until the object at `path` satisfies `check`.
async fn wait_for(world: &World, path: &str, what: &str, check: impl Fn(&Value) -> bool) -> Value {
    until(what, || async { world.get(path).await.filter(|object| check(object)) }).await
}

/// Waits until writes have stopped.
async fn wait_until_idle(world: &World) {
    let last = std::cell::Cell::new((0, Instant::now()));
    until("writes to stop", || async {
        let revision = world.store.store.revision();
        if revision != last.get().0 {
            last.set((revision, Instant::now()));
        }
        (last.get().1.elapsed() > REST).then_some(())
    })
    .await;
}

/// Waits until the object at `path` is gone.
async fn gone(world: &World, path: &str) {
    until(&format!("the deletion of {path}"), || async {
        world.get(path).await.is_none().then_some(())
    })
    .await;
}

/// Waits for an Event with this reason in a namespace, and returns its message.
async fn event(world: &World, namespace: &str, reason: &str) -> String {
    let path = format!("/api/v1/namespaces/{namespace}/events");
    until(&format!("an event {reason}"), || async {
        let events = world.get(&path).await?;
        let found = events["items"]
            .as_array()?
            .iter()
            .find(|event| event["reason"] == reason)?;
        found["message"].as_str().map(str::to_owned)
    })
    .await
}

async fn patch(world: &World, path: &str, patch: Value) -> Value {
    let (code, answer) = world.send("PATCH", path, patch).await;
    assert_eq!(code, 200, "{answer}");
    answer
}
