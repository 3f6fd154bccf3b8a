//! Integration tests against an in-process API server and store.

mod certificates;
mod csr;
mod garbage;
mod leases;
mod pods;
mod replacement;
mod tokens;

use engenho_controller_testing::{Term, World, until};

/// Bootstraps a cluster with the namespace `ns`, and starts the controllers.
async fn world() -> (World, Term) {
    let world = World::new(Vec::new());
    engenho_apiserver::bootstrap(&world.api, None)
        .await
        .expect("bootstrap succeeds");
    world.create_namespace("ns").await;
    let term = world.run(1, |manager| engenho_lifecycle::add(manager, None));
    (world, term)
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
