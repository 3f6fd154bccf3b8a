//! The CertificateApproval, CertificateSigning, CertificateSubjectRestriction and ClusterTrustBundleAttest admission
//! plugins.

use data_encoding::BASE64;
use engenho_apimachinery::json::{differs_only_in_gc_fields, text};
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

use crate::{AdmissionError, Operation, Outcome, Request};

/// API group of CertificateSigningRequests (CSRs).
pub(crate) const GROUP: &str = "certificates.k8s.io";
/// Resource name of CSRs.
pub(crate) const RESOURCE: &str = "certificatesigningrequests";
/// Resource name of ClusterTrustBundles.
pub(crate) const TRUST_BUNDLES: &str = "clustertrustbundles";
/// Resource name of PodCertificateRequests.
pub(crate) const POD_REQUESTS: &str = "podcertificaterequests";
/// The signer of client certificates that the API server accepts.
const CLIENT_SIGNER: &str = "kubernetes.io/kube-apiserver-client";
/// The superuser group, which bypasses authorization.
const SYSTEM_MASTERS: &str = "system:masters";

/// The attributes of an authorization check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attributes {
    /// Verb, such as `approve`.
    pub verb: String,
    /// API group of the resource.
    pub group: String,
    /// Plural name of the resource.
    pub resource: String,
    /// Namespace, empty for none.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
}

/// An authorization check that a write depends on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Authorization {
    /// The check passes if the user is authorized for any of these.
    pub any_of: Vec<Attributes>,
    /// The message of [`AdmissionError::Forbidden`] if the check fails.
    pub refusal: String,
}

/// Returns the permissions of which a user needs one to act for a signer: that on its name, or on its domain.
pub fn signer_attributes(verb: &str, signer: &str) -> Vec<Attributes> {
    let domain = signer.split_once('/').map_or(signer, |(domain, _)| domain);
    let attributes = |name: String| Attributes {
        verb: verb.to_owned(),
        group: GROUP.to_owned(),
        resource: "signers".to_owned(),
        namespace: String::new(),
        name,
    };
    [signer.to_owned(), format!("{domain}/*")].map(attributes).to_vec()
}

/// Returns the check that the user may attest for a bundle's signer, or approve or sign for a CSR's.
pub(crate) fn authorization(request: &Request<'_>, object: &Value, old: Option<&Value>) -> Option<Authorization> {
    if request.concerns(GROUP, TRUST_BUNDLES) {
        return attestation(object, old);
    }
    let old = old?;
    if !request.concerns(GROUP, RESOURCE) || request.operation != Operation::Update {
        return None;
    }
    let is_issued = ["certificate", "conditions"]
        .iter()
        .any(|field| !is_same(&object["status"][*field], &old["status"][*field]));
    let verb = match request.subresource {
        "approval" => "approve",
        "status" if is_issued => "sign",
        _ => return None,
    };
    let signer = text(&old["spec"]["signerName"]);
    Some(Authorization {
        any_of: signer_attributes(verb, signer),
        refusal: format!(
            "user not permitted to {verb} requests with signerName {}",
            go_quoted(signer)
        ),
    })
}

/// Labels select a signer's bundles, so they need the permission too. The garbage collector's updates do not.
fn attestation(bundle: &Value, old: Option<&Value>) -> Option<Authorization> {
    let signer = text(&bundle["spec"]["signerName"]);
    let is_unchanged = old.is_some_and(|old| differs_only_in_gc_fields(bundle, old));
    (!signer.is_empty() && !is_unchanged).then(|| Authorization {
        any_of: signer_attributes("attest", signer),
        refusal: format!("user not permitted to attest for signerName {}", go_quoted(signer)),
    })
}

/// Compares two values, treating missing and empty as equal.
fn is_same(one: &Value, two: &Value) -> bool {
    let is_empty = |value: &Value| match value {
        Value::Null => true,
        Value::String(text) => text.is_empty(),
        Value::Array(list) => list.is_empty(),
        _ => false,
    };
    one == two || (is_empty(one) && is_empty(two))
}

pub(crate) fn validate<E>(request: &Request<'_>, object: &Value) -> Outcome<E> {
    if !request.creates(GROUP, RESOURCE) || text(&object["spec"]["signerName"]) != CLIENT_SIGNER {
        return Ok(());
    }
    let subject =
        Subject::read(object).map_err(|fault| AdmissionError::forbidden(format!("failed to parse CSR: {fault}")))?;
    if subject.organizations.iter().any(|name| name == SYSTEM_MASTERS) {
        return Err(AdmissionError::forbidden(format!(
            "use of {CLIENT_SIGNER} signer with {SYSTEM_MASTERS} group is not allowed"
        )));
    }
    Ok(())
}

/// The X.509 subject of a CSR.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Subject {
    /// The user name. If there are several common names, the last one counts.
    pub common_name: String,
    /// The groups.
    pub organizations: Vec<String>,
}

impl Subject {
    /// Parses the subject from a CSR's `spec.request`.
    pub(crate) fn read(object: &Value) -> Result<Self, &'static str> {
        const MALFORMED: &str = "asn1: structure error: malformed request";
        const NO_PEM: &str = "PEM block type must be CERTIFICATE REQUEST";
        let bytes = BASE64
            .decode(text(&object["spec"]["request"]).as_bytes())
            .map_err(|_| NO_PEM)?;
        let (_, pem) = parse_x509_pem(&bytes).map_err(|_| NO_PEM)?;
        if pem.label != "CERTIFICATE REQUEST" {
            return Err(NO_PEM);
        }
        let (_, request) = X509CertificationRequest::from_der(&pem.contents).map_err(|_| MALFORMED)?;
        let subject = &request.certification_request_info.subject;
        let mut read = Self::default();
        for name in subject.iter_common_name() {
            read.common_name = name.as_str().map_err(|_| MALFORMED)?.to_owned();
        }
        for name in subject.iter_organization() {
            read.organizations
                .push(name.as_str().map_err(|_| MALFORMED)?.to_owned());
        }
        Ok(read)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::lookup::tests::{rejection, request};
    use rcgen::{CertificateParams, DnType, KeyPair};
    use serde_json::json;

    /// Returns a CSR for this signer and subject.
    pub(crate) fn signing_request(signer: &str, common_name: &str, organization: &str) -> Value {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.distinguished_name.push(DnType::OrganizationName, organization);
        let key = KeyPair::generate().unwrap();
        let pem = params.serialize_request(&key).unwrap().pem().unwrap();
        json!({"spec": {"signerName": signer, "request": BASE64.encode(pem.as_bytes())}})
    }

    #[test]
    fn client_csr_for_system_masters_is_rejected() {
        let create = request(Operation::Create, GROUP, RESOURCE);
        let of = |signer: &str, group: &str| {
            let object = signing_request(signer, "jane", group);
            rejection(validate(&create, &object))
        };
        assert_eq!(of(CLIENT_SIGNER, "devs"), "");
        assert_eq!(of("example.com/x", SYSTEM_MASTERS), "");
        assert_eq!(
            of(CLIENT_SIGNER, SYSTEM_MASTERS),
            "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed"
        );
        let broken = json!({"spec": {"signerName": CLIENT_SIGNER, "request": "eA=="}});
        assert!(rejection(validate(&create, &broken)).starts_with("failed to parse CSR: "));
    }

    #[test]
    fn bundle_of_a_signer_requires_attest() {
        let write = request(Operation::Update, GROUP, TRUST_BUNDLES);
        let old = json!({"metadata": {"name": "a.b:c:d"}, "spec": {"signerName": "a.b/c"}});
        let created = authorization(&write, &old, None).unwrap();
        assert_eq!(created.any_of, signer_attributes("attest", "a.b/c"));
        assert_eq!(authorization(&write, &json!({"spec": {}}), None), None);
        for (field, is_checked) in [("labels", true), ("finalizers", false), ("ownerReferences", false)] {
            let mut new = old.clone();
            new["metadata"][field] = json!(["x"]);
            assert_eq!(authorization(&write, &new, Some(&old)).is_some(), is_checked, "{field}");
        }
    }

    #[test]
    fn approve_and_sign_require_signer_authorization() {
        let old = json!({"spec": {"signerName": "a.b/c"}, "status": {}});
        let signed = json!({"spec": {"signerName": "x/y"}, "status": {"certificate": "Zg=="}});
        let of = |subresource: &'static str, new: &Value| {
            let mut request = request(Operation::Update, GROUP, RESOURCE);
            request.subresource = subresource;
            authorization(&request, new, Some(&old))
        };
        let approve = of("approval", &old).unwrap();
        assert_eq!(
            approve.refusal,
            "user not permitted to approve requests with signerName \"a.b/c\""
        );
        let names: Vec<&str> = approve.any_of.iter().map(|asked| &*asked.name).collect();
        assert_eq!((names, &*approve.any_of[0].verb), (vec!["a.b/c", "a.b/*"], "approve"));
        let sign = of("status", &signed).unwrap();
        assert_eq!(
            sign.refusal,
            "user not permitted to sign requests with signerName \"a.b/c\""
        );
        let mut labelled = old.clone();
        labelled["status"] = json!({"conditions": []});
        assert_eq!(of("status", &labelled), None);
        assert_eq!(of("", &signed), None);
    }
}
