//! Parsing and validation of OCI and Docker manifests, indexes and image configs. All input is untrusted.

use foundation::ordered::Order;
use oci_spec::image::{Descriptor, ImageConfiguration, ImageIndex, ImageManifest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::digest::{Digest, chain_ids};
use crate::go_json;
use crate::platform::Platform;
use crate::program::{WASM_CONFIG, WASM_LAYER};

/// Maximum size of a manifest or index. The distribution specification expects registries to accept at least 4 MiB.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 8 << 20;
/// Maximum size of an image config.
pub(crate) const CONFIG_BYTES_MAX: u64 = 8 << 20;
/// Maximum number of layers in an image, which is the overlayfs limit.
const LAYERS_MAX: usize = 500;

/// Supported media types of manifests and indexes, in order of preference.
pub(crate) const MANIFEST_TYPES: [&str; 4] = [
    "application/vnd.oci.image.index.v1+json",
    "application/vnd.oci.image.manifest.v1+json",
    "application/vnd.docker.distribution.manifest.list.v2+json",
    "application/vnd.docker.distribution.manifest.v2+json",
];

/// The document that an image reference resolves to.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Manifest {
    /// The manifest of one image.
    Image(Box<ImageManifest>),
    /// An index (manifest list) of images for several platforms.
    Index(Box<ImageIndex>),
}

impl Manifest {
    /// Parses a manifest or index, detecting the kind from its fields. Rejects a document that is valid as both,
    /// because other tools could resolve it to a different image.
    pub(crate) fn parse(document: &[u8]) -> Result<Manifest, String> {
        let unreadable = |error: serde_json::Error| format!("failed to parse the manifest: {error}");
        let mut value: Value = go_json::decode(document, &go_json::MANIFEST).map_err(unreadable)?;
        let count = |field: &str| value[field].as_array().map(Vec::len);
        let shape = (count("layers"), count("manifests"), value["config"].is_object());
        if value["schemaVersion"] == 1 || count("fsLayers") > Some(0) {
            return Err(
                "Docker schema 1 manifests are unsupported (obsolete since 2017): push the image again".to_owned(),
            );
        }
        match shape {
            (Some(_), None, _) | (Some(1..), Some(0), _) => {
                Ok(Manifest::Image(serde_json::from_value(value).map_err(unreadable)?))
            }
            (None, Some(_), _) | (Some(0), Some(1..), false) => {
                Ok(Manifest::Index(serde_json::from_value(value).map_err(unreadable)?))
            }
            // Go writes an empty list as `null`.
            (None, None, true) => {
                value["layers"] = Value::Array(Vec::new());
                Ok(Manifest::Image(serde_json::from_value(value).map_err(unreadable)?))
            }
            (Some(_), Some(_), _) => Err("the manifest has both `layers` and `manifests`".to_owned()),
            (None, None, false) => Err("the manifest has neither `layers` nor `manifests`".to_owned()),
        }
    }
}

/// Returns the index entry that best matches the platform, or the list of available platforms if none matches.
pub(crate) fn choose<'a>(index: &'a ImageIndex, host: &Platform) -> Result<&'a Descriptor, Vec<String>> {
    let manifests = index
        .manifests()
        .iter()
        .filter(|entry| MANIFEST_TYPES.contains(&entry.media_type().as_ref()));
    let distance = |entry: &&Descriptor| match entry.platform() {
        Some(platform) => host.distance(&platform.into()),
        // An entry without a platform may still match. Its config is checked later.
        None => Some(u32::MAX),
    };
    let best = manifests
        .clone()
        .filter_map(|entry| Some((distance(&entry)?, entry)))
        .min_by_key(|(distance, _)| *distance);
    match best {
        Some((_, entry)) => Ok(entry),
        None => {
            let mut offered: Vec<String> = manifests
                .filter_map(|entry| entry.platform().as_ref())
                .map(|platform| Platform::from(platform).to_string())
                .filter(|platform| platform != "unknown/unknown")
                .collect();
            offered.order();
            offered.dedup();
            Err(offered)
        }
    }
}

/// The digests and size of one layer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layer {
    /// Digest of the blob, which is usually compressed.
    pub(crate) blob: Digest,
    /// Size of the blob in bytes.
    pub(crate) size: u64,
    /// Digest of the uncompressed tar archive.
    pub(crate) diff_id: Digest,
    /// Identifies this layer together with all layers below it.
    pub(crate) chain_id: Digest,
}

/// Returns the digest and size of the image config. Rejects other artifacts, such as Helm charts and signatures.
pub(crate) fn config_of(manifest: &ImageManifest) -> Result<(Digest, u64), String> {
    let descriptor = manifest.config();
    let media_type = descriptor.media_type().as_ref();
    let known = [
        "application/vnd.oci.image.config.v1+json",
        "application/vnd.docker.container.image.v1+json",
        // Written by old versions of Docker.
        "application/octet-stream",
        WASM_CONFIG,
    ];
    if !known.contains(&media_type) {
        return Err(format!("unsupported config media type {media_type}"));
    }
    if descriptor.size() > CONFIG_BYTES_MAX {
        return Err(format!(
            "the image config is larger than {} MiB",
            CONFIG_BYTES_MAX >> 20
        ));
    }
    Ok((digest_of(descriptor)?, descriptor.size()))
}

/// Returns the layers of an image, bottom first.
pub(crate) fn layers_of(manifest: &ImageManifest, config: &ImageConfiguration) -> Result<Vec<Layer>, String> {
    let diff_ids = config.rootfs().diff_ids();
    // As in containerd, attachments among the layers are skipped.
    let (blobs, others): (Vec<&Descriptor>, Vec<&Descriptor>) = manifest
        .layers()
        .iter()
        .partition(|blob| is_layer(blob.media_type().as_ref()));
    if let Some(strange) = others
        .first()
        .filter(|_| blobs.is_empty() || blobs.len() != diff_ids.len())
    {
        return Err(format!("unsupported layer media type {}", strange.media_type()));
    }
    if blobs.len() != diff_ids.len() {
        return Err(format!(
            "the manifest lists {} layers, but the image config lists {}",
            blobs.len(),
            diff_ids.len()
        ));
    }
    if blobs.len() > LAYERS_MAX {
        return Err(format!("the manifest has more than {LAYERS_MAX} layers"));
    }
    let diff_ids: Result<Vec<Digest>, _> = diff_ids.iter().map(|diff_id| diff_id.parse()).collect();
    let diff_ids = diff_ids.map_err(|error| error.to_string())?;
    let chain = chain_ids(&diff_ids);
    blobs
        .iter()
        .zip(diff_ids)
        .zip(chain)
        .map(|((blob, diff_id), chain_id)| {
            Ok(Layer {
                blob: digest_of(blob)?,
                size: blob.size(),
                diff_id,
                chain_id,
            })
        })
        .collect()
}

/// Returns the digest of a descriptor, or an error if its algorithm is unsupported.
pub(crate) fn digest_of(descriptor: &Descriptor) -> Result<Digest, String> {
    descriptor
        .digest()
        .try_into()
        .map_err(|error: crate::digest::InvalidDigest| error.to_string())
}

/// Returns true for a layer media type. The compression is detected from the blob's first bytes, not from this type.
fn is_layer(media_type: &str) -> bool {
    let packed = |rest: &str| matches!(rest, "" | "+gzip" | "+zstd" | ".gzip" | ".zstd");
    [
        "application/vnd.oci.image.layer.v1.tar",
        "application/vnd.oci.image.layer.nondistributable.v1.tar",
        "application/vnd.docker.image.rootfs.diff.tar",
        "application/vnd.docker.image.rootfs.foreign.diff.tar",
    ]
    .iter()
    .any(|kind| media_type.strip_prefix(kind).is_some_and(packed))
        || media_type == WASM_LAYER
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn descriptor(media_type: &str, content: &str) -> serde_json::Value {
        json!({ "mediaType": media_type, "digest": Digest::of(content.as_bytes()), "size": content.len() })
    }

    fn manifest(config_type: &str, layer_type: &str, layers: usize) -> ImageManifest {
        let layers: Vec<_> = (0..layers).map(|at| descriptor(layer_type, &at.to_string())).collect();
        let document = json!({ "schemaVersion": 2, "config": descriptor(config_type, "{}"), "layers": layers });
        match Manifest::parse(document.to_string().as_bytes()).unwrap() {
            Manifest::Image(manifest) => *manifest,
            Manifest::Index(_) => panic!("expected an image manifest, got an index"),
        }
    }

    fn config(layers: usize) -> ImageConfiguration {
        let diff_ids: Vec<_> = (0..layers)
            .map(|at| Digest::of(format!("tar {at}").as_bytes()))
            .collect();
        let rootfs = json!({ "type": "layers", "diff_ids": diff_ids });
        serde_json::from_value(json!({ "architecture": "amd64", "os": "linux", "rootfs": rootfs })).unwrap()
    }

    const CONFIG: &str = "application/vnd.oci.image.config.v1+json";
    const LAYER: &str = "application/vnd.oci.image.layer.v1.tar+gzip";

    #[test]
    fn layers_get_their_chain_ids() {
        let layers = layers_of(&manifest(CONFIG, LAYER, 3), &config(3)).unwrap();
        assert_eq!(layers.len(), 3);
        assert_eq!(layers[0].chain_id, layers[0].diff_id);
        assert_ne!(layers[1].chain_id, layers[1].diff_id);
        assert_eq!(config_of(&manifest(CONFIG, LAYER, 0)), Ok((Digest::of(b"{}"), 2)));
    }

    #[test]
    fn invalid_manifests_and_other_artifacts_are_rejected() {
        let refused = |result: Result<Vec<Layer>, String>| result.unwrap_err();
        assert!(refused(layers_of(&manifest(CONFIG, LAYER, 2), &config(3))).contains("2 layers"));
        let strange = manifest(CONFIG, "application/x-parrot", 1);
        assert!(refused(layers_of(&strange, &config(1))).contains("x-parrot"));
        let chart = manifest("application/vnd.cncf.helm.config.v1+json", LAYER, 1);
        assert!(config_of(&chart).unwrap_err().contains("helm"));
        for (document, reason) in [
            ("", "failed to parse"),
            ("[]", "failed to parse"),
            (r#"{"schemaVersion":2}"#, "neither"),
            (r#"{"schemaVersion":2,"layers":[],"manifests":[]}"#, "both"),
            (r#"{"schemaVersion":1,"fsLayers":[]}"#, "2017"),
            (r#"{"schemaVersion":2,"layers":[]}"#, "config"),
        ] {
            let error = Manifest::parse(document.as_bytes()).unwrap_err();
            assert!(error.contains(reason), "{document}: {error}");
        }
    }

    #[test]
    fn closest_platform_is_chosen_from_index() {
        let entry = |platform: Option<(&str, &str, &str)>, name: &str| {
            let mut entry = descriptor(MANIFEST_TYPES[1], name);
            if let Some((os, architecture, variant)) = platform {
                entry["platform"] = json!({ "os": os, "architecture": architecture, "variant": variant });
            }
            entry
        };
        let index = |entries: Vec<serde_json::Value>| -> ImageIndex {
            serde_json::from_value(json!({ "schemaVersion": 2, "manifests": entries })).unwrap()
        };
        let host = |architecture: &str| Platform {
            os: "linux".to_owned(),
            architecture: architecture.to_owned(),
            variant: String::new(),
        };
        let all = index(vec![
            entry(Some(("linux", "arm", "v7")), "arm"),
            entry(Some(("linux", "amd64", "v3")), "new"),
            entry(Some(("linux", "amd64", "")), "amd64"),
            entry(Some(("unknown", "unknown", "")), "attestation"),
            entry(Some(("linux", "arm64", "v8")), "arm64"),
        ]);
        let chosen = |architecture: &str| choose(&all, &host(architecture)).map(|entry| digest_of(entry).unwrap());
        assert_eq!(chosen("amd64"), Ok(Digest::of(b"amd64")));
        assert_eq!(chosen("arm64"), Ok(Digest::of(b"arm64")));
        let offered = ["linux/amd64", "linux/amd64/v3", "linux/arm/v7", "linux/arm64/v8"];
        assert_eq!(chosen("riscv64"), Err(offered.map(str::to_owned).to_vec()));
        let unsaid = index(vec![entry(None, "any")]);
        assert_eq!(
            choose(&unsaid, &host("riscv64")).map(|entry| digest_of(entry).unwrap()),
            Ok(Digest::of(b"any"))
        );
    }

    #[test]
    fn manifests_that_containerd_accepts_are_accepted() {
        let attached = json!([descriptor(LAYER, "a"), descriptor("application/vnd.in-toto+json", "b")]);
        for (layers, count) in [(Value::Null, 0), (attached, 1)] {
            let document = json!({ "Config": descriptor("application/octet-stream", "{}"), "Layers": layers });
            let Ok(Manifest::Image(image)) = Manifest::parse(document.to_string().as_bytes()) else {
                panic!("{document} is not read as an image");
            };
            assert!(config_of(&image).is_ok());
            assert_eq!(layers_of(&image, &config(count)).unwrap().len(), count);
        }
    }
}
