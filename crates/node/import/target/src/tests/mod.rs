//! Tests through the client, against an in-process API server, store and controllers.

mod formats;
mod passes;
mod refusals;
mod source_upgrades;
mod webhooks;

use std::convert::Infallible;
use std::sync::atomic::Ordering;
use std::time::Duration;

use engenho_apiserver::extension::Extensions;
use engenho_apiserver::import::HOLD_KEY;
use engenho_apiserver::{Identity, body, bootstrap};
use engenho_control::{Controllers, Settings};
use engenho_controller_testing::{Term, World};
use serde_json::{Value, json};

use crate::*;

struct Target {
    world: World,
    client: Client,
    term: Option<Term>,
}

fn client_as(world: &World, group: &'static str) -> Client {
    let api = world.api.clone();
    let client = engenho_client::Client::new(move |mut request: http::Request<bytes::Bytes>| {
        let api = api.clone();
        request.extensions_mut().insert(Identity {
            user: "ana".into(),
            groups: vec![group.into()],
            ..Identity::default()
        });
        async move { Ok::<_, Infallible>(api.handle(request.map(body::full)).await) }
    });
    Client::new(client)
}

fn source(uid: &str) -> Begin {
    Begin {
        source: uid.into(),
        server: format!("https://{uid}.test"),
        ..Begin::default()
    }
}

impl Target {
    async fn empty() -> Self {
        let mut extensions = Extensions::default();
        let cluster = move || Cluster {
            id: "c1".into(),
            pod_cidr: "10.244.0.0/16,fd00::/56".into(),
        };
        install(&mut extensions, Box::new(cluster));
        let world = World::with_extensions(Vec::new(), extensions);
        bootstrap(&world.api, None).await.unwrap();
        Self {
            client: client_as(&world, "system:masters"),
            world,
            term: None,
        }
    }

    /// Returns a cluster whose import has begun with pass 1.
    async fn begun() -> Self {
        let mut target = Self::empty().await;
        let path = format!("{PATH}/begin");
        assert_eq!(target.world.send("POST", &path, json!(source("old"))).await.0, 200);
        target.restart_controllers().await;
        target
    }

    /// Starts the controllers that a leader would, and lets them work for 20 s of paused time.
    async fn restart_controllers(&mut self) {
        if let Some(term) = self.term.take() {
            term.stop().await;
        }
        let mut settings = Settings::default();
        settings.fake_nodes.count = 1;
        self.term = Some(self.world.run(1, |manager| {
            if self.world.api.storage().revision_of(HOLD_KEY).is_some() {
                Controllers::add_held(manager, &settings);
                add_held_controller(manager);
            } else {
                Controllers::add(manager, &settings);
                add_webhook_controller(manager);
            }
        }));
        tokio::time::sleep(Duration::from_secs(20)).await;
    }

    async fn pass(&self, objects: &[Value]) -> (Written, Progress) {
        let pass = self.client.begin(&source("old")).await.unwrap().pass;
        let written = self.client.write(pass, objects).await.unwrap();
        (written, self.client.end_pass(pass, &[]).await.unwrap())
    }

    /// Runs a pass in which nothing may be rejected.
    async fn copy(&self, objects: &[Value]) -> Progress {
        let (written, progress) = self.pass(objects).await;
        assert_eq!(written.rejected, []);
        progress
    }

    async fn finish(&mut self) {
        self.client.finish(false, &[]).await.unwrap();
        self.restart_controllers().await;
    }

    /// Returns the stored object at a key below `/registry/`, or null.
    fn stored(&self, key: &str) -> Value {
        self.world
            .api
            .loopback()
            .get(&format!("/registry/{key}"))
            .unwrap()
            .unwrap_or_default()
    }

    fn revision(&self) -> u64 {
        self.world.store.store.revision()
    }

    fn warning(&self) -> String {
        let found = finding(Some(&self.world.store.store), &[]);
        found.map(|finding| finding.to_string()).unwrap_or_default()
    }
}

/// Returns an object named `[NAMESPACE/]NAME`, with `fields`.
fn object(api_version: &str, kind: &str, name: &str, mut fields: Value) -> Value {
    (fields["apiVersion"], fields["kind"]) = (api_version.into(), kind.into());
    let metadata = &mut fields["metadata"];
    metadata["uid"] = format!("{kind}-{name}").into();
    metadata["creationTimestamp"] = "2020-01-02T03:04:05Z".into();
    metadata["name"] = name.rsplit('/').next().into();
    if let Some((namespace, _)) = name.split_once('/') {
        metadata["namespace"] = namespace.into();
    }
    fields
}

fn core(kind: &str, name: &str) -> Value {
    object("v1", kind, name, json!({}))
}

fn pod_spec() -> Value {
    json!({"containers": [{"name": "main", "image": "app"}]})
}

#[track_caller]
fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{text}");
}
