//! Signatures in an OCI layout. `cosign save` does not list bundles in `index.json`, so all small blobs are searched.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::{BYTES_MAX, Document, ENVELOPE, SIMPLE_SIGNING, Signature, SignatureFormat};
use crate::digest::Digest;

/// Larger blobs are not taken for manifests. A legacy keyless signature adds about 8 KiB of annotations.
const MANIFEST_BYTES_MAX: u64 = 1 << 20;
/// Maximum size of all signatures in one import.
const IMPORT_BYTES_MAX: usize = 16 * BYTES_MAX;

/// The signatures of a layout.
#[derive(Default)]
pub(crate) struct LayoutSignatures {
    pub by_subject: BTreeMap<Digest, Vec<Signature>>,
    /// The manifests and indexes that hold signatures, and so are not images.
    pub documents: BTreeSet<Digest>,
}

impl LayoutSignatures {
    /// `read` returns a blob if it is intact and no larger than the given size.
    pub(crate) fn find(blobs: impl Iterator<Item = Digest>, read: impl Fn(&Digest, u64) -> Option<Vec<u8>>) -> Self {
        let (mut found, mut indexes, mut room) = (Self::default(), Vec::new(), IMPORT_BYTES_MAX);
        for digest in blobs {
            let document = Document::parse(&read(&digest, MANIFEST_BYTES_MAX).unwrap_or_default());
            for layer in document.signature_layers() {
                found.documents.insert(digest.clone());
                let listed = document.subject.as_ref().map(|subject| subject.digest.clone());
                if let Some(signature) =
                    read(&layer.digest, room.min(BYTES_MAX) as u64).and_then(|content| layer.signature(content))
                    && let Some(subject) = listed.or_else(|| claimed_subject(&signature))
                {
                    room -= signature.content.len();
                    found.by_subject.entry(subject).or_default().push(signature);
                }
            }
            indexes.extend(
                document
                    .manifests
                    .filter(|entries| !entries.is_empty())
                    .map(|entries| (digest, entries)),
            );
        }
        for (digest, entries) in indexes {
            if entries.iter().all(|entry| found.documents.contains(&entry.digest)) {
                found.documents.insert(digest);
            }
        }
        found
    }
}

impl Signature {
    /// Returns the blobs with which an OCI layout carries it: its layer, and a manifest that refers to the signed
    /// document. An import finds them without an entry in `index.json`.
    pub fn to_blobs(&self, subject: &Digest, subject_type: &str, subject_bytes: usize) -> [Vec<u8>; 2] {
        let media_type = match self.format {
            SignatureFormat::Bundle => "application/vnd.dev.sigstore.bundle.v0.3+json",
            SignatureFormat::SimpleSigning => SIMPLE_SIGNING,
            SignatureFormat::Envelope => ENVELOPE,
        };
        let content = self.content.as_bytes();
        let manifest = json!({
            "schemaVersion": 2,
            "layers": [{
                "mediaType": media_type,
                "digest": Digest::of(content),
                "size": content.len(),
                "annotations": self.annotations,
            }],
            "subject": {"mediaType": subject_type, "digest": subject, "size": subject_bytes},
        });
        [content.to_vec(), manifest.to_string().into_bytes()]
    }
}

/// Returns the digest in the payload of a legacy signature, whose manifest has no subject.
fn claimed_subject(signature: &Signature) -> Option<Digest> {
    let content: Value = serde_json::from_str(&signature.content).ok()?;
    if signature.format == SignatureFormat::SimpleSigning {
        return content["critical"]["image"]["docker-manifest-digest"]
            .as_str()?
            .parse()
            .ok();
    }
    let payload = data_encoding::BASE64
        .decode(content["payload"].as_str()?.as_bytes())
        .ok()?;
    let statement: Value = serde_json::from_slice(&payload).ok()?;
    format!("sha256:{}", statement["subject"][0]["digest"]["sha256"].as_str()?)
        .parse()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn written_signature_is_found_unchanged() {
        let subject = Digest::of(b"manifest");
        for format in [
            SignatureFormat::Bundle,
            SignatureFormat::SimpleSigning,
            SignatureFormat::Envelope,
        ] {
            let signature = Signature {
                format,
                annotations: [("dev.cosignproject.cosign/signature".to_owned(), "MEUC".to_owned())].into(),
                content: "{}".to_owned(),
            };
            let blobs = signature.to_blobs(&subject, "application/vnd.oci.image.manifest.v1+json", 8);
            let blobs = BTreeMap::from(blobs.map(|blob| (Digest::of(&blob), blob)));
            let found = LayoutSignatures::find(blobs.keys().cloned(), |digest, _| blobs.get(digest).cloned());
            assert_eq!(found.by_subject, BTreeMap::from([(subject.clone(), vec![signature])]));
        }
    }
}
