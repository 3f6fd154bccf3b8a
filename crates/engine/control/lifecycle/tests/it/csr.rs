//! Approval and signing of CertificateSigningRequests.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use engenho_controller_testing::{Term, World, condition};
use engenho_lifecycle::{Authority, AuthorityError};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use serde_json::{Value, json};

use crate::it::world;

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";

struct TestCa(KeyPair, Vec<u8>);

impl Authority for TestCa {
    fn certificate(&self) -> Option<Vec<u8>> {
        Some(self.1.clone())
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        let signed = self.0.sign(message);
        signed.map_err(|error| AuthorityError {
            reason: error.to_string(),
        })
    }
}

/// Starts the signer with a new CA.
fn signer(world: &World) -> Term {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = params.self_signed(&key).expect("a certificate").der().to_vec();
    world.run(1, |manager| {
        engenho_lifecycle::add_signer(manager, Arc::new(TestCa(key, certificate)))
    })
}

async fn request(world: &World, name: &str, signer: &str, common_name: &str, group: &str, usages: Value) -> String {
    let key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::OrganizationName, group);
    params.distinguished_name.push(DnType::CommonName, common_name);
    let pem = params
        .serialize_request(&key)
        .and_then(|request| request.pem())
        .expect("a request");
    let spec = json!({"request": BASE64.encode(pem.as_bytes()), "signerName": signer, "usages": usages});
    world
        .create(REQUESTS, json!({"metadata": {"name": name}, "spec": spec}))
        .await;
    format!("{REQUESTS}/{name}")
}

#[tokio::test(start_paused = true)]
async fn kubelet_csr_is_auto_approved_and_others_need_approval() {
    let (world, term) = world().await;
    let signing = signer(&world);
    let has_certificate = |request: &Value| request["status"]["certificate"].is_string();

    let usages = json!(["digital signature", "client auth"]);
    let kubelet = "kubernetes.io/kube-apiserver-client-kubelet";
    let path = request(
        &world,
        "kubelet",
        kubelet,
        "system:node:a",
        "system:nodes",
        usages.clone(),
    )
    .await;
    let signed = world.wait_for(&path, "a certificate", has_certificate).await;
    let approved = condition(&signed, "Approved");
    assert_eq!(approved["reason"], "AutoApproved");
    assert_eq!(
        approved["message"],
        "Auto approving kubelet client certificate after SubjectAccessReview."
    );

    let path = request(
        &world,
        "jane",
        "kubernetes.io/kube-apiserver-client",
        "jane",
        "devs",
        usages,
    )
    .await;
    world.idle().await;
    let pending = world.get(&path).await.expect("it waits");
    assert!(pending["status"]["conditions"].is_null(), "{pending}");
    let approval = json!({"status": {"conditions": [{"type": "Approved", "status": "True", "reason": "Test"}]}});
    world.patch(&format!("{path}/approval"), approval.clone()).await;
    let signed = world.wait_for(&path, "a certificate", has_certificate).await;
    let pem = BASE64
        .decode(signed["status"]["certificate"].as_str().expect("text").as_bytes())
        .expect("base64");
    assert!(pem.starts_with(b"-----BEGIN CERTIFICATE-----\n"));

    let usages = json!(["server auth"]);
    let path = request(
        &world,
        "wrong",
        "kubernetes.io/kube-apiserver-client",
        "jane",
        "devs",
        usages,
    )
    .await;
    world.patch(&format!("{path}/approval"), approval).await;
    let failed = world
        .wait_for(&path, "a refusal", |request| condition(request, "Failed").is_object())
        .await;
    assert_eq!(
        condition(&failed, "Failed")["message"],
        "invalid usage for client certificate: server auth"
    );
    signing.stop().await;
    term.stop().await;
}
