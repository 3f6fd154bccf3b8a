//! Objects that cannot be read from the store, and their unsafe deletion.

use std::time::Duration;

use engenho_apiserver::encryption::MAGIC;
use engenho_features::{Feature, Features, KubernetesVersion};
use engenho_store::{Op, StoreClient, Txn};
use serde_json::{Value, json};

use crate::it::harness::{World, assert_refused, create, read, request, user};

const SECRETS: &str = "/api/v1/namespaces/default/secrets";
const OPTION: &str = "ignoreStoreReadErrorWithClusterBreakingPotential";

/// Returns a server with the Secrets `good`, `sealed`, which cannot be decrypted, and `garbled`, which is not JSON.
async fn world(features: Features) -> World {
    let w = World::with_features(features).await;
    create(&w, SECRETS, json!({"metadata": {"name": "good"}})).await;
    let put = |name: &str, value: Vec<u8>| Op::put(format!("/registry/core/secrets/default/{name}"), value);
    let sealed = [&MAGIC[..], &[0; 32]].concat();
    let txn = Txn {
        success: vec![put("sealed", sealed), put("garbled", b"{\"a".to_vec())],
        ..Txn::default()
    };
    let client = StoreClient::new(w.store.clone(), w.consensus.clone());
    client.txn(txn, None, Duration::from_secs(5)).await.unwrap();
    w
}

async fn delete(w: &World, rest: &str, mut options: Value) -> (u16, Value) {
    options[OPTION] = true.into();
    w.call("DELETE", &format!("{SECRETS}{rest}"), Some(options)).await
}

#[tokio::test]
async fn only_a_corrupt_object_is_deleted_unsafely() {
    let w = world(Features::for_version(KubernetesVersion::V1_37)).await;
    let (code, failed) = w.call("GET", SECRETS, None).await;
    assert_eq!((code, &failed["reason"]), (500, &json!("StorageReadError")));
    assert_eq!(failed["details"]["causes"].as_array().unwrap().len(), 2);
    for method in ["GET", "DELETE"] {
        let response = w.call(method, &format!("{SECRETS}/sealed"), None).await;
        assert_refused(response, 500, "StorageError: corrupt object");
    }
    assert_refused(delete(&w, "/good", json!({})).await, 409, "is decodable");
    assert_refused(delete(&w, "", json!({})).await, 422, "DELETECOLLECTION");
    let graceful = json!({"gracePeriodSeconds": 0});
    assert_refused(delete(&w, "/sealed", graceful).await, 422, ".gracePeriodSeconds");
    for name in ["/sealed", "/garbled"] {
        assert_eq!(delete(&w, name, json!({"dryRun": ["All"]})).await.0, 200);
        assert_eq!(delete(&w, name, json!({})).await.0, 200);
        assert_eq!(delete(&w, name, json!({})).await.0, 404);
    }
    let (code, list) = w.call("GET", SECRETS, None).await;
    assert_eq!((code, list["items"].as_array().unwrap().len()), (200, 1));
}

#[tokio::test]
async fn unsafe_deletion_needs_its_gate_and_its_own_verb() {
    let off = Features::for_version(KubernetesVersion::V1_36);
    assert_eq!(delete(&world(off).await, "/sealed", json!({})).await.0, 500);

    let w = world(off.with(Feature::AllowUnsafeMalformedObjectDeletion, true)).await;
    assert_refused(delete(&w, "/good", json!({})).await, 422, "exclusively");
    assert_refused(delete(&w, "/sealed", json!({"dryRun": ["All"]})).await, 422, ".dryRun");
    let rbac = "/apis/rbac.authorization.k8s.io/v1";
    for (verb, expected) in [("delete", 403), ("unsafe-delete-ignore-read-errors", 200)] {
        let rule = json!({"apiGroups": [""], "resources": ["secrets"], "verbs": [verb]});
        let role = json!({"metadata": {"name": verb}, "rules": [rule]});
        let binding = json!({"metadata": {"name": verb}, "subjects": [{"kind": "User", "name": "ana"}],
            "roleRef": {"kind": "ClusterRole", "name": verb}});
        create(&w, &format!("{rbac}/clusterroles"), role).await;
        create(&w, &format!("{rbac}/clusterrolebindings"), binding).await;
        let path = format!("{SECRETS}/sealed");
        let mut sent = request("DELETE", &path, "application/json", Some(json!({OPTION: true})));
        sent.extensions_mut().insert(user("ana", &[]));
        let (code, status) = read(w.send(sent).await).await;
        assert_eq!(code, expected, "{status}");
    }
}
