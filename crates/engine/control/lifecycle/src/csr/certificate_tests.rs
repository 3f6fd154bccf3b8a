//! Tests that parse issued certificates and verify them against the CA.

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, IsCa, KeyPair,
    PKCS_ECDSA_P256_SHA256, PKCS_ED25519, SigningKey,
};
use x509_parser::extensions::GeneralName;

use super::*;

struct TestCa {
    key: KeyPair,
    certificate: Vec<u8>,
}

impl TestCa {
    fn new() -> Self {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).expect("a key");
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, "authority");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = params.self_signed(&key).expect("a certificate");
        Self {
            key,
            certificate: certificate.der().to_vec(),
        }
    }
}

impl Authority for TestCa {
    fn certificate(&self) -> Option<Vec<u8>> {
        Some(self.certificate.clone())
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, AuthorityError> {
        let signed = self.key.sign(message);
        signed.map_err(|error| AuthorityError {
            reason: error.to_string(),
        })
    }
}

fn request(names: &[&str]) -> Vec<u8> {
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let mut params =
        CertificateParams::new(names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).expect("names");
    params.distinguished_name.push(DnType::CommonName, "jane");
    params.distinguished_name.push(DnType::OrganizationName, "devs");
    let request = params.serialize_request(&key).expect("a request");
    CertificateSigningRequestParams::from_der(request.der()).expect("a sound request");
    request.der().to_vec()
}

fn terms(usages: &[String]) -> CertificateTerms<'_> {
    CertificateTerms {
        usages,
        not_before_s: 1_700_000_000,
        not_after_s: 1_800_000_000,
        serial: [0xff; 16],
    }
}

#[test]
fn certificate_matches_its_request() {
    let authority = TestCa::new();
    let usages = ["digital signature", "key encipherment", "client auth"].map(str::to_owned);
    let der = issue(&request(&["a.test"]), &terms(&usages), &authority).expect("a certificate");
    let (rest, certificate) = X509Certificate::from_der(&der).expect("a sound certificate");
    assert!(rest.is_empty());
    let (_, issuer) = X509Certificate::from_der(&authority.certificate).expect("the authority's");
    certificate
        .verify_signature(Some(issuer.public_key()))
        .expect("the authority's signature");
    assert_eq!(certificate.issuer(), issuer.subject());
    assert_eq!(certificate.subject().to_string(), "CN=jane, O=devs");
    assert_eq!(certificate.validity().not_before.timestamp(), 1_700_000_000);
    assert_eq!(certificate.validity().not_after.timestamp(), 1_800_000_000);
    let usage = certificate.key_usage().expect("one").expect("one").value;
    assert!(usage.digital_signature() && usage.key_encipherment() && !usage.key_cert_sign());
    let purposes = certificate.extended_key_usage().expect("one").expect("one").value;
    assert!(purposes.client_auth && !purposes.server_auth);
    assert!(!certificate.is_ca());
    let names = certificate.subject_alternative_name().expect("one").expect("one").value;
    assert_eq!(names.general_names, [GeneralName::DNSName("a.test")]);
    assert!(pem(&der).starts_with("-----BEGIN CERTIFICATE-----\nMII"));
}

#[test]
fn expiry_is_capped_by_the_ca_and_invalid_requests_are_rejected() {
    let authority = TestCa::new();
    let mut far = terms(&[]);
    far.not_after_s = 99_999_999_999;
    let der = issue(&request(&[]), &far, &authority).expect("a certificate");
    let (_, certificate) = X509Certificate::from_der(&der).expect("a sound certificate");
    let (_, issuer) = X509Certificate::from_der(&authority.certificate).expect("the authority's");
    assert_eq!(certificate.validity().not_after, issuer.validity().not_after);

    let mut damaged = request(&[]);
    let last = damaged.len() - 1;
    damaged[last] ^= 1;
    assert!(matches!(
        issue(&damaged, &terms(&[]), &authority),
        Err(CertificateError::Request(_))
    ));
    let unknown = ["magic".to_owned()];
    let refused = issue(&request(&[]), &terms(&unknown), &authority);
    assert_eq!(
        refused.expect_err("no such usage").to_string(),
        "unrecognized usage values: [\"magic\"]"
    );
    let last_bit = usages(&["decipher only".to_owned()]).expect("a usage");
    assert_eq!(last_bit[0].extn_value.as_bytes(), [0x03, 3, 7, 0, 0x80]);
}

#[test]
fn subject_with_unsorted_and_repeated_attributes_is_copied_verbatim() {
    let organization = |name: u8| [0x30, 8, 0x06, 3, 0x55, 4, 10, 0x0c, 1, name];
    let subject = [&[0x30, 32, 0x31, 30][..], &b"baa".map(organization).concat()].concat();
    let key = KeyPair::generate_for(&PKCS_ED25519).expect("a key");
    let plain = CertificateParams::default().serialize_request(&key).expect("a request");
    let mut request = Vec::<AnyRef<'_>>::from_der(plain.der()).expect("a sequence");
    let mut info: Vec<AnyRef<'_>> = request[0].decode_as().expect("a sequence");
    info[1] = AnyRef::from_der(&subject).expect("a name");
    let info = info.to_der().expect("DER");
    let signature = [vec![0], key.sign(&info).expect("a signature")].concat();
    request[0] = AnyRef::from_der(&info).expect("DER");
    request[2] = AnyRef::new(der::Tag::BitString, &signature).expect("DER");

    let issued = issue(&request.to_der().expect("DER"), &terms(&[]), &TestCa::new()).expect("a certificate");
    let (_, certificate) = X509Certificate::from_der(&issued).expect("a sound certificate");
    assert_eq!(certificate.subject().as_raw(), subject);
}
