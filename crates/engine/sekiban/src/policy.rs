//! A compiled ImagePolicy: the images that it covers, and its verdict on their signatures.

use std::collections::BTreeSet;

use engenho_apimachinery::json::{items, text, texts};
use engenho_content::{Digest, Reference, Signature};
use engenho_tameshi::tree::Hash;
use regex::{Regex, RegexSet};
use serde_json::Value;

use crate::signer::{SIGNATURE, Signer};

/// Maximum number of reasons in the message about one authority.
const REASONS_MAX: usize = 3;

/// A field of a policy that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{field}: {detail}")]
pub(crate) struct InvalidField {
    pub field: String,
    pub detail: String,
}

fn invalid(field: impl Into<String>, detail: impl std::fmt::Display) -> InvalidField {
    InvalidField {
        field: field.into(),
        detail: format!("{detail:#}"),
    }
}

pub(crate) struct Policy {
    pub name: String,
    /// Hash of the spec.
    pub hash: Hash,
    pub is_enforced: bool,
    images: RegexSet,
    namespaces: RegexSet,
    excluded_namespaces: RegexSet,
    authorities: Vec<Authority>,
}

struct Authority {
    name: String,
    signer: Signer,
    attestations: Vec<String>,
    /// False if the attestations suffice. There is then at least one.
    requires_signature: bool,
}

/// The signatures that satisfy a policy.
pub(crate) struct Satisfied {
    pub signer: String,
    pub signatures: Vec<Signature>,
}

impl Policy {
    pub(crate) fn compile(object: &Value) -> Result<Self, InvalidField> {
        let spec = &object["spec"];
        let mut images = Vec::new();
        for (at, image) in items(&spec["images"]).iter().enumerate() {
            images.push(
                repository_glob(text(&image["glob"]))
                    .map_err(|detail| invalid(format!("spec.images[{at}].glob"), detail))?,
            );
        }
        let authorities = items(&spec["authorities"])
            .iter()
            .enumerate()
            .map(|(at, authority)| Authority::compile(at, authority));
        Ok(Self {
            name: text(&object["metadata"]["name"]).to_owned(),
            hash: Hash::of_json(spec),
            is_enforced: spec["mode"] != "warn",
            images: globs("spec.images", images.iter().map(String::as_str))?,
            namespaces: globs("spec.namespaces", texts(&spec["namespaces"]))?,
            excluded_namespaces: globs("spec.excludedNamespaces", texts(&spec["excludedNamespaces"]))?,
            authorities: authorities.collect::<Result<_, _>>()?,
        })
    }

    pub(crate) fn covers_namespace(&self, namespace: &str) -> bool {
        (self.namespaces.is_empty() || self.namespaces.is_match(namespace))
            && !self.excluded_namespaces.is_match(namespace)
    }

    pub(crate) fn covers_image(&self, image: &Reference) -> bool {
        self.images.is_match(&canonical(image.registry(), image.repository()))
    }

    /// Returns the first authority's signatures that satisfy the policy, or the reason why there are none.
    pub(crate) fn check(&self, subject: &Digest, signatures: &[Signature]) -> Result<Satisfied, String> {
        if signatures.is_empty() {
            return Err(format!("no signature of {subject} was found"));
        }
        let mut reasons = Vec::new();
        for authority in &self.authorities {
            match authority.check(subject, signatures) {
                Ok(satisfied) => return Ok(satisfied),
                Err(reason) => reasons.push(reason),
            }
        }
        Err(reasons.join("; "))
    }
}

impl Authority {
    fn compile(at: usize, spec: &Value) -> Result<Self, InvalidField> {
        let field = |rest: &str| format!("spec.authorities[{at}]{rest}");
        let mut signer = match (spec.get("key"), spec.get("keyless")) {
            (Some(key), None) => {
                Signer::key(text(&key["data"])).map_err(|error| invalid(field(".key.data"), error.with_causes()))?
            }
            (None, Some(keyless)) => {
                let identities = items(&keyless["identities"])
                    .iter()
                    .map(identity)
                    .collect::<Result<_, _>>();
                let identities = identities.map_err(|detail| invalid(field(".keyless.identities"), detail))?;
                Signer::keyless(text(&keyless["trustedRoot"]), identities)
                    .map_err(|error| invalid(field(".keyless.trustedRoot"), error.with_causes()))?
            }
            _ => return Err(invalid(field(""), "must have either key or keyless")),
        };
        if spec["keyless"]["requireTransparencyLog"] == false {
            signer.waive_log();
        }
        let requires_signature = spec["requireSignature"] != false;
        if !requires_signature && items(&spec["attestations"]).is_empty() {
            return Err(invalid(
                field(".attestations"),
                "must not be empty if requireSignature is false",
            ));
        }
        Ok(Self {
            requires_signature,
            name: spec["name"]
                .as_str()
                .map_or_else(|| format!("authorities[{at}]"), |name| format!("authority {name:?}")),
            signer,
            attestations: items(&spec["attestations"])
                .iter()
                .map(|entry| text(&entry["predicateType"]).to_owned())
                .collect(),
        })
    }

    fn check(&self, subject: &Digest, signatures: &[Signature]) -> Result<Satisfied, String> {
        let mut missing: BTreeSet<&str> = self
            .attestations
            .iter()
            .map(String::as_str)
            .chain(self.requires_signature.then_some(SIGNATURE))
            .collect();
        let (mut signer, mut used, mut reasons) = (None, Vec::new(), BTreeSet::new());
        let mut has_others = false;
        for signature in signatures {
            match self.signer.verify(signature, subject) {
                Ok(claim) if missing.remove(claim.predicate_type.as_str()) => {
                    let names_signer = claim.predicate_type == SIGNATURE || !self.requires_signature;
                    signer = signer.or(names_signer.then_some(claim.signer));
                    used.push(signature.clone());
                }
                Ok(_) => has_others = true,
                Err(error) => drop(reasons.insert(format!(" (one was found, but {:.300})", error.to_string()))),
            }
        }
        let (name, reasons) = (&self.name, String::from_iter(reasons.into_iter().take(REASONS_MAX)));
        match (signer, missing.first()) {
            (Some(signer), None) => Ok(Satisfied {
                signer,
                signatures: used,
            }),
            (Some(_), Some(kind)) => Err(format!("{subject} has no attestation of type {kind} by {name}")),
            (None, Some(kind)) if !self.requires_signature => Err(format!(
                "{subject} has no attestation of type {kind} by {name}{reasons}"
            )),
            (None, _) if has_others || !used.is_empty() => Err(format!(
                "{subject} has no signature by {name}{reasons}, only attestations; sign it, or set requireSignature to false"
            )),
            (None, _) => Err(format!("{subject} has no signature by {name}{reasons}")),
        }
    }
}

fn identity(spec: &Value) -> Result<(String, Regex), String> {
    let pattern = match (spec["subject"].as_str(), spec["subjectRegExp"].as_str()) {
        (Some(subject), None) => regex::escape(subject),
        (None, Some(pattern)) => pattern.to_owned(),
        _ => return Err("each must have either subject or subjectRegExp".to_owned()),
    };
    let subjects = Regex::new(&format!("^(?:{pattern})$")).map_err(|error| error.to_string())?;
    Ok((text(&spec["issuer"]).to_owned(), subjects))
}

/// Returns one name for all spellings of a repository, so that none of them evades a policy.
fn canonical(registry: &str, repository: &str) -> String {
    let registry = registry.to_ascii_lowercase();
    let registry = match registry
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host, port.parse::<u16>().ok()?)))
    {
        Some((host, 443)) => host.to_owned(),
        Some((host, port)) => format!("{host}:{port}"),
        None => registry,
    };
    match registry.as_str() {
        "docker.io" | "index.docker.io" | "registry-1.docker.io" | "registry.hub.docker.com" => {
            let is_official = !repository.contains('/') && !repository.starts_with("**");
            format!("docker.io/{}{repository}", if is_official { "library/" } else { "" })
        }
        _ => format!("{registry}/{repository}"),
    }
}

/// Completes a glob as a short image name is completed. One that could never match is refused: it would fail open.
fn repository_glob(glob: &str) -> Result<String, &'static str> {
    let (registry, repository) = match glob.split_once('/') {
        _ if glob == "*" || glob == "**" => return Ok("**".to_owned()),
        Some((first, rest)) if first.contains(['.', ':', '*']) || first == "localhost" => (first, rest),
        None if glob.contains('.') => return Err("must include a path, as in registry.example.org/**"),
        _ => ("docker.io", glob),
    };
    let is_in = |text: &str, others: &str| {
        !text.is_empty()
            && text
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || others.contains(c))
    };
    match is_in(&registry.to_ascii_lowercase(), "*.-:[]") && repository.split('/').all(|segment| is_in(segment, "*._-"))
    {
        true => Ok(canonical(registry, repository)),
        false => Err(
            "must be a repository in lower case, without a scheme, tag or digest, such as registry.example.org/shop/**",
        ),
    }
}

fn globs<'a>(field: &str, globs: impl Iterator<Item = &'a str>) -> Result<RegexSet, InvalidField> {
    let pattern = |glob| {
        format!(
            "^{}$",
            regex::escape(glob)
                .replace(r"/\*\*/", "/(?:.*/)?")
                .replace(r"\*\*", ".*")
                .replace(r"\*", "[^/]*")
        )
    };
    RegexSet::new(globs.map(pattern)).map_err(|error| invalid(field, error))
}

#[cfg(test)]
mod tests {
    use data_encoding::{BASE64, HEXLOWER};
    use engenho_content::SignatureFormat;
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::*;

    fn policy(spec: Value) -> Result<Policy, InvalidField> {
        Policy::compile(&json!({"spec": spec}))
    }

    #[test]
    fn globs_match_every_spelling_of_a_repository() {
        for (glob, image, expected) in [
            ("*", "example.org/a/b:1", true),
            ("nginx", "index.docker.io/library/nginx:1", true),
            ("docker.io/library/*", "registry-1.docker.io/library/nginx", true),
            ("docker.io/**", "bitnami/redis", true),
            ("example.org/shop/*", "EXAMPLE.org:0443/shop/web", true),
            ("example.org/shop/*", "example.org/shop/a/b", false),
            ("example.org/shop/**", "example.org/shop/a/b", true),
            ("example.org/**/web", "example.org/web", true),
            ("example.org/shop/**", "example.org/shopping/a", false),
            ("*.example.org/**", "eu.example.org/a", true),
            ("example.org/**", "exampleaorg.io/a", false),
        ] {
            let policy = policy(json!({"images": [{"glob": glob}]})).unwrap();
            assert_eq!(policy.covers_image(&image.parse().unwrap()), expected, "{glob} {image}");
        }
    }

    #[test]
    fn globs_that_cannot_match_are_refused() {
        for glob in [
            "nginx:1.*",
            "example.org",
            "example.org/",
            "https://example.org/a",
            "example.org/A",
            "example.org/a@sha256:*",
            " a.org/b",
        ] {
            assert_eq!(
                policy(json!({"images": [{"glob": glob}]})).err().expect(glob).field,
                "spec.images[0].glob"
            );
        }
    }

    #[test]
    fn attestation_alone_passes_only_where_the_authority_allows_it() {
        const PROVENANCE: &str = "https://slsa.dev/provenance/v1";
        const IN_TOTO: &str = "application/vnd.in-toto+json";
        let key = |seed: u8| Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap();
        let mut der = HEXLOWER.decode(b"302a300506032b6570032100").unwrap();
        der.extend_from_slice(key(1).public_key().as_ref());
        let pem = format!(
            "-----BEGIN PUBLIC KEY-----\n{}\n-----END PUBLIC KEY-----",
            BASE64.encode(&der)
        );
        let image = Digest::of(b"image");
        for (requires_signature, seed, kind, passes) in [
            (Some(false), 1, PROVENANCE, true),
            (None, 1, PROVENANCE, false),
            (Some(true), 1, PROVENANCE, false),
            (Some(false), 2, PROVENANCE, false),
            (Some(false), 1, SIGNATURE, false),
        ] {
            let statement =
                json!({"subject": [{"digest": {"sha256": image.hex()}}], "predicateType": kind}).to_string();
            let signed = key(seed).sign(&sigstore_verify::types::pae(IN_TOTO, statement.as_bytes()));
            let bundle = json!({"dsseEnvelope": {
                "payloadType": IN_TOTO, "payload": BASE64.encode(statement.as_bytes()),
                "signatures": [{"sig": BASE64.encode(signed.as_ref())}],
            }});
            let found = [Signature {
                format: SignatureFormat::Bundle,
                annotations: Default::default(),
                content: bundle.to_string(),
            }];
            let authority = json!({
                "key": {"data": pem}, "requireSignature": requires_signature, "attestations": [{"predicateType": PROVENANCE}],
            });
            let policy = policy(json!({"authorities": [authority]})).unwrap();
            assert_eq!(
                policy.check(&image, &found).is_ok(),
                passes,
                "{requires_signature:?} {seed} {kind}"
            );
            assert!(policy.check(&Digest::of(b"other"), &found).is_err());
        }
        let empty = policy(json!({"authorities": [{"key": {"data": pem}, "requireSignature": false}]}));
        assert_eq!(empty.err().unwrap().field, "spec.authorities[0].attestations");
    }

    #[test]
    fn exclusions_override_namespaces() {
        let policy = policy(json!({"namespaces": ["shop-*"], "excludedNamespaces": ["shop-dev"]})).unwrap();
        assert_eq!(
            ["shop-eu", "shop-dev", "default"].map(|name| policy.covers_namespace(name)),
            [true, false, false]
        );
    }

    #[test]
    fn subject_patterns_match_the_whole_subject() {
        let (_, subjects) = identity(&json!({"subjectRegExp": r"a|.*@example\.org"})).unwrap();
        assert!(subjects.is_match("ana@example.org") && !subjects.is_match("ana@example.org.test"));
    }
}
