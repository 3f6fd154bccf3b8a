//! Verification of one cosign signature or attestation, against a key or against keyless identities.

mod error;

use data_encoding::{BASE64, HEXLOWER};
use engenho_apimachinery::json::{items, text};
use engenho_content::{Digest, Signature, SignatureFormat};
use regex::Regex;
use serde::Deserialize;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use sigstore_verify::crypto::{SigningScheme, VerificationKey};
use sigstore_verify::trust_root::TrustedRoot;
use sigstore_verify::types::{Artifact, Bundle, DerCertificate, DerPublicKey, Sha256Hash, SignatureBytes};
use sigstore_verify::{VerificationPolicy, Verifier};

pub(crate) use self::error::SignerError;

type Result<T, E = SignerError> = std::result::Result<T, E>;

/// The predicate type of a plain signature.
pub(crate) const SIGNATURE: &str = "https://sigstore.dev/cosign/sign/v1";
const IN_TOTO: &str = "application/vnd.in-toto+json";

/// Maximum memory of a decoded signature without its statement, and of the statement of a keyless attestation.
const MEMORY_BYTES_MAX: usize = 1 << 20;
const STATEMENT_MEMORY_BYTES_MAX: usize = 128 << 20;

/// A party whose signatures a policy accepts.
pub(crate) enum Signer {
    Key {
        /// The key, once for each hash that cosign may use with it.
        keys: Vec<VerificationKey>,
        fingerprint: Digest,
    },
    Keyless {
        verifier: Verifier,
        /// Issuers, each with a pattern of subjects.
        identities: Vec<(String, Regex)>,
        requires_log: bool,
    },
}

/// A verified statement about an image.
pub(crate) struct Claim {
    pub predicate_type: String,
    pub signer: String,
}

/// The parts of a signature in any format, before verification.
struct Signed {
    predicate_type: String,
    /// The bytes that were signed.
    message: Vec<u8>,
    /// Signatures over the message, in base64.
    signatures: Vec<String>,
}

fn decode(base64: &str) -> Result<Vec<u8>> {
    BASE64.decode(base64.as_bytes()).map_err(SignerError::Base64)
}

/// The fields of an in-toto statement that are read. Its predicate, such as an SBOM, is skipped.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Statement<'a> {
    #[serde(borrow)]
    subject: &'a RawValue,
    #[serde(default)]
    predicate_type: Option<String>,
}

/// Returns an upper estimate of the memory that decoded JSON takes, without its strings.
fn decoded_bytes(json: &[u8]) -> usize {
    let cost = |byte: &u8| match byte {
        b'{' => 640,
        b',' | b'[' => 64,
        _ => 0,
    };
    json.iter().map(cost).sum()
}

/// Decodes JSON that has few values. Large strings in a signature are base64, so they do not count.
fn parse_json(bytes: &[u8]) -> Result<Value> {
    if decoded_bytes(bytes) > MEMORY_BYTES_MAX {
        return Err(SignerError::TooLarge);
    }
    serde_json::from_slice(bytes).map_err(SignerError::Json)
}

fn annotation<'a>(signature: &'a Signature, name: &str) -> Result<&'a str> {
    signature
        .annotations
        .get(name)
        .map(String::as_str)
        .ok_or_else(|| SignerError::MissingAnnotation { name: name.to_owned() })
}

impl Signed {
    /// Fails unless the message is about `subject`.
    fn parse(signature: &Signature, content: &Value, subject: &Digest) -> Result<Self> {
        let envelope = match signature.format {
            SignatureFormat::Bundle => &content["dsseEnvelope"],
            SignatureFormat::Envelope => content,
            SignatureFormat::SimpleSigning => {
                let critical = &content["critical"];
                if critical["type"] != "cosign container image signature" {
                    return Err(SignerError::NotImageSignature);
                }
                if text(&critical["image"]["docker-manifest-digest"]) != subject.to_string() {
                    return Err(SignerError::OtherDigest);
                }
                return Ok(Self {
                    predicate_type: SIGNATURE.to_owned(),
                    message: signature.content.clone().into(),
                    signatures: vec![annotation(signature, "dev.cosignproject.cosign/signature")?.to_owned()],
                });
            }
        };
        if envelope["payloadType"] != IN_TOTO {
            return Err(SignerError::NotInToto);
        }
        let payload = decode(text(&envelope["payload"]))?;
        let statement: Statement<'_> = serde_json::from_slice(&payload).map_err(SignerError::Statement)?;
        let subjects = parse_json(statement.subject.get().as_bytes())?;
        let is_subject = |entry: &Value| entry["digest"][subject.algorithm()] == subject.hex();
        if !items(&subjects).iter().any(is_subject) {
            return Err(SignerError::OtherDigest);
        }
        Ok(Self {
            predicate_type: statement.predicate_type.unwrap_or_default(),
            message: sigstore_verify::types::pae(IN_TOTO, &payload),
            signatures: items(&envelope["signatures"])
                .iter()
                .take(8)
                .map(|entry| text(&entry["sig"]).to_owned())
                .collect(),
        })
    }
}

impl Signer {
    /// Reads a public key in PEM.
    pub(crate) fn key(pem: &str) -> Result<Self> {
        crate::crypto::install();
        if pem.contains("PRIVATE KEY") {
            return Err(SignerError::PrivateKey);
        }
        let pem = foundation::text::decode_lossy(pem.as_bytes());
        let der = DerPublicKey::from_pem(pem.trim()).map_err(SignerError::PublicKey)?;
        let mut keys = vec![VerificationKey::from_spki(&der)?];
        crate::crypto::algorithm(keys[0].scheme())?;
        let others = [SigningScheme::EcdsaP384Sha256, SigningScheme::Ed25519Ph];
        keys.extend(
            others
                .into_iter()
                .filter_map(|scheme| VerificationKey::from_spki_with_scheme(&der, scheme).ok()),
        );
        Ok(Self::Key {
            keys,
            fingerprint: Digest::of(der.as_bytes()),
        })
    }

    /// Reads a `trusted_root.json`.
    pub(crate) fn keyless(trusted_root: &str, identities: Vec<(String, Regex)>) -> Result<Self> {
        crate::crypto::install();
        let trusted_root = foundation::text::decode_lossy(trusted_root.as_bytes());
        let root = TrustedRoot::from_json(&trusted_root).map_err(SignerError::TrustedRoot)?;
        Ok(Self::Keyless {
            verifier: Verifier::new(&root)?,
            identities,
            requires_log: true,
        })
    }

    /// Accepts keyless signatures that are in no transparency log. A trusted timestamp must still prove their time.
    pub(crate) fn waive_log(&mut self) {
        if let Self::Keyless { requires_log, .. } = self {
            *requires_log = false;
        }
    }

    /// Verifies that this signer made the signature, and that it is about `subject`.
    pub(crate) fn verify(&self, signature: &Signature, subject: &Digest) -> Result<Claim> {
        let content = parse_json(signature.content.as_bytes())?;
        let signed = Signed::parse(signature, &content, subject)?;
        let signer = match (self, signature.format) {
            (Self::Key { keys, fingerprint }, _) => {
                let mut signatures = signed
                    .signatures
                    .iter()
                    .filter_map(|base64| decode(base64).ok())
                    .map(SignatureBytes::new);
                let is_valid =
                    signatures.any(|signature| keys.iter().any(|key| key.verify(&signed.message, &signature).is_ok()));
                if !is_valid {
                    return Err(SignerError::OtherKey);
                }
                format!("key {fingerprint}")
            }
            // The bundle is encoded again, so that the verifier sees the same fields as `Signed::parse`.
            (_, SignatureFormat::Bundle) => self.identity(&content, Sha256Hash::from_hex(subject.hex())?.into())?,
            (_, SignatureFormat::Envelope) => self.identity(
                &legacy_bundle(signature, "dsseEnvelope", content)?,
                Sha256Hash::from_hex(subject.hex())?.into(),
            )?,
            (_, SignatureFormat::SimpleSigning) => {
                let digest = BASE64.encode(ring::digest::digest(&ring::digest::SHA256, &signed.message).as_ref());
                let content = json!({"messageDigest": {"algorithm": "SHA2_256", "digest": digest}, "signature": signed.signatures[0]});
                self.identity_of_message(&legacy_bundle(signature, "messageSignature", content)?, &signed.message)?
            }
        };
        Ok(Claim {
            predicate_type: signed.predicate_type,
            signer,
        })
    }

    fn identity_of_message(&self, bundle: &Value, message: &[u8]) -> Result<String> {
        crate::crypto::with_message(message, || self.identity(bundle, message.into()))
    }

    /// Verifies a keyless bundle with its certificate chain and log entries, and returns the accepted identity.
    fn identity(&self, bundle: &Value, artifact: Artifact<'_>) -> Result<String> {
        let Self::Keyless {
            verifier,
            identities,
            requires_log,
        } = self
        else {
            return Err(SignerError::NotKeyless);
        };
        // The verifier decodes the whole statement, before it checks who has signed it.
        let statement = decode(text(&bundle["dsseEnvelope"]["payload"]))?;
        if decoded_bytes(&statement) > STATEMENT_MEMORY_BYTES_MAX {
            return Err(SignerError::StatementTooLarge);
        }
        let mut policy = VerificationPolicy::any_identity();
        if !*requires_log {
            policy = policy.skip_tlog_unsafe().skip_sct();
        }
        let verified = verifier.verify(artifact, &Bundle::from_json(&bundle.to_string())?, &policy)?;
        let (subject, issuer) = verified
            .identity()
            .zip(verified.issuer())
            .ok_or(SignerError::NoIdentity)?;
        let is_accepted = identities
            .iter()
            .any(|(accepted, subjects)| accepted == issuer && subjects.is_match(subject.as_str()));
        let identity = format!("{} of {issuer}", subject.as_str());
        if !is_accepted {
            return Err(SignerError::OtherIdentity { identity });
        }
        Ok(identity)
    }
}

/// Converts the annotations of a legacy keyless signature to a bundle, whose `field` is `content`.
fn legacy_bundle(signature: &Signature, field: &str, content: Value) -> Result<Value> {
    let certificate = DerCertificate::from_pem(annotation(signature, "dev.sigstore.cosign/certificate")?)?;
    let log = parse_json(annotation(signature, "dev.sigstore.cosign/bundle")?.as_bytes())?;
    let entry = &log["Payload"];
    let body = parse_json(&decode(text(&entry["body"]))?)?;
    Ok(json!({
        "mediaType": "application/vnd.dev.sigstore.bundle+json;version=0.1",
        field: content,
        "verificationMaterial": {
            "x509CertificateChain": {"certificates": [{"rawBytes": BASE64.encode(certificate.as_bytes())}]},
            "tlogEntries": [{
                "logIndex": entry["logIndex"].to_string(),
                "logId": {"keyId": BASE64.encode(&HEXLOWER.decode(text(&entry["logID"]).as_bytes())?)},
                "kindVersion": {"kind": body["kind"], "version": body["apiVersion"]},
                "integratedTime": entry["integratedTime"].to_string(),
                "inclusionPromise": {"signedEntryTimestamp": log["SignedEntryTimestamp"]},
                "canonicalizedBody": entry["body"],
            }],
        },
    }))
}

#[cfg(test)]
mod tests;
