//! Upstream's test vectors: one fully populated object per kind, as JSON and as protobuf. Both directions must match
//! byte for byte.

use std::fs;
use std::path::Path;

use engenho_features::KubernetesVersion;
use engenho_protobuf::Codec;
use serde_json::Value;

/// Kinds whose encoding may differ from upstream's while being equivalent, with the reason.
const ENCODED_DIFFERENTLY: [(&str, &str); 0] = [];

#[test]
fn codec_matches_upstream_vectors() {
    for &kubernetes in KubernetesVersion::KNOWN {
        let folder = format!("../../../../../shared/k8s-{kubernetes}/wire");
        check_vectors(Codec::for_version(kubernetes), Path::new(&folder));
    }
}

fn check_vectors(codec: Codec, folder: &Path) {
    if !folder.is_dir() {
        println!("skipped: there is no reference data at {}", folder.display());
        return;
    }
    let (mut met, mut unknown, mut faults) = (0, Vec::new(), Vec::new());
    let mut paths: Vec<_> = fs::read_dir(folder).unwrap().map(|e| e.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|e| e == "pb"));
    paths.sort();
    for path in paths {
        let name = path.file_stem().unwrap().to_string_lossy().into_owned();
        let bytes = fs::read(&path).unwrap();
        let json: Value = serde_json::from_slice(&fs::read(path.with_extension("json")).unwrap()).unwrap();
        let text = |member: &str| json[member].as_str().unwrap_or_default();
        if !codec.supports(text("apiVersion"), text("kind")) {
            unknown.push(name);
            continue;
        }
        match codec.decode(&bytes, None) {
            Ok(decoded) if decoded == json => {}
            Ok(decoded) => faults.push(format!("{name} decodes differently: {}", difference(&json, &decoded))),
            Err(error) => faults.push(format!("{name} doesn't decode: {error}")),
        }
        match codec.encode(&json) {
            Ok(encoded) if encoded == bytes => {}
            Ok(encoded) if ENCODED_DIFFERENTLY.iter().any(|(kind, _)| *kind == name) => {
                assert_eq!(codec.decode(&encoded, None).as_ref(), Ok(&json), "{name}");
            }
            Ok(encoded) => {
                let at = encoded.iter().zip(&bytes).take_while(|(a, b)| a == b).count();
                let near = |bytes: &[u8]| {
                    let from = at.saturating_sub(24).min(bytes.len());
                    String::from_utf8_lossy(&bytes[from..(at + 24).min(bytes.len())]).into_owned()
                };
                faults.push(format!(
                    "{name} encodes differently at byte {at}: {:?}, wanted {:?}",
                    near(&encoded),
                    near(&bytes)
                ));
            }
            Err(error) => faults.push(format!("{name} doesn't encode: {error}")),
        }
        let (api_version, kind) = (text("apiVersion"), text("kind"));
        let message = codec.transcode(api_version, kind, json.to_string().as_bytes());
        if message.map(|message| engenho_protobuf::frame_object(api_version, kind, &message)) != Some(bytes) {
            faults.push(format!("{name} transcodes differently"));
        }
        met += 1;
    }
    println!("{met} kinds; not served: {}", unknown.join(" "));
    assert!(faults.is_empty(), "{} faults:\n{}", faults.len(), faults.join("\n"));
    assert!(met > 80, "only {met} kinds have vectors");
    // Kinds that are not served have no table entry. Check that no served kind is among them.
    for name in &unknown {
        let version = name.rsplit('.').nth(1).unwrap_or_default();
        let old = version.contains("alpha") || version.contains("beta");
        let other = ["admission.k8s.io.", "apidiscovery.k8s.io."]
            .iter()
            .any(|g| name.starts_with(g));
        // Its JSON has no kind, because it only occurs as a frame of a watch stream.
        let internal = ["core.v1.WatchEvent"].contains(&name.as_str());
        assert!(old || other || internal, "{name} has no messages");
    }
}

fn difference(want: &Value, have: &Value) -> String {
    match (want, have) {
        (Value::Object(a), Value::Object(b)) => {
            for (key, value) in a {
                match b.get(key) {
                    Some(other) if other == value => {}
                    Some(other) => return format!("{key}.{}", difference(value, other)),
                    None => return format!("{key} is missing"),
                }
            }
            let more: Vec<_> = b.keys().filter(|k| !a.contains_key(*k)).collect();
            format!("more: {more:?}")
        }
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (i, (value, other)) in a.iter().zip(b).enumerate() {
                if value != other {
                    return format!("{i}.{}", difference(value, other));
                }
            }
            String::new()
        }
        _ => format!(" {have} instead of {want}"),
    }
}
