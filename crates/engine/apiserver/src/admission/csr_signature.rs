//! Verification of a new CertificateSigningRequest's signature, which proves that the requester has the private key.
//! Approvers and external signers rely on the API server for it.

use data_encoding::BASE64;
use engenho_apimachinery::json::text;
use serde_json::Value;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::error::X509Error;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::FromDer;

use crate::base::object;
use crate::context::Context;
use crate::protocol::status::{FieldError, Status};

/// Rejects a request whose signature is wrong or cannot be verified. The requester chooses the algorithm.
pub(super) fn check(context: &Context, request: &Value) -> Result<(), Status> {
    let detail = match verify(text(&request["spec"]["request"])) {
        Some(Ok(())) => return Ok(()),
        Some(Err(X509Error::SignatureUnsupportedAlgorithm)) => {
            "the signature cannot be verified, because its algorithm is not supported; use RSA, Ed25519, or ECDSA \
             with P-256 or P-384 and SHA-256 or SHA-384"
        }
        Some(Err(_)) => "the signature does not match the public key, or an RSA key has fewer than 2048 bits",
        None => "asn1: structure error: malformed request",
    };
    let error = FieldError::forbidden("spec.request", detail);
    Err(context.invalid(object::name(request), &[error]))
}

/// Returns `None` if the request cannot be parsed.
fn verify(encoded: &str) -> Option<Result<(), X509Error>> {
    let (_, pem) = parse_x509_pem(&BASE64.decode(encoded.as_bytes()).ok()?).ok()?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).ok()?;
    Some(request.verify_signature())
}
