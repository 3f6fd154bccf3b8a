//! Permissions in each Kubernetes version: impersonation, streams, claim status, policy parameters and nodes' Events.

use engenho_apiserver::{Body, Identity};
use engenho_features::KubernetesVersion;
use http::Request;
use http_body_util::BodyExt as _;
use serde_json::{Value, json};

use crate::it::harness::{World, assert_refused, request};
use crate::it::versions::VERSIONS;
use crate::it::webhooks::base64;

const AGENT: &str = "system:serviceaccount:default:agent";
const AUTHN: &str = "authentication.k8s.io";

/// Allows the agent one verb on one resource.
async fn grant(w: &World, verb: &str, group: &str, resource: &str) {
    let name = format!("{verb}-{resource}").replace('/', "-");
    let rule = json!({"verbs": [verb], "apiGroups": [group], "resources": [resource]});
    let role = json!({"metadata": {"name": name}, "rules": [rule]});
    let binding = json!({
        "metadata": {"name": name},
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": name},
        "subjects": [{"kind": "ServiceAccount", "namespace": "default", "name": "agent"}],
    });
    for (plural, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        let path = format!("/apis/rbac.authorization.k8s.io/v1/{plural}");
        assert_eq!(w.call("POST", &path, Some(object)).await.0, 201);
    }
}

/// Sends a request as the agent, whose token is bound to the node `n1`.
async fn as_agent(w: &World, mut request: Request<Body>) -> (u16, Value) {
    request.extensions_mut().insert(Identity {
        user: AGENT.into(),
        groups: vec!["system:authenticated".into()],
        extra: [(
            "authentication.kubernetes.io/node-name".to_owned(),
            vec!["n1".to_owned()],
        )]
        .into(),
        ..Identity::default()
    });
    let (head, body) = w.send(request).await.into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    (head.status.as_u16(), serde_json::from_slice(&bytes).unwrap())
}

async fn who_am_i(w: &World, user: &str, groups: &[&str]) -> (u16, Value) {
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let mut review = request("POST", path, "application/json", Some(json!({})));
    review.headers_mut().insert("impersonate-user", user.parse().unwrap());
    for group in groups {
        review.headers_mut().append("impersonate-group", group.parse().unwrap());
    }
    as_agent(w, review).await
}

#[tokio::test]
async fn constrained_impersonation_needs_the_action_and_the_identity() {
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        for (mode, resource, user) in [
            ("user-info", "users", "bob"),
            ("serviceaccount", "serviceaccounts", "system:serviceaccount:a:b"),
            ("associated-node", "nodes", "system:node:n1"),
            ("arbitrary-node", "nodes", "system:node:n2"),
        ] {
            for (verb, resource) in [
                (format!("impersonate-on:{mode}:create"), "selfsubjectreviews"),
                (format!("impersonate:{mode}"), resource),
            ] {
                let missing = if is_new { verb.as_str() } else { "impersonate" };
                assert_refused(
                    who_am_i(&w, user, &[]).await,
                    403,
                    &format!("cannot {missing} resource"),
                );
                grant(&w, &verb, AUTHN, resource).await;
            }
            let (_, review) = who_am_i(&w, user, &[]).await;
            assert_eq!(review["status"]["userInfo"]["username"] == user, is_new, "{review}");
            assert_eq!(
                review["status"]["userInfo"]["groups"][0] == "system:nodes",
                is_new && resource == "nodes"
            );
        }
    }
}

#[tokio::test]
async fn only_legacy_impersonation_grants_the_masters_group() {
    let w = World::at(KubernetesVersion::V1_36).await;
    grant(&w, "impersonate-on:user-info:create", AUTHN, "selfsubjectreviews").await;
    grant(&w, "impersonate:user-info", AUTHN, "users").await;
    assert_refused(
        who_am_i(&w, "bob", &["a", "b", "c", "d"]).await,
        403,
        "\"a\" is forbidden",
    );
    grant(&w, "impersonate:user-info", AUTHN, "groups").await;
    assert_eq!(who_am_i(&w, "bob", &["a"]).await.0, 201);
    assert_refused(
        who_am_i(&w, "bob", &["system:masters"]).await,
        403,
        "impersonating the system:masters group is not allowed",
    );
    assert_refused(
        who_am_i(&w, "", &["a"]).await,
        400,
        r#"Groups:[]string{"a"}, Extra:map[string][]string(nil)} without"#,
    );
    grant(&w, "impersonate", "", "*").await;
    assert_eq!(who_am_i(&w, "bob", &["system:masters"]).await.0, 201);
}

#[tokio::test]
async fn websocket_streams_need_the_create_verb() {
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        for stream in ["exec", "attach", "portforward"] {
            let path = format!("/api/v1/namespaces/default/pods/missing/{stream}");
            for (verb, code) in [("get", if is_new { 403 } else { 404 }), ("create", 404)] {
                grant(&w, verb, "", &format!("pods/{stream}")).await;
                assert_eq!(
                    as_agent(&w, request("GET", &path, "application/json", None)).await.0,
                    code
                );
            }
        }
    }
}

#[tokio::test]
async fn claim_status_needs_binding_and_driver_permissions() {
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        let claims = "/apis/resource.k8s.io/v1/namespaces/default/resourceclaims";
        let requests = json!([{"name": "r", "exactly": {"deviceClassName": "gpu"}}]);
        let claim = json!({"metadata": {"name": "c"}, "spec": {"devices": {"requests": requests}}});
        assert_eq!(w.call("POST", claims, Some(claim)).await.0, 201);
        grant(&w, "patch", "resource.k8s.io", "resourceclaims/status").await;
        let node = json!({"key": "metadata.name", "operator": "In", "values": ["n1"]});
        let allocation = json!({"allocation": {
            "devices": {"results": [{"request": "r", "driver": "d.io", "pool": "p", "device": "x"}]},
            "nodeSelector": {"nodeSelectorTerms": [{"matchFields": [node]}]},
        }});
        let devices = json!({"devices": [{"driver": "d.io", "pool": "p", "device": "x"}]});
        for (status, verb, resource) in [
            (allocation, "patch", "resourceclaims/binding"),
            (devices, "associated-node:patch", "resourceclaims/driver"),
        ] {
            let (path, body) = (format!("{claims}/c/status"), json!({"status": status}));
            let patch = || request("PATCH", &path, "application/merge-patch+json", Some(body.clone()));
            if is_new {
                assert_refused(
                    as_agent(&w, patch()).await,
                    422,
                    &format!("cannot {verb} resource {resource:?}"),
                );
                grant(&w, verb, "resource.k8s.io", resource).await;
            }
            let (code, claim) = as_agent(&w, patch()).await;
            assert_eq!(code, 200, "{claim}");
        }
    }
}

#[tokio::test]
async fn signing_request_needs_a_valid_signature() {
    let w = World::new().await;
    let key = rcgen::KeyPair::generate().unwrap();
    let signed = rcgen::CertificateParams::default().serialize_request(&key).unwrap();
    let ecdsa_with_sha256 = [0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
    let algorithm = signed
        .der()
        .windows(8)
        .position(|oid| oid == ecdsa_with_sha256)
        .unwrap();
    // The algorithm's last arc is 2 for SHA-256 and 4 for SHA-512. 99 is unassigned.
    for (flipped_bits, arc, wanted) in [(1, 2, 422), (0, 4, 422), (0, 99, 422), (0, 2, 201)] {
        let mut der = signed.der().to_vec();
        *der.last_mut().unwrap() ^= flipped_bits;
        der[algorithm + 7] = arc;
        let pem = format!(
            "-----BEGIN CERTIFICATE REQUEST-----\n{}\n-----END CERTIFICATE REQUEST-----\n",
            base64(&der)
        );
        let spec = json!({"request": base64(pem.as_bytes()), "signerName": "a.example/b", "usages": ["client auth"]});
        let path = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
        let (code, response) = w
            .call("POST", path, Some(json!({"metadata": {"name": "a"}, "spec": spec})))
            .await;
        assert_eq!(code, wanted, "{response}");
    }
}

#[tokio::test]
async fn changing_a_binding_needs_read_access_to_its_params() {
    let w = World::new().await;
    let group = "admissionregistration.k8s.io";
    let plural = "validatingadmissionpolicybindings";
    let reference = json!({"name": "secret", "parameterNotFoundAction": "Deny"});
    let spec = json!({"policyName": "p", "paramRef": reference, "validationActions": ["Audit"]});
    let path = format!("/apis/{group}/v1/{plural}");
    assert_eq!(
        w.call("POST", &path, Some(json!({"metadata": {"name": "b"}, "spec": spec})))
            .await
            .0,
        201
    );
    grant(&w, "patch", group, plural).await;
    let patch = json!({"spec": {"validationActions": ["Warn"]}});
    let patch = || {
        request(
            "PATCH",
            &format!("{path}/b"),
            "application/merge-patch+json",
            Some(patch.clone()),
        )
    };
    assert_refused(as_agent(&w, patch()).await, 422, "spec.paramRef");
    grant(&w, "get", "*", "*").await;
    assert_eq!(as_agent(&w, patch()).await.0, 200);
}

#[tokio::test]
async fn nodes_may_write_to_the_events_group() {
    for (version, is_new) in VERSIONS {
        let w = World::at(version).await;
        let action = json!({"verb": "create", "group": "events.k8s.io", "resource": "events"});
        let spec = json!({"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": action});
        let path = "/apis/authorization.k8s.io/v1/subjectaccessreviews";
        let (_, review) = w.call("POST", path, Some(json!({"spec": spec}))).await;
        assert_eq!(review["status"]["allowed"], is_new, "{review}");
    }
}

#[tokio::test]
async fn validating_policy_needs_read_access_to_its_params() {
    let group = "admissionregistration.k8s.io";
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    let policy = json!({
        "paramKind": {"apiVersion": "v1", "kind": "Secret"},
        "matchConstraints": {"resourceRules": [rule]},
        "validations": [{"expression": "true"}],
    });
    let reference = json!({"selector": {"matchLabels": {"a": "b"}}, "parameterNotFoundAction": "Deny"});
    let binding = json!({"policyName": "p", "paramRef": reference, "validationActions": ["Deny"]});
    for (version, _) in VERSIONS {
        let w = World::at(version).await;
        for (plural, spec, verb) in [
            ("validatingadmissionpolicies", &policy, "get"),
            ("validatingadmissionpolicybindings", &binding, "list"),
        ] {
            grant(&w, "create", group, plural).await;
            let path = format!("/apis/{group}/v1/{plural}");
            let object = json!({"metadata": {"name": "p"}, "spec": spec});
            let create = || request("POST", &path, "application/json", Some(object.clone()));
            assert_refused(as_agent(&w, create()).await, 422, &format!("have {verb:?} permission"));
            grant(&w, verb, "", "secrets").await;
            let (code, created) = as_agent(&w, create()).await;
            assert_eq!(code, 201, "{created}");
        }
    }
}

#[tokio::test]
async fn put_or_apply_of_a_missing_object_needs_the_verb_create() {
    for (method, verb, media) in [
        ("PUT", "update", "application/json"),
        ("PATCH", "patch", crate::it::write_path::APPLY),
    ] {
        let w = World::new().await;
        let services = "/api/v1/namespaces/default/services";
        let service = |name: &str| json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": {"ports": [{"port": 80}]}});
        let send = |name: &str, query: &str| {
            let path = format!("{services}/{name}?fieldManager=m{query}");
            as_agent(&w, request(method, &path, media, Some(service(name))))
        };
        grant(&w, verb, "", "services").await;
        assert_eq!(w.call("POST", services, Some(service("old"))).await.0, 201);
        assert_eq!(send("old", "").await.0, 200);
        for query in ["", "&dryRun=All"] {
            assert_refused(send("new", query).await, 403, "cannot create resource \"services\"");
        }
        grant(&w, "create", "", "services").await;
        assert_eq!(send("new", "").await.0, 201);
    }
}
