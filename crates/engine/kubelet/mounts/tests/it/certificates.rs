//! Tests of `podCertificate` projections. The signer here checks each request with the API server's validation.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_features::{Features, KubernetesVersion};
use engenho_validation::Validator;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::jiff::Timestamp;
use rcgen::{CertificateParams, CertificateSigningRequestParams, CertifiedIssuer, KeyPair, SanType};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde_json::{Value, json};
use time::OffsetDateTime;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::prelude::FromDer;

use super::trust_bundles::{SIGNER, new_ca, publish};
use crate::it::{Fixture, isolated, mounts_below, pod, until};

type Ca = CertifiedIssuer<'static, KeyPair>;

const REQUESTS: &str = "namespaces/ns/podcertificaterequests";
/// The user annotation in which this signer takes a URI for the certificate.
const URI: &str = "example.com/uri";

fn fixture(kubernetes: KubernetesVersion) -> (Fixture, Ca) {
    let world = Fixture::with_version(kubernetes);
    let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"uid": "account"}});
    world.api.put("/api/v1/namespaces/ns/serviceaccounts/robot", account);
    let ca = new_ca();
    publish(&world, "example.com:one:ca", Some(SIGNER), true, &ca.pem());
    (world, ca)
}

/// Returns a pod whose volume `v` has the files `bundle`, `key`, `chain` and `ca`.
fn pod_with(uid: &str, changes: Value) -> Pod {
    let mut certificate = json!({
        "signerName": SIGNER, "keyType": "ECDSAP256",
        "credentialBundlePath": "bundle", "keyPath": "key", "certificateChainPath": "chain",
    });
    certificate
        .as_object_mut()
        .unwrap()
        .extend(changes.as_object().cloned().unwrap());
    let anchors = json!({"signerName": SIGNER, "labelSelector": {}, "path": "ca"});
    let sources = json!([{"podCertificate": certificate}, {"clusterTrustBundle": anchors}]);
    pod(uid, json!([{"name": "v", "projected": {"sources": sources}}]))
}

/// Waits for a request without an answer, and returns it as the API server would store it.
async fn pending(world: &Fixture) -> Value {
    let find = || {
        let mut all = world.api.list(&world.certificates(REQUESTS)).into_iter();
        all.find(|request| request["status"].is_null())
    };
    until("a request", || find().is_some()).await;
    let mut request = find().unwrap();
    let spec = request["spec"].as_object_mut().unwrap();
    spec.entry("maxExpirationSeconds").or_insert(86400.into());
    let validator = Validator::new(Features::for_version(world.kubernetes));
    assert_eq!(
        validator.create("certificates.k8s.io", "v1", "podcertificaterequests", &request),
        []
    );
    request
}

fn path_of(world: &Fixture, request: &Value) -> String {
    world.certificates(&format!("{REQUESTS}/{}", request["metadata"]["name"].as_str().unwrap()))
}

fn stub(request: &Value) -> Vec<u8> {
    STANDARD
        .decode(request["spec"]["stubPKCS10Request"].as_str().unwrap())
        .unwrap()
}

fn answer(world: &Fixture, mut request: Value, kind: &str, mut status: Value) {
    let now = Timestamp::now().to_string();
    status["conditions"] =
        json!([{"type": kind, "status": "True", "reason": "Policy", "message": "so", "lastTransitionTime": now}]);
    request["status"] = status;
    world.api.put(&path_of(world, &request), request);
}

/// Answers with a chain, and with the seconds from now at which it is due and at which it expires.
fn issue_chain(world: &Fixture, request: Value, chain: &str, seconds: [i64; 2]) {
    let [due, end] = seconds.map(|seconds| Timestamp::from_second(Timestamp::now().as_second() + seconds).unwrap());
    let status = json!({"certificateChain": chain, "beginRefreshAt": due.to_string(), "notAfter": end.to_string()});
    answer(world, request, "Issued", status);
}

/// Signs the next request for `server.test`, with the longest lifetime that it allows. Returns it and the chain.
async fn sign(world: &Fixture, ca: &Ca, due_in_seconds: i64) -> (Value, String) {
    let request = pending(world).await;
    let seconds = request["spec"]["maxExpirationSeconds"].as_i64().unwrap();
    let mut asked = CertificateSigningRequestParams::from_der(&stub(&request).into()).unwrap();
    asked.params = CertificateParams::new(["server.test".to_owned()]).unwrap();
    let uri = request["spec"]["unverifiedUserAnnotations"][URI].as_str();
    asked
        .params
        .subject_alt_names
        .extend(uri.map(|uri| SanType::URI(uri.try_into().unwrap())));
    asked.params.not_before = OffsetDateTime::now_utc();
    asked.params.not_after = asked.params.not_before + time::Duration::seconds(seconds);
    let chain = asked.signed_by(ca).unwrap().pem();
    let times = [due_in_seconds, if due_in_seconds > 0 { seconds } else { 0 }];
    issue_chain(world, request.clone(), &format!("a comment\n{chain}"), times);
    (request, chain)
}

/// Sets up the pod while the signer answers. Returns the volume's directory and the request.
async fn start(world: &Fixture, ca: &Ca, pod: &Pod, due_in_seconds: i64) -> (PathBuf, Value) {
    let (mut ready, (request, _)) = tokio::join!(world.volumes.set_up(pod), sign(world, ca, due_in_seconds));
    // An RSA key may take longer than the first attempt waits.
    while ready.is_err() {
        ready = world.volumes.set_up(pod).await;
    }
    (ready.unwrap().volumes["v"].path.clone(), request)
}

fn read(dir: &std::path::Path, file: &str) -> String {
    fs::read_to_string(dir.join(file)).unwrap_or_default()
}

fn assert_state(world: &Fixture, state: &'static str) {
    assert_eq!(
        world.volumes.certificate_states(),
        BTreeMap::from([((SIGNER.to_owned(), state), 1)])
    );
}

#[test]
fn two_pods_establish_mutual_tls() {
    isolated(async {
        let (world, ca) = fixture(KubernetesVersion::V1_37);
        let mut sides = Vec::new();
        for (uid, key_type) in [("server", "ECDSAP384"), ("client", "ED25519")] {
            let (dir, _) = start(&world, &ca, &pod_with(uid, json!({"keyType": key_type})), 600).await;
            let mut roots = RootCertStore::empty();
            roots
                .add(CertificateDer::from_pem_file(dir.join("ca")).unwrap())
                .unwrap();
            let chain = vec![CertificateDer::from_pem_file(dir.join("bundle")).unwrap()];
            sides.push((
                Arc::new(roots),
                chain,
                PrivateKeyDer::from_pem_file(dir.join("bundle")).unwrap(),
            ));
        }
        let (roots, client_chain, key) = sides.pop().unwrap();
        let client = ClientConfig::builder().with_root_certificates(roots);
        let client = TlsConnector::from(Arc::new(
            client.with_client_auth_cert(client_chain.clone(), key).unwrap(),
        ));
        let (roots, chain, key) = sides.pop().unwrap();
        let server =
            ServerConfig::builder().with_client_cert_verifier(WebPkiClientVerifier::builder(roots).build().unwrap());
        let server = TlsAcceptor::from(Arc::new(server.with_single_cert(chain, key).unwrap()));
        let (one, other) = tokio::io::duplex(1 << 16);
        let (accepted, connected) = tokio::join!(
            server.accept(one),
            client.connect("server.test".try_into().unwrap(), other)
        );
        connected.unwrap();
        assert_eq!(accepted.unwrap().get_ref().1.peer_certificates().unwrap(), client_chain);
        for uid in ["server", "client"] {
            world.volumes.tear_down(uid).await.unwrap();
        }
        world.end().await;
    });
}

#[test]
fn request_names_the_pod_and_carries_its_lifetime_and_annotations() {
    isolated(async {
        let (world, ca) = fixture(KubernetesVersion::V1_36);
        let uri = "spiffe://cluster.local/custom";
        for (uid, seconds, expected) in [("u1", None, 86400), ("u2", Some(3600), 3600)] {
            let mut pod = pod_with(
                uid,
                json!({"maxExpirationSeconds": seconds, "userAnnotations": {URI: uri}}),
            );
            pod.spec.as_mut().unwrap().security_context = serde_json::from_value(json!({"runAsUser": 7})).unwrap();
            let (dir, request) = start(&world, &ca, &pod, 600).await;
            let identities = [
                "podName",
                "podUID",
                "serviceAccountName",
                "serviceAccountUID",
                "nodeName",
                "nodeUID",
            ];
            let identities = identities.map(|field| request["spec"][field].as_str().unwrap());
            assert_eq!(
                identities,
                [&format!("pod-{uid}"), uid, "robot", "account", "n1", "node"]
            );
            assert_eq!(request["metadata"]["ownerReferences"][0]["uid"], uid);

            let leaf = CertificateDer::from_pem_file(dir.join("chain")).unwrap();
            let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).unwrap();
            assert_eq!(
                leaf.validity().not_after.timestamp() - leaf.validity().not_before.timestamp(),
                expected
            );
            let names = &leaf.subject_alternative_name().unwrap().unwrap().value.general_names;
            assert!(names.contains(&x509_parser::extensions::GeneralName::URI(uri)));
            assert_eq!(read(&dir, "bundle"), read(&dir, "key") + &read(&dir, "chain"));
            assert!(read(&dir, "chain").starts_with("-----BEGIN CERTIFICATE-----\n"));
            let key = fs::metadata(dir.join("key")).unwrap();
            assert_eq!((key.uid(), key.mode() & 0o777), (7, 0o600));
            assert!(mounts_below(world.dir.path()).contains(&dir), "the key is in memory");
            assert_state(&world, "fresh");
            until("only the watch of bundles", || world.api.watches() == 1).await;
            world.volumes.tear_down(uid).await.unwrap();
            until("the key to be forgotten", || {
                world.volumes.certificate_states().is_empty()
            })
            .await;
        }
        world.end().await;
    });
}

#[test]
fn rsa_key_is_the_certified_one() {
    isolated(async {
        let (world, ca) = fixture(KubernetesVersion::V1_37);
        let (dir, _) = start(&world, &ca, &pod_with("u", json!({"keyType": "RSA3072"})), 600).await;
        let key = PrivateKeyDer::from_pem_file(dir.join("key")).unwrap();
        let key = ring::signature::RsaKeyPair::from_pkcs8(key.secret_der()).unwrap();
        assert_eq!(key.public().modulus_len() * 8, 3072);
        let leaf = CertificateDer::from_pem_file(dir.join("chain")).unwrap();
        let (_, leaf) = x509_parser::parse_x509_certificate(&leaf).unwrap();
        assert_eq!(&*leaf.public_key().subject_public_key.data, key.public().as_ref());
        world.volumes.tear_down("u").await.unwrap();
        world.end().await;
    });
}

#[test]
fn p521_key_is_the_requested_one() {
    isolated(async {
        let (world, ca) = fixture(KubernetesVersion::V1_37);
        let pod = pod_with("u", json!({"keyType": "ECDSAP521"}));
        let sign = async {
            let request = pending(&world).await;
            issue_chain(&world, request.clone(), &ca.pem(), [600, 3600]);
            stub(&request)
        };
        let (ready, stub) = tokio::join!(world.volumes.set_up(&pod), sign);
        let key = PrivateKeyDer::from_pem_file(ready.unwrap().volumes["v"].path.join("key")).unwrap();
        // The scalar follows ECPrivateKey's version.
        let before = key
            .secret_der()
            .windows(5)
            .position(|bytes| bytes == [2, 1, 1, 4, 66])
            .unwrap();
        let key = p521::ecdsa::SigningKey::from_slice(&key.secret_der()[before + 5..][..66]).unwrap();
        let (_, stub) = X509CertificationRequest::from_der(&stub).unwrap();
        let requested = &stub.certification_request_info.subject_pki.subject_public_key.data;
        assert_eq!(key.verifying_key().to_sec1_point(false).as_bytes(), &**requested);
        world.volumes.tear_down("u").await.unwrap();
        world.end().await;
    });
}

#[test]
fn late_refresh_is_reported_and_replaces_key_and_chain_together() {
    isolated(async {
        let (mut world, ca) = fixture(KubernetesVersion::V1_37);
        let (dir, _) = start(&world, &ca, &pod_with("u", json!({})), -3600).await;
        let first_key = read(&dir, "key");
        for reason in ["CertificateOverdueForRefresh", "CertificateExpired"] {
            assert_eq!(world.events.recv().await.unwrap().reason, reason);
        }
        assert_state(&world, "expired");

        // A request that is deleted without an answer is made again.
        world.api.delete(&path_of(&world, &pending(&world).await));
        let (_, chain) = sign(&world, &ca, 600).await;
        until("the new chain", || read(&dir, "chain") == chain).await;
        assert_ne!(read(&dir, "key"), first_key);
        assert_eq!(read(&dir, "bundle"), read(&dir, "key") + &chain);
        assert_state(&world, "fresh");
        world.volumes.tear_down("u").await.unwrap();
        world.end().await;
    });
}

#[test]
fn refusal_is_final_for_the_pod() {
    isolated(async {
        let (mut world, _) = fixture(KubernetesVersion::V1_37);
        for (kind, state) in [("Denied", "denied"), ("Failed", "failed")] {
            let pod = pod_with(state, json!({}));
            let refuse = async { answer(&world, pending(&world).await, kind, json!({})) };
            let (first, ()) = tokio::join!(world.volumes.set_up(&pod), refuse);
            for error in [first.unwrap_err(), world.volumes.set_up(&pod).await.unwrap_err()] {
                let message = &error.failures[0].message;
                assert!(
                    message.ends_with(&format!("permanently {state}: reason=\"Policy\" message=\"so\"")),
                    "{message}"
                );
            }
            assert_eq!(world.events.recv().await.unwrap().reason, kind);
            assert_state(&world, state);
            world.volumes.tear_down(state).await.unwrap();
        }
        assert_eq!(world.api.list(&world.certificates(REQUESTS)).len(), 2);
        world.end().await;
    });
}

#[test]
fn restarted_kubelet_keeps_the_files_until_the_signer_answers() {
    isolated(async {
        let (world, ca) = fixture(KubernetesVersion::V1_37);
        let running = pod_with("u1", json!({}));
        let (dir, _) = start(&world, &ca, &running, 600).await;
        let before = read(&dir, "bundle");
        let world = world.restarted().await;
        let new = pod_with("u2", json!({}));
        let (kept, waiting) = tokio::join!(world.volumes.set_up(&running), world.volumes.set_up(&new));
        kept.unwrap();
        assert_eq!(read(&dir, "bundle"), before);
        let message = &waiting.unwrap_err().failures[0].message;
        assert!(
            message.ends_with("not issued yet: waiting for signer example.com/one"),
            "{message}"
        );

        sign(&world, &ca, 600).await;
        sign(&world, &ca, 600).await;
        until("a new certificate", || {
            ![before.as_str(), ""].contains(&read(&dir, "bundle").as_str())
        })
        .await;
        world.volumes.tear_down("u1").await.unwrap();
        world.end().await;
    });
}
