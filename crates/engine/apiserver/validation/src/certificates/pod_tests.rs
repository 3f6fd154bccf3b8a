//! Tests of the validation of ClusterTrustBundles, PodCertificateRequests and `podCertificate` projections.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_features::Features;
use proptest::prelude::*;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, PublicKeyData, SigningKey};
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::{pod_request, pod_status, trust_bundle};
use crate::FieldError;

const FEATURES: Features = Features::V1_34;
const NOT_BEFORE: i64 = 1_800_000_000;
// Made with `openssl req -new -subj /`.
const P521: &str = "\
    MIIBQzCBpQIBADAAMIGbMBAGByqGSM49AgEGBSuBBAAjA4GGAAQBEfHcnXZLSbK2pwVFpK1OCrY10lPCRghhykdZnloNGUkuT8H28z7Cm3pQb2Sd\
    CrXo7e2kAswy17HqHQQluyP5rhsBgs1iRW1xy6W7l9EYYXfOVRc3Lm15wMdFKMH7WTs1xqOP25qJsJmTyl1YK/+VHExZFDrDzULWfmYtbRkVBIxT\
    cw6gADAKBggqhkjOPQQDBAOBjAAwgYgCQgFIIaT6/VASDK0nP4CEaEQZPqgs45CjCHXvizNH18bgmHVNzrxDiOGtbTaJGQf7OAhLF/1SqtytBIKB\
    UAXmk9W3aAJCAI30NpyZTaCUFdOt5AR6HwRr+qLI8izf28fEjmwY2j7ghBXaAeu0/Hpw8oEn9EXNkgHmOJAykcfF9HFLKpIdLl6o";
const P224: &str = "\
    MIGoMFcCAQAwADBOMBAGByqGSM49AgEGBSuBBAAhAzoABHtW2id9mrwELGIHMcYFpEv/EMtUzzMl88MJE5MitpV6yFFvcAIjI2MhN1iOZCR8BfAS\
    BfthbOs+oAAwCgYIKoZIzj0EAwIDQQAwPgIdAIMt3ralJ6YonDF+9vVv8eves9wOs8c6kMy+xtICHQCM4d5vtWHM/9QNMqU4BoRz4rlV4CUXJr5e\
    Lssh";
const RSA3072: &str = "\
    MIIDRTCCAa0CAQAwADCCAaIwDQYJKoZIhvcNAQEBBQADggGPADCCAYoCggGBAKfy8l8X4BwUCtu4AqgWamWSi6p08RPjOYiwHHMlwIYNnFn47kHI\
    h3UYdXGz1jbEBN9QcbhmrTMWtzueVukLzu55xI/PaEnwWslXi8POhfIqw3l5Hlhlxma1V7FOLl+aksunDZ3IVr9vjKr6f6eGBhiPJBhmYhmv2lG2\
    9Y0a9WBDzG9w/J+8xYkwI3tIbZWrE9TRIswHU5vdRNFbBGsmV24WwVvtijSSnwgXy3P4pAJVjjqlKhTkRhr5RqpjJWclBDTXt7DKH1sjidHZxlle\
    YVHGMP0OG5HHi9SGd07gJ7954KpSzNu8YXWswAl2AX3XnuWnWQHSotfhgh2RuRM3orAMHtI27NVOs98vqkp4Dx45t+7hnh67Js2Y/XWN0HwYrz+X\
    xVDYroNrtU0AILWNrvqicDTqfI7VQlKUK+hL+fxaIOz3cFoaTzmKjoYg1r91ObHeRJTPaBNyzXhezocME2T5ONttL87efslVs+6ITXDI5SYXeG/J\
    G4OqreX3zODR9QIDAQABoAAwDQYJKoZIhvcNAQELBQADggGBAKNjp+fWlsAuTE7l23A8n0vahuAyo/ATT0mzYupH0rhOHoNTbksyZOUGbsqoFhHX\
    ulNXYDWhDPgrWqYeu+f7Rt/U3DdffcU53w581fvmztCEcWKsi0eEhBcEIstnML88RJDRJNucSUHmiJuMeOnr+3GQf4+9FmnAb23mCeJNMWkmflXl\
    ouYnE9PkAS00wn+afIKHdAqXt/VicLhH583MrupyNeflMM7oK8JHaJGiiP/sfTOdlhnbCwVCzsuBaFmB7UMqofRkdbaKV+FxFuNe0nQCzCqBa+z2\
    51HNnlB1stOA1G90pAdy+7E5lHdk54lg8WUG8C3MzGMS1ZDhYZscUOofj127e+csEEiligXAsfBFPnObbzboh3YwOoHK/zJd4JcRazG7uEJ9JoNn\
    dMBqdPbkP4CnKrmakNacnySR+2mavx5L2NigHgkGPAzH/mhIKVUKCqz/KOm3DyU5K59IRE2f7DoXaKQt6MlSoc9RXHlKaqhs2qj+PGPYKB8KWV1+\
    ew==";
const RSA1024: &str = "\
    MIIBPzCBqQIBADAAMIGfMA0GCSqGSIb3DQEBAQUAA4GNADCBiQKBgQCmqUUYhjqVubJmfsFeaD7YeKcr8tYBSEgLAI1789qx7uu5RvDnup3uDLz6\
    Ia4SfjcVSdiT0jW1cXKOJJ9HZ+Qkru+/0P6j2+t2Sybubp4OvSKujnHHqeC4XwmpjcPBeJi5pOuj2ql4SH/8enN1nGHGr2ruG/ViEpEMDl64hd7/\
    OQIDAQABoAAwDQYJKoZIhvcNAQELBQADgYEAPlisuTFLD1oa4bBXZ3tCOdvdyIf5tEOsWBq/xIbTqqewFTeL9E7J6VYL9YaBXJMqfjCdDOISNCuX\
    QJ0Gf2kRM0LYYuKLvl7WRuiYaR8Zanek5sN/6XqdZnU2Kthv4twNC4dMEt2p5OyYfr37L6RlKI/svTRGlU1OzO7bSQipkoY=";

/// Asserts that there is one error, which contains `expected`, or none if that is empty.
#[track_caller]
fn assert_error(errors: &[FieldError], expected: &str) {
    let found = Vec::from_iter(errors.iter().map(|error| format!("{}: {}", error.field, error.message)));
    assert_eq!(found.len(), usize::from(!expected.is_empty()), "{expected}: {found:?}");
    assert!(
        found.iter().all(|text| text.contains(expected)),
        "{expected}: {found:?}"
    );
}

fn with(mut object: Value, part: &str, changes: &Value) -> Value {
    for (field, value) in changes.as_object().unwrap() {
        object[part][field] = value.clone();
    }
    object
}

fn certificate(key: &KeyPair, is_ca: IsCa, name: &str, seconds: i64) -> String {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = is_ca;
    params.not_before = OffsetDateTime::from_unix_timestamp(NOT_BEFORE).unwrap();
    params.not_after = OffsetDateTime::from_unix_timestamp(NOT_BEFORE + seconds).unwrap();
    params.self_signed(key).unwrap().pem()
}

fn anchor() -> String {
    let key = KeyPair::generate().unwrap();
    certificate(&key, IsCa::Ca(BasicConstraints::Unconstrained), "ca", 3600)
}

fn bundle(name: &str, signer: &str, pem: &str) -> Value {
    json!({"metadata": {"name": name}, "spec": {"signerName": signer, "trustBundle": pem}})
}

fn request(key: &KeyPair) -> Value {
    let stub = CertificateParams::default().serialize_request(key).unwrap();
    json!({"spec": {
        "signerName": "example.com/s", "podName": "p", "podUID": "1", "serviceAccountName": "a", "serviceAccountUID": "2",
        "nodeName": "n", "nodeUID": "3", "maxExpirationSeconds": 7200, "stubPKCS10Request": STANDARD.encode(stub.der()),
    }, "status": {}})
}

fn at(seconds: i64) -> String {
    engenho_apimachinery::time::seconds((NOT_BEFORE + seconds).cast_unsigned() * 1000)
}

fn condition(kind: &str) -> Value {
    json!({"type": kind, "status": "True", "reason": "Test", "lastTransitionTime": at(0)})
}

#[test]
fn bundle_holds_distinct_ca_certificates_only() {
    let ca = anchor();
    let leaf = certificate(&KeyPair::generate().unwrap(), IsCa::NoCa, "leaf", 3600);
    let block = |label: &str, body: &str| format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n");
    for (pem, expected) in [
        (format!("a comment\n{ca}{}", anchor()), ""),
        (String::new(), "at least one trust anchor must be provided"),
        (ca.repeat(2), "duplicate trust anchor (indices [0 1])"),
        (format!("{ca}{leaf}"), "entry 1 does not have the CA bit set"),
        (block("PRIVATE KEY", "eA=="), "entry 0 has bad block type: PRIVATE KEY"),
        (block("CERTIFICATE", "a: b\n\neA=="), "entry 0 has PEM block headers"),
        (block("CERTIFICATE", "eA=="), "entry 0 does not parse as X.509"),
        (" ".repeat((1 << 20) + 1), "spec.trustBundle: Too long"),
    ] {
        assert_error(&trust_bundle::create(&bundle("a", "", &pem), FEATURES), expected);
    }
}

#[test]
fn bundle_name_follows_its_immutable_signer() {
    let ca = anchor();
    for (name, signer, expected) in [
        ("a.b:c:d", "a.b/c", ""),
        (
            "a.b:c:d",
            "",
            "metadata.name: Invalid value: \"a.b:c:d\": ClusterTrustBundle without signer name",
        ),
        ("d", "a.b/c", "must be named with prefix a.b:c:"),
        ("a.b:c:D", "a.b/c", "RFC 1123 subdomain"),
    ] {
        assert_error(&trust_bundle::create(&bundle(name, signer, &ca), FEATURES), expected);
    }
    let old = bundle("a.b:c:d", "a.b/c", "no longer parses");
    assert_error(&trust_bundle::update(&old, &old, FEATURES), "");
    let moved = trust_bundle::update(&bundle("a.b:c:d", "a.b/e", &ca), &old, FEATURES);
    assert_error(
        &moved[1..],
        "spec.signerName: Invalid value: \"a.b/e\": field is immutable",
    );
}

#[test]
fn request_needs_identities_a_lifetime_and_a_signed_stub() {
    let valid = request(&KeyPair::generate().unwrap());
    let forged = |stub: &str| {
        let mut der = STANDARD.decode(stub).unwrap();
        *der.last_mut().unwrap() ^= 1;
        STANDARD.encode(der)
    };
    let stub = |stub: &str| json!({"stubPKCS10Request": stub});
    for (changes, expected) in [
        (json!({}), ""),
        (
            json!({"podUID": ""}),
            "spec.podUID: Invalid value: \"\": must not be empty",
        ),
        (json!({"nodeUID": "x".repeat(129)}), "spec.nodeUID: Too long"),
        (
            json!({"maxExpirationSeconds": 3599}),
            "must be in the range [3600, 7862400]",
        ),
        (
            json!({"maxExpirationSeconds": 86401, "signerName": "a.kubernetes.io/b"}),
            "[3600, 86400]",
        ),
        (json!({"unverifiedUserAnnotations": {"A.b/c": ""}}), ""),
        (
            json!({"unverifiedUserAnnotations": {"c": ""}}),
            "must be a domain-prefixed key",
        ),
        (json!({"pkixPublicKey": "eA=="}), "spec: Invalid value: exactly one of"),
        (stub(""), "exactly one of"),
        (stub("eA=="), "must be a valid PKCS#10 CSR"),
        (stub(&STANDARD.encode([0; 10241])), "spec.stubPKCS10Request: Too long"),
        (stub(P521), ""),
        (stub(RSA3072), ""),
        (stub(&forged(P521)), "invalid signature"),
        (stub(&forged(RSA3072)), "invalid signature"),
        (
            stub(P224),
            "\"curve P-224\": elliptic public keys must use curve P256, P384, or P521",
        ),
        (
            stub(RSA1024),
            "\"1024-bit modulus\": RSA keys must have modulus size 3072 or 4096",
        ),
    ] {
        let changed = with(valid.clone(), "spec", &changes);
        assert_error(&pod_request::create(&changed, FEATURES), expected);
        assert_eq!(
            pod_request::update(&changed, &valid, FEATURES).is_empty(),
            changed == valid
        );
    }
}

#[test]
fn deprecated_proof_signs_the_pod_uid() {
    for algorithm in [&rcgen::PKCS_ED25519, &rcgen::PKCS_ECDSA_P256_SHA256] {
        let key = KeyPair::generate_for(algorithm).unwrap();
        for (signed, expected) in [(b"1", ""), (b"2", "could not verify proof-of-possession signature")] {
            let changes = json!({
                "stubPKCS10Request": null,
                "pkixPublicKey": STANDARD.encode(key.subject_public_key_info()),
                "proofOfPossession": STANDARD.encode(key.sign(signed).unwrap()),
            });
            assert_error(
                &pod_request::create(&with(request(&key), "spec", &changes), FEATURES),
                expected,
            );
        }
    }
}

#[test]
fn issued_certificate_must_match_the_request_and_the_status() {
    let key = KeyPair::generate().unwrap();
    let old = request(&key);
    let leaf = |name: &str, seconds| certificate(&key, IsCa::NoCa, name, seconds);
    let issued = json!({
        "conditions": [condition("Issued")], "certificateChain": leaf("a", 3600),
        "notBefore": at(0), "beginRefreshAt": at(600), "notAfter": at(3600),
    });
    let issued = with(old.clone(), "status", &issued);
    let chain = |pem: String| json!({"certificateChain": pem});
    let lasting = |seconds| json!({"certificateChain": leaf("a", seconds), "notAfter": at(seconds)});
    let broken = "-----BEGIN CERTIFICATE-----\neA==\n-----END CERTIFICATE-----\n";
    for (changes, expected) in [
        (chain(leaf("a", 3600) + &anchor()), ""),
        (
            chain(leaf("a", 3600) + broken),
            "intermediate certificate does not parse",
        ),
        (chain(broken.to_owned()), "leaf certificate does not parse"),
        (chain(String::new()), "must contain at least one certificate"),
        (chain(anchor()), "was not issued to the requested public key"),
        (chain(leaf("a..b", 3600)), "DNSName should not contain '..'"),
        (json!({"notAfter": null}), "status.notAfter: Required value"),
        (json!({"notBefore": at(1)}), "must be set to the NotBefore time"),
        (json!({"notAfter": at(3601)}), "must be set to the NotAfter time"),
        (
            lasting(3599),
            "3599000000000: leaf certificate lifetime must be >= 1 hour",
        ),
        (lasting(7200), ""),
        (lasting(7201), "must be <= spec.maxExpirationSeconds (7200)"),
        (json!({"beginRefreshAt": at(599)}), "at least 10 minutes after"),
        (json!({"beginRefreshAt": at(3001)}), "at least 10 minutes before"),
        (
            json!({"conditions": [condition("Denied")]}),
            "non-condition status fields must be empty",
        ),
        (json!({"conditions": []}), "status is immutable unless transitioning"),
        (
            json!({"conditions": [condition("Other")]}),
            "status.conditions.[0].type: Unsupported value",
        ),
        (
            json!({"conditions": [condition("Issued"), condition("Failed")]}),
            "at most one condition",
        ),
    ] {
        assert_error(
            &pod_status::update(&with(issued.clone(), "status", &changes), &old, FEATURES),
            expected,
        );
    }
    let denied = with(old.clone(), "status", &json!({"conditions": [condition("Denied")]}));
    assert_error(&pod_status::update(&denied, &old, FEATURES), "");
    assert_error(&pod_status::update(&denied, &denied, FEATURES), "");
    assert_error(&pod_status::update(&issued, &denied, FEATURES), "immutable after");
}

#[test]
fn projection_needs_a_signer_a_key_type_and_distinct_paths() {
    for (changes, expected) in [
        (json!({}), ""),
        (json!({"keyType": "DSA"}), "podCertificate.keyType: Unsupported value"),
        (json!({"signerName": ""}), "podCertificate.signerName: Required value"),
        (json!({"keyPath": ""}), "specify at least one of"),
        (json!({"keyPath": "/k"}), "podCertificate.keyPath: Invalid value"),
        (json!({"certificateChainPath": "k"}), "conflicting duplicate paths"),
        (
            json!({"userAnnotations": {"a": ""}}),
            "podCertificate.userAnnotations: Invalid value",
        ),
        (
            json!({"maxExpirationSeconds": 86401, "signerName": "kubernetes.io/a"}),
            "must be <= 86400",
        ),
    ] {
        let source = json!({"podCertificate": {"signerName": "a.b/c", "keyType": "ED25519", "keyPath": "k"}});
        let volume = json!({"name": "v", "projected": {"sources": [with(source, "podCertificate", &changes)]}});
        let mut errors = crate::V1_34.create("", "v1", "pods", &json!({"spec": {"volumes": [volume]}}));
        errors.retain(|error| error.field.starts_with("spec.volumes"));
        assert_error(&errors, expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_der_never_panics(position: prop::sample::Index, byte: u8) {
        let mut der = STANDARD.decode(RSA3072).unwrap();
        let before = std::mem::replace(position.get_mut(&mut der), byte);
        let damaged = STANDARD.encode(&der);
        let changes = json!({"stubPKCS10Request": damaged});
        let errors = pod_request::create(&with(request(&KeyPair::generate().unwrap()), "spec", &changes), FEATURES);
        prop_assert!(errors.len() <= usize::from(before != byte));
        let pem = format!("-----BEGIN CERTIFICATE-----\n{damaged}\n-----END CERTIFICATE-----\n");
        prop_assert_eq!(trust_bundle::create(&bundle("a", "", &pem), FEATURES).len(), 1);
    }
}
