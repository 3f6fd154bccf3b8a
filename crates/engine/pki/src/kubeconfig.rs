//! Kubeconfig files (`v1` Config): generating one, or merging into an existing one.
//!
//! YAML is read and written as kubectl does it: YAML 1.1, with sorted keys.

use std::path::{Path, PathBuf};

use data_encoding::BASE64;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::{Map, Value};
use zeroize::Zeroizing;

use crate::leaf::{IssuedCertificate, signed_by};
use crate::private_file::write_private;

/// Maximum size of an existing kubeconfig to merge into, in bytes.
pub const FILE_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Error generating or merging a kubeconfig.
#[derive(Debug, thiserror::Error)]
pub enum KubeconfigError {
    /// The existing file is not a valid kubeconfig.
    #[error("failed to parse the existing kubeconfig, so it was left unchanged: {reason}")]
    Parse {
        /// Description of the failure.
        reason: String,
    },
    /// An entry with the same name belongs to another cluster or user.
    #[error(
        "the kubeconfig already has {section} {name:?} of another cluster or user; rename or remove it, or write to another file"
    )]
    Conflict {
        /// `cluster`, `user` or `context`.
        section: &'static str,
        /// Name of the entry.
        name: String,
    },
    /// Reading or writing the file failed.
    #[error("failed to {action} kubeconfig {path}: {source}", path = path.display())]
    File {
        /// Path of the file.
        path: PathBuf,
        /// `read` or `write`.
        action: &'static str,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
}

/// The cluster, user and context entries that give one user access to one cluster.
#[derive(Debug, Clone)]
pub struct Kubeconfig {
    /// Name of the cluster entry.
    pub cluster: String,
    /// Name of the user entry.
    pub user: String,
    /// Name of the context entry.
    pub context: String,
    /// URL of the API server: `https://host:port`.
    pub server: String,
    /// The cluster's CA certificate, in PEM.
    pub authority_pem: String,
    /// The client certificate and its private key.
    pub client: IssuedCertificate,
    /// Default namespace, if not `default`.
    pub namespace: Option<String>,
}

type Mapping = Map<String, Value>;

fn text(value: &str) -> Value {
    Value::String(value.to_owned())
}

fn mapping<const N: usize>(entries: [(&str, Value); N]) -> Mapping {
    entries
        .into_iter()
        .map(|(key, value)| (key.to_owned(), value))
        .collect()
}

impl Kubeconfig {
    /// Returns a kubeconfig with only these entries. The result is secret.
    pub fn render(&self) -> Result<Zeroizing<String>, KubeconfigError> {
        self.merge("")
    }

    /// Returns `existing` with these entries added and their context made current. Everything else is preserved, except
    /// comments and formatting. An entry with the same name is replaced if it belongs to this cluster's CA, and is an
    /// error otherwise. The result is secret.
    pub fn merge(&self, existing: &str) -> Result<Zeroizing<String>, KubeconfigError> {
        let mut root = parse(existing)?;
        for (key, value) in [("apiVersion", "v1"), ("kind", "Config")] {
            root.entry(key).or_insert_with(|| text(value));
        }
        let cluster = mapping([
            (
                "certificate-authority-data",
                text(&BASE64.encode(self.authority_pem.as_bytes())),
            ),
            ("server", text(&self.server)),
        ]);
        let user = mapping([
            (
                "client-certificate-data",
                text(&BASE64.encode(self.client.certificate_pem().as_bytes())),
            ),
            (
                "client-key-data",
                text(&BASE64.encode(self.client.key_pem().as_bytes())),
            ),
        ]);
        let mut context = mapping([("cluster", text(&self.cluster)), ("user", text(&self.user))]);
        if let Some(namespace) = &self.namespace {
            context.insert("namespace".to_owned(), text(namespace));
        }
        let authority = CertificateDer::from_pem_slice(self.authority_pem.as_bytes()).ok();
        put(&mut root, "clusters", "cluster", &self.cluster, cluster, |old| {
            certificate(old, "certificate-authority-data").is_some_and(|old| Some(old) == authority)
        })?;
        put(&mut root, "users", "user", &self.user, user, |old| {
            let old = certificate(old, "client-certificate-data");
            matches!((old, &authority), (Some(old), Some(ca)) if signed_by(&old, ca))
        })?;
        put(&mut root, "contexts", "context", &self.context, context, |old| {
            let names = |key: &str, name: &str| old.get(key).and_then(Value::as_str) == Some(name);
            names("cluster", &self.cluster) && names("user", &self.user)
        })?;
        root.insert("current-context".to_owned(), text(&self.context));
        root.entry("preferences")
            .or_insert_with(|| Value::Object(Mapping::new()));
        Ok(Zeroizing::new(engenho_yaml::encode(&Value::Object(root))))
    }

    /// Writes a kubeconfig with only these entries, with mode 0600.
    pub fn write(&self, path: &Path) -> Result<(), KubeconfigError> {
        store(path, &self.render()?)
    }

    /// Merges these entries into a file, which is created if missing, and sets its mode to 0600.
    pub fn merge_file(&self, path: &Path) -> Result<(), KubeconfigError> {
        let existing = match read_bounded(path) {
            Ok(text) => Zeroizing::new(text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Zeroizing::default(),
            Err(source) => {
                return Err(KubeconfigError::File {
                    path: path.to_owned(),
                    action: "read",
                    source,
                });
            }
        };
        store(path, &self.merge(&existing)?)
    }
}

fn read_bounded(path: &Path) -> std::io::Result<String> {
    foundation::input::read_to_string(path, FILE_BYTES_MAX as u64)
}

fn store(path: &Path, content: &str) -> Result<(), KubeconfigError> {
    write_private(path, content.as_bytes()).map_err(|source| KubeconfigError::File {
        path: path.to_owned(),
        action: "write",
        source,
    })
}

fn parse(existing: &str) -> Result<Mapping, KubeconfigError> {
    let parse = |reason: String| KubeconfigError::Parse { reason };
    if existing.trim().is_empty() {
        return Ok(Mapping::new());
    }
    // The decoder would silently drop further documents and duplicate keys from the rewritten file.
    if has_several_documents(existing) {
        return Err(parse("the file has more than one YAML document".into()));
    }
    let decoded = engenho_yaml::decode(existing.as_bytes()).map_err(|e| parse(e.to_string()))?;
    if let Some(duplicates) = decoded.strict_error() {
        return Err(parse(duplicates));
    }
    let root = match decoded.value {
        Value::Object(root) => root,
        Value::Null => Mapping::new(),
        _ => return Err(parse("the document is not a mapping".into())),
    };
    match root.get("kind").and_then(Value::as_str) {
        None | Some("Config") => Ok(root),
        Some(other) => Err(parse(format!("kind is {other:?}, not \"Config\""))),
    }
}

/// Returns true if a YAML text has a `---` marker after its first content, or content after a `...` marker.
fn has_several_documents(yaml: &str) -> bool {
    let is_marker = |line: &str, marker: &str| {
        line.strip_prefix(marker)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with([' ', '\t']))
    };
    let is_content = |line: &str| {
        let trimmed = line.trim_start();
        !trimmed.is_empty() && !trimmed.starts_with('#') && !line.starts_with('%')
    };
    let lines: Vec<&str> = yaml.lines().filter(|line| is_content(line)).collect();
    lines
        .windows(2)
        .any(|pair| is_marker(pair[0], "...") || is_marker(pair[1], "---"))
}

/// Decodes the base64-encoded PEM certificate in an entry's field.
fn certificate(entry: &Mapping, key: &str) -> Option<CertificateDer<'static>> {
    let encoded = entry.get(key)?.as_str()?;
    let pem = BASE64.decode(encoded.trim().as_bytes()).ok()?;
    CertificateDer::from_pem_slice(&pem).ok()
}

/// Adds a named entry to a section, or updates the existing one if `ours` accepts it. An update keeps extra fields.
fn put(
    root: &mut Mapping,
    section: &'static str,
    item: &'static str,
    name: &str,
    content: Mapping,
    ours: impl Fn(&Mapping) -> bool,
) -> Result<(), KubeconfigError> {
    let list = root.entry(section).or_insert_with(|| Value::Array(Vec::new()));
    if list.is_null() {
        *list = Value::Array(Vec::new());
    }
    let Value::Array(list) = list else {
        return Err(KubeconfigError::Parse {
            reason: format!("{section} is not a list"),
        });
    };
    let same = |entry: &&mut Value| entry.get("name").and_then(Value::as_str) == Some(name);
    let Some(entry) = list.iter_mut().find(same) else {
        list.push(Value::Object(mapping([
            ("name", text(name)),
            (item, Value::Object(content)),
        ])));
        return Ok(());
    };
    match entry.get_mut(item) {
        Some(Value::Object(old)) if ours(old) => {
            for (key, value) in content {
                old.insert(key, value);
            }
            Ok(())
        }
        _ => Err(KubeconfigError::Conflict {
            section: item,
            name: name.to_owned(),
        }),
    }
}
