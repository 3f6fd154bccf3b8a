//! Tests of ConfigMap, Secret, downward API and projected token volumes.

use std::fs;
use std::path::Path;

use serde_json::{Value, json};

use crate::it::{Fixture, isolated, mounts_below, pod, until};

const MAP: &str = "/api/v1/namespaces/ns/configmaps/m";
const SECRET: &str = "/api/v1/namespaces/ns/secrets/s";

fn map(text: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"a": text, "b": text}})
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

#[test]
fn files_are_updated_when_sources_change() {
    isolated(async {
        let mut world = Fixture::new();
        let labels = json!({"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}});
        let mut pod = pod(
            "u1",
            json!([
                {"name": "map", "configMap": {"name": "m"}},
                {"name": "secret", "secret": {"secretName": "s"}},
                {"name": "labels", "downwardAPI": {"items": [labels]}},
            ]),
        );
        let error = world.volumes.set_up(&pod).await.unwrap_err();
        let messages: Vec<&str> = error.failures.iter().map(|failure| failure.message.as_str()).collect();
        let expected = [
            "MountVolume.SetUp failed for volume \"map\" : configmap \"m\" not found",
            "MountVolume.SetUp failed for volume \"secret\" : secret \"s\" not found",
        ];
        assert_eq!(messages, expected);
        world.api.put(MAP, map("1"));
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "data": {"key": "djE="}, "immutable": true});
        world.api.put(SECRET, secret);
        let mut ready = world.volumes.set_up(&pod).await;
        // The watch may not have delivered the new objects yet.
        while ready.is_err() {
            ready = world.volumes.set_up(&pod).await;
        }
        let ready = ready.unwrap();
        let of = |name: &str| ready.volumes[name].path.clone();
        assert!(ready.volumes.values().all(|volume| volume.is_read_only));
        assert_eq!(
            (read(&of("map").join("a")), read(&of("secret").join("key"))),
            ("1".into(), "v1".into())
        );
        assert!(
            mounts_below(world.dir.path()).contains(&of("secret")),
            "secrets are in memory"
        );
        assert!(!mounts_below(world.dir.path()).contains(&of("map")));
        until("the watch of the immutable Secret to stop", || world.api.watches() == 1).await;

        world.api.put(MAP, map("2"));
        until("the files to change", || read(&of("map").join("a")) == "2").await;
        assert_eq!(read(&of("map").join("b")), "2");
        world.api.delete(MAP);
        let event = tokio::time::timeout(crate::it::LIMIT, world.events.recv())
            .await
            .unwrap()
            .unwrap();
        assert_eq!((event.reason, event.is_warning), ("FailedMount", true));
        assert_eq!(event.message, expected[0]);
        assert_eq!(read(&of("map").join("a")), "2", "existing files are kept");
        world.api.put(MAP, map("3"));
        until("the files to change", || read(&of("map").join("a")) == "3").await;

        pod.metadata.labels = Some([("x".to_owned(), "y".to_owned())].into());
        world.volumes.set_up(&pod).await.unwrap();
        assert_eq!(read(&of("labels").join("labels")), "x=\"y\"");
        world.volumes.tear_down("u1").await.unwrap();
        until("all watches to stop", || world.api.watches() == 0).await;
        assert!(mounts_below(world.dir.path()).is_empty());
        world.end().await;
    });
}

#[test]
fn projected_token_is_refreshed_before_expiry() {
    isolated(async {
        let world = Fixture::new();
        let token = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": 2}});
        let mut pod = pod("u1", json!([{"name": "t", "projected": {"sources": [token]}}]));
        let context = json!({"runAsUser": 1234});
        pod.spec.as_mut().unwrap().security_context = Some(serde_json::from_value(context).unwrap());
        let ready = world.volumes.set_up(&pod).await.unwrap();
        let path = ready.volumes["t"].path.join("token");
        let first = read(&path);
        assert!(first.starts_with("token-") && first.ends_with("-of-u1"), "{first}");
        let metadata = fs::metadata(&path).unwrap();
        use std::os::unix::fs::MetadataExt;
        assert_eq!((metadata.uid(), metadata.mode() & 0o777), (1234, 0o600));
        until("a new token", || read(&path) != first).await;
        world.volumes.tear_down("u1").await.unwrap();
        world.end().await;
    });
}

#[test]
fn sources_are_awaited_at_first_and_ignored_once_the_pod_is_gone() {
    isolated(async {
        let mut world = Fixture::new();
        let volumes = json!([{"name": "map", "configMap": {"name": "m"}}]);
        let (gone, other) = (pod("u1", volumes.clone()), pod("u2", volumes));
        let publish = async {
            until("the watch of the missing source", || world.api.watches() == 1).await;
            world.api.put(MAP, map("1"));
        };
        let (first, ()) = tokio::join!(world.volumes.set_up(&gone), publish);
        let path = first.unwrap().volumes["map"].path.join("a");
        world.volumes.set_up(&other).await.unwrap();
        world.volumes.stop_refreshing("u1");
        world.api.delete(MAP);
        let event = tokio::time::timeout(crate::it::LIMIT, world.events.recv()).await;
        assert_eq!(event.unwrap().unwrap().pod.metadata.uid.as_deref(), Some("u2"));
        assert_eq!(read(&path), "1");
        for uid in ["u1", "u2"] {
            world.volumes.tear_down(uid).await.unwrap();
        }
        assert!(world.events.try_recv().is_err());
        world.end().await;
    });
}
