//! Helm's records of a release: one Secret or ConfigMap for each revision, with gzipped JSON in base64. Pure.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use serde::Deserialize;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Value, json};

pub(crate) const NAME_PREFIX: &str = "sh.helm.release.v1.";
/// Maximum size of a record after decompression.
const JSON_BYTES_MAX: u64 = 32 << 20;
/// The description of a revision that [`mark_failed`] has changed.
const INTERRUPTED: &str = "Interrupted";
/// The end of the description that Helm writes when it gets SIGTERM.
const CANCELED: &str = "context canceled";

/// Returns the release and the revision in the name of a record.
pub(crate) fn parse_name(name: &str) -> Option<(&str, u64)> {
    let (release, revision) = name.strip_prefix(NAME_PREFIX)?.rsplit_once(".v")?;
    Some((release, revision.parse().ok()?))
}

/// Returns the JSON in a record.
pub fn decode(record: &Value) -> Option<String> {
    let mut packed = STANDARD.decode(record["data"]["release"].as_str()?).ok()?;
    if record["kind"] == "Secret" {
        packed = STANDARD.decode(packed).ok()?;
    }
    let mut text = String::new();
    GzDecoder::new(&packed[..])
        .take(JSON_BYTES_MAX)
        .read_to_string(&mut text)
        .ok()?;
    Some(text)
}

/// Returns whether a revision failed because its Helm was stopped or killed.
pub(crate) fn was_interrupted(record: &Value) -> bool {
    #[derive(Deserialize)]
    struct Release {
        info: Info,
    }
    #[derive(Deserialize)]
    struct Info {
        description: String,
    }

    decode(record)
        .and_then(|text| serde_json::from_str::<Release>(&text).ok())
        .is_some_and(|Release { info }| info.description == INTERRUPTED || info.description.ends_with(CANCELED))
}

/// Returns the merge patch that marks a revision as failed, or `None` if it is unreadable. Helm refuses to upgrade a
/// pending release, and has no command for this.
pub(crate) fn mark_failed(record: &Value) -> Option<Value> {
    let text = decode(record)?;
    let (failed, description) = (to_raw_value("failed").ok()?, to_raw_value(INTERRUPTED).ok()?);
    let mut release: BTreeMap<&str, &RawValue> = serde_json::from_str(&text).ok()?;
    let mut info: BTreeMap<&str, &RawValue> = serde_json::from_str(release.get("info")?.get()).ok()?;
    info.insert("status", &failed);
    info.insert("description", &description);
    let info = to_raw_value(&info).ok()?;
    release.insert("info", &info);
    let data = encode(&serde_json::to_vec(&release).ok()?, record["kind"] == "Secret")?;
    let metadata = json!({"resourceVersion": record["metadata"]["resourceVersion"], "labels": {"status": "failed"}});
    Some(json!({"metadata": metadata, "data": {"release": data}}))
}

pub(crate) fn encode(json: &[u8], is_secret: bool) -> Option<String> {
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(json).ok()?;
    let encoded = STANDARD.encode(gzip.finish().ok()?);
    Some(if is_secret { STANDARD.encode(encoded) } else { encoded })
}
