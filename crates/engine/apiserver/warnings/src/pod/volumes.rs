//! Warnings for pod volumes: deprecated or removed plugins, and overlapping file paths.

use engenho_apimachinery::json::{given, is_empty, items, optional_text, text};
use engenho_apimachinery::quote::go_quoted;
use serde_json::Value;

use super::PodInfo;
use crate::amounts;

/// Deprecated volume sources and their messages. `ephemeral` marks the position at which its claim template is checked.
const PLUGINS: [(&str, &str); 10] = [
    ("photonPersistentDisk", "deprecated in v1.11, non-functional in v1.16+"),
    ("gitRepo", "deprecated in v1.11, and disabled by default in v1.33+"),
    ("scaleIO", "deprecated in v1.16, non-functional in v1.22+"),
    ("flocker", "deprecated in v1.22, non-functional in v1.25+"),
    ("storageos", "deprecated in v1.22, non-functional in v1.25+"),
    ("quobyte", "deprecated in v1.22, non-functional in v1.25+"),
    ("glusterfs", "deprecated in v1.25, non-functional in v1.26+"),
    ("ephemeral", ""),
    ("cephfs", "deprecated in v1.28, non-functional in v1.31+"),
    ("rbd", "deprecated in v1.28, non-functional in v1.31+"),
];

/// Returns upstream's name for a source in warnings.
fn source_name(field: &str) -> &str {
    match field {
        "storageos" => "storageOS",
        other => other,
    }
}

/// Adds the warnings for deprecated volume sources.
pub(super) fn plugins(target: &PodInfo<'_>, warnings: &mut Vec<String>) {
    for (i, volume) in items(&target.spec["volumes"]).iter().enumerate() {
        let at = format_args!("{}[{i}]", target.at("volumes"));
        for (field, message) in PLUGINS.into_iter().filter(|(field, _)| given(&volume[*field])) {
            if field == "ephemeral" {
                let claim = &volume[field]["volumeClaimTemplate"]["spec"];
                let at = format_args!("{at}.ephemeral.volumeClaimTemplate.spec");
                amounts::of_claim(claim, at, warnings);
            } else {
                warnings.push(format!("{at}.{}: {message}", source_name(field)));
            }
        }
    }
}

/// A file in a volume. In a projected volume, `source` names the source it comes from.
#[derive(Debug, Clone)]
struct File<'a> {
    path: &'a str,
    source: String,
}

impl<'a> File<'a> {
    fn new(path: &'a Value, source: &str) -> Self {
        Self {
            path: text(path),
            source: source.to_owned(),
        }
    }

    fn trimmed(&self) -> Self {
        Self {
            path: self.path.trim_end_matches('/'),
            source: self.source.clone(),
        }
    }

    /// Returns true if the paths are equal or one is a parent directory of the other.
    fn overlaps(&self, other: &Self) -> bool {
        let within = |path: &str, above: &str| {
            path.strip_prefix(above)
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        !self.path.is_empty()
            && !other.path.is_empty()
            && (within(self.path, other.path) || within(other.path, self.path))
    }
}

impl std::fmt::Display for File<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&go_quoted(self.path))?;
        match self.source.as_str() {
            "" => Ok(()),
            source => write!(f, " ({source})"),
        }
    }
}

/// Returns the files in a source's `items`, or `None` if it has no `items` and so projects all keys.
fn listed<'a>(source: &'a Value, name: &str) -> Option<Vec<File<'a>>> {
    let list = source["items"].as_array()?;
    Some(list.iter().map(|item| File::new(&item["path"], name)).collect())
}

/// Adds the warnings for overlapping paths within each volume.
pub(super) fn overlaps(volumes: &[Value], warnings: &mut Vec<String>) {
    for volume in volumes {
        let name = go_quoted(text(&volume["name"]));
        for (field, kind, named_by) in [
            ("configMap", "ConfigMap", Some("name")),
            ("secret", "Secret", Some("secretName")),
            ("downwardAPI", "DownwardAPI", None),
        ] {
            let Some(files) = listed(&volume[field], "") else {
                continue;
            };
            let source = named_by
                .map(|key| format!(" {}", go_quoted(text(&volume[field][key]))))
                .unwrap_or_default();
            collide(
                &files,
                &mut Vec::new(),
                format_args!("{name} ({kind}{source})"),
                warnings,
            );
        }
        projected(items(&volume["projected"]["sources"]), &name, warnings);
    }
}

fn projected(sources: &[Value], name: &str, warnings: &mut Vec<String>) {
    let mut all = Vec::new();
    let mut files = Vec::new();
    for source in sources {
        if is_empty(source)
            || source
                .as_object()
                .is_some_and(|fields| fields.values().all(Value::is_null))
        {
            warnings.push(format!("volume {name} (Projected) has no sources provided"));
            continue;
        }
        // As upstream, a source without `items` is checked with the files of the previous source.
        if let Some(of_source) = files_of(source) {
            files = of_source;
        }
        collide(&files, &mut all, format_args!("{name} (Projected)"), warnings);
    }
}

fn files_of(source: &Value) -> Option<Vec<File<'_>>> {
    for (field, kind) in [("configMap", "ConfigMap"), ("secret", "Secret")] {
        if source[field]["items"].is_array() {
            return listed(
                &source[field],
                &format!("{kind} {}", go_quoted(text(&source[field]["name"]))),
            );
        }
    }
    if let Some(files) = listed(&source["downwardAPI"], "DownwardAPI") {
        return Some(files);
    }
    let token = &source["serviceAccountToken"];
    if given(token) {
        return Some(vec![File::new(&token["path"], "ServiceAccountToken")]);
    }
    let certificate = &source["podCertificate"];
    if given(certificate) {
        let files = [
            ("certificateChainPath", "PodCertificate chain"),
            ("keyPath", "PodCertificate key"),
            ("credentialBundlePath", "PodCertificate credential bundle"),
        ];
        let files = files
            .into_iter()
            .filter(|(field, _)| !text(&certificate[*field]).is_empty());
        return Some(
            files
                .map(|(field, kind)| File::new(&certificate[field], kind))
                .collect(),
        );
    }
    let bundle = &source["clusterTrustBundle"];
    given(bundle).then(|| {
        let name = optional_text(&bundle["name"]).unwrap_or_else(|| text(&bundle["signerName"]));
        vec![File::new(
            &bundle["path"],
            &format!("ClusterTrustBundle {}", go_quoted(name)),
        )]
    })
}

/// Maximum number of files compared per volume. The comparison is quadratic.
const FILES_MAX: usize = 3000;
/// Paths are no longer checked once there are this many warnings.
const WARNINGS_MAX: usize = 100;

/// Adds `files` to `all`, with a warning for each earlier file that one of them overlaps.
fn collide<'a>(
    files: &[File<'a>],
    all: &mut Vec<File<'a>>,
    volume: std::fmt::Arguments<'_>,
    warnings: &mut Vec<String>,
) {
    let room = FILES_MAX.saturating_sub(all.len());
    for file in files.iter().take(room).map(File::trimmed) {
        for other in all.iter().filter(|other| other.overlaps(&file)) {
            if warnings.len() >= WARNINGS_MAX {
                return;
            }
            warnings.push(format!("volume {volume}: overlapping paths: {file} with {other}"));
        }
        all.push(file);
    }
}
