//! Parsing of a CertificateSigningRequest, and validation by the rules of upstream's built-in signers.

use std::collections::BTreeSet;

use k8s_openapi::api::certificates::v1::{CertificateSigningRequest, CertificateSigningRequestCondition};
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

/// Signer of API client certificates.
pub(super) const CLIENT: &str = "kubernetes.io/kube-apiserver-client";
/// Signer of kubelet client certificates.
pub(super) const KUBELET_CLIENT: &str = "kubernetes.io/kube-apiserver-client-kubelet";
/// Signer of kubelet serving certificates.
pub(super) const KUBELET_SERVING: &str = "kubernetes.io/kubelet-serving";
/// Signer of requests made before `signerName` existed.
pub(super) const LEGACY: &str = "kubernetes.io/legacy-unknown";

const SIGNATURE: &str = "digital signature";
const ENCIPHERMENT: &str = "key encipherment";

/// Subject of a PKCS #10 request, and counts of its subject alternative names by type.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct ParsedCsr {
    pub common_name: String,
    pub organizations: Vec<String>,
    dns: usize,
    ips: usize,
    emails: usize,
    uris: usize,
}

/// Decodes the PEM in `spec.request` to DER.
pub(super) fn der(request: &CertificateSigningRequest) -> Result<Vec<u8>, String> {
    let (_, pem) = parse_x509_pem(&request.spec.request.0).map_err(|error| error.to_string())?;
    if pem.label == "CERTIFICATE REQUEST" {
        Ok(pem.contents)
    } else {
        Err("PEM block type must be CERTIFICATE REQUEST".into())
    }
}

impl ParsedCsr {
    /// Parses a PKCS #10 request from DER.
    pub(crate) fn read(der: &[u8]) -> Result<Self, String> {
        let (_, request) = X509CertificationRequest::from_der(der).map_err(|error| error.to_string())?;
        let subject = &request.certification_request_info.subject;
        let mut asked = Self::default();
        for name in subject.iter_common_name() {
            asked.common_name = name.as_str().map_err(|error| error.to_string())?.to_owned();
        }
        for name in subject.iter_organization() {
            let name = name.as_str().map_err(|error| error.to_string())?;
            asked.organizations.push(name.to_owned());
        }
        for extension in request.requested_extensions().into_iter().flatten() {
            let ParsedExtension::SubjectAlternativeName(names) = extension else {
                continue;
            };
            for name in &names.general_names {
                match name {
                    GeneralName::DNSName(_) => asked.dns += 1,
                    GeneralName::IPAddress(_) => asked.ips += 1,
                    GeneralName::RFC822Name(_) => asked.emails += 1,
                    GeneralName::URI(_) => asked.uris += 1,
                    _ => {}
                }
            }
        }
        Ok(asked)
    }

    /// Validates the request as a kubelet client certificate.
    pub(crate) fn kubelet_client(&self, usages: &[String]) -> Result<(), String> {
        self.of_node()?;
        let refused = [
            (self.dns, "DNS subjectAltNames are not allowed"),
            (self.emails, "Email subjectAltNames are not allowed"),
            (self.ips, "IP subjectAltNames are not allowed"),
            (self.uris, "URI subjectAltNames are not allowed"),
        ];
        if let Some((_, refusal)) = refused.into_iter().find(|(count, _)| *count > 0) {
            return Err(refusal.into());
        }
        self.named_as_node()?;
        exactly(usages, "client auth")
    }

    /// Validates the request as a kubelet serving certificate.
    pub(crate) fn kubelet_serving(&self, usages: &[String]) -> Result<(), String> {
        self.of_node()?;
        if self.dns + self.ips == 0 {
            return Err("DNS or IP subjectAltName is required".into());
        }
        if self.emails > 0 {
            return Err("Email subjectAltNames are not allowed".into());
        }
        if self.uris > 0 {
            return Err("URI subjectAltNames are not allowed".into());
        }
        exactly(usages, "server auth")?;
        self.named_as_node()
    }

    fn of_node(&self) -> Result<(), String> {
        let is_node = self.organizations == ["system:nodes"];
        is_node
            .then_some(())
            .ok_or_else(|| "subject organization is not system:nodes".into())
    }

    fn named_as_node(&self) -> Result<(), String> {
        let is_node = self.common_name.starts_with("system:node:");
        is_node
            .then_some(())
            .ok_or_else(|| "subject common name does not begin with system:node:".into())
    }
}

/// Checks for exactly the expected usages. Key encipherment is optional, because it applies only to RSA keys.
fn exactly(usages: &[String], purpose: &str) -> Result<(), String> {
    let given: BTreeSet<&str> = usages.iter().map(String::as_str).collect();
    let full = BTreeSet::from([purpose, SIGNATURE, ENCIPHERMENT]);
    if given == full || given == BTreeSet::from([purpose, SIGNATURE]) {
        return Ok(());
    }
    let full: Vec<&str> = full.into_iter().collect();
    Err(format!("usages did not match [{}]", full.join(" ")))
}

/// Validates the usages of an API client certificate.
fn client(usages: &[String]) -> Result<(), String> {
    const PURPOSE: &str = "client auth";
    if let Some(other) = usages
        .iter()
        .find(|usage| ![SIGNATURE, ENCIPHERMENT, PURPOSE].contains(&usage.as_str()))
    {
        return Err(format!("invalid usage for client certificate: {other}"));
    }
    if usages.iter().any(|usage| usage == PURPOSE) {
        return Ok(());
    }
    Err(format!("missing required usage for client certificate: {PURPOSE}"))
}

/// Validates a request for a built-in signer. Returns `None` for any other signer.
pub(super) fn validate(signer: &str, asked: &ParsedCsr, usages: &[String]) -> Option<Result<(), String>> {
    match signer {
        CLIENT => Some(client(usages)),
        KUBELET_CLIENT => Some(asked.kubelet_client(usages)),
        KUBELET_SERVING => Some(asked.kubelet_serving(usages)),
        LEGACY => Some(Ok(())),
        _ => None,
    }
}

/// Returns a CSR's conditions.
pub(super) fn conditions(request: &CertificateSigningRequest) -> &[CertificateSigningRequestCondition] {
    let conditions = request.status.as_ref().and_then(|status| status.conditions.as_deref());
    conditions.unwrap_or_default()
}

/// Returns whether a CSR has a condition of this type.
pub(super) fn has(request: &CertificateSigningRequest, type_: &str) -> bool {
    conditions(request).iter().any(|condition| condition.type_ == type_)
}

/// Returns the issued certificate in PEM, if any.
pub(super) fn certificate(request: &CertificateSigningRequest) -> Option<&[u8]> {
    let certificate = request.status.as_ref()?.certificate.as_ref()?;
    Some(&certificate.0[..]).filter(|pem| !pem.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signers_validate_subject_names_and_usages() {
        let of = |text: &str| text.split(',').map(str::to_owned).collect::<Vec<String>>();
        let asked = |common_name: &str, organization: &str, dns: usize| ParsedCsr {
            common_name: common_name.into(),
            organizations: vec![organization.into()],
            dns,
            ..ParsedCsr::default()
        };
        let node = || asked("system:node:a", "system:nodes", 0);
        let usages = of("digital signature,key encipherment,client auth");
        assert_eq!(node().kubelet_client(&usages), Ok(()));
        assert_eq!(node().kubelet_client(&of("client auth,digital signature")), Ok(()));
        let refusals = [
            (
                node(),
                of("client auth"),
                "usages did not match [client auth digital signature key encipherment]",
            ),
            (
                asked("system:node:a", "x", 0),
                usages.clone(),
                "subject organization is not system:nodes",
            ),
            (
                asked("a", "system:nodes", 0),
                usages.clone(),
                "subject common name does not begin with system:node:",
            ),
            (
                asked("system:node:a", "system:nodes", 1),
                usages.clone(),
                "DNS subjectAltNames are not allowed",
            ),
        ];
        for (asked, usages, refusal) in refusals {
            assert_eq!(asked.kubelet_client(&usages), Err(refusal.to_owned()));
        }
        let serving = of("digital signature,server auth");
        assert_eq!(
            asked("system:node:a", "system:nodes", 1).kubelet_serving(&serving),
            Ok(())
        );
        assert_eq!(
            node().kubelet_serving(&serving),
            Err("DNS or IP subjectAltName is required".into())
        );
        assert_eq!(validate(CLIENT, &node(), &of("client auth")), Some(Ok(())));
        let refusal = Some(Err("invalid usage for client certificate: server auth".into()));
        assert_eq!(validate(CLIENT, &node(), &of("client auth,server auth")), refusal);
        assert_eq!(validate("x.test/y", &node(), &usages), None);
    }
}
