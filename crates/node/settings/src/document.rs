//! Configuration files by content: packing with the files that they name, and unpacking into memory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use engenho_apiconfig::file::{is_blank, read_text};
use engenho_s3::variables;
use parking_lot::Mutex;
use regex::Regex;
use rustix::fs::{MemfdFlags, Mode, fchmod, memfd_create};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::keys::S3_CREDENTIALS;

/// Replaces a path, followed by the index of the included document.
const INCLUDE: &str = "engenho-include:";
const INCLUDES_MAX: usize = 64;

/// The text of a file, in which each path of another file is replaced by a reference to `includes`.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Document {
    pub text: String,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub includes: Vec<Document>,
}

impl std::fmt::Debug for Document {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Document").finish_non_exhaustive()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// Names no other file.
    Plain,
    Admission,
    /// The configuration of one admission plugin.
    Plugin,
    /// A directory of admission manifests, which is stored as one text.
    Manifests,
    Authorization,
    Kubeconfig,
    Registries,
    S3,
}

impl Format {
    fn of(key: &str) -> Self {
        match key {
            "admission-control-config-file" => Self::Admission,
            "authorization-config" => Self::Authorization,
            "authentication-token-webhook-config-file" => Self::Kubeconfig,
            "registries" => Self::Registries,
            S3_CREDENTIALS => Self::S3,
            _ => Self::Plain,
        }
    }

    /// Returns the fields that name files.
    fn references(self) -> &'static [&'static str] {
        match self {
            Self::Plain | Self::Manifests => &[],
            Self::Admission => &["plugins/*/path", "plugins/*/configuration/staticManifestsDir"],
            Self::Plugin => &["staticManifestsDir"],
            Self::Authorization => &["authorizers/*/webhook/connectionInfo/kubeConfigFile"],
            Self::Kubeconfig => &[
                "clusters/*/cluster/certificate-authority",
                "users/*/user/client-certificate",
                "users/*/user/client-key",
                "users/*/user/tokenFile",
            ],
            Self::Registries => &[
                "*/caFile",
                "*/certFile",
                "*/keyFile",
                "configs/*/tls/ca_file",
                "configs/*/tls/cert_file",
                "configs/*/tls/key_file",
            ],
            Self::S3 => &["AWS_CA_BUNDLE"],
        }
    }

    /// Returns the format of the file that one of those fields names.
    fn named_by(self, field: &str) -> Self {
        match self {
            Self::Authorization => Self::Kubeconfig,
            Self::Admission if field == "plugins/*/path" => Self::Plugin,
            Self::Admission | Self::Plugin => Self::Manifests,
            _ => Self::Plain,
        }
    }

    /// Parses a text, without the parts that its reader ignores.
    fn parse(self, text: &str) -> Result<Value> {
        // A stored text can begin with a byte order mark.
        let text: &str = &foundation::text::decode_lossy(text.as_bytes());
        let strings: &[&str] = match self {
            Self::Plain | Self::Manifests => return Ok(Value::Null),
            Self::Plugin if is_blank(text) => return Ok(Value::Null),
            Self::S3 => return Ok(serde_json::to_value(variables::parse(text)?)?),
            Self::Kubeconfig => &[
                "current-context",
                "*/*/name",
                "contexts/*/context/cluster",
                "contexts/*/context/user",
                "users/*/user/token",
            ],
            Self::Registries => engenho_cli::component::FREE_TEXTS,
            Self::Authorization => &["authorizers/*/name"],
            Self::Admission | Self::Plugin => &[],
        };
        let mut value = engenho_yaml::config::value_with_strings(text, strings)?;
        match self {
            Self::Kubeconfig => keep_current_context(&mut value),
            Self::Admission => drop_shadowed(&mut value, "plugins/*", "path", "configuration"),
            _ => {}
        }
        Ok(value)
    }

    fn render(self, value: Value) -> Result<String> {
        Ok(match self {
            Self::S3 => variables::render(&serde_json::from_value(value)?),
            _ => serde_json::to_string_pretty(&value)?,
        })
    }
}

/// Returns the values at a path of field names, in which `*` is any field or item.
fn select<'a>(value: &'a mut Value, path: &str) -> Vec<&'a mut Value> {
    path.split('/').fold(vec![value], |found, name| {
        let children = found.into_iter().flat_map(|value| match value {
            Value::Array(items) if name == "*" => Vec::from_iter(items),
            Value::Object(fields) => {
                let wanted = fields.iter_mut().filter(|(field, _)| name == "*" || *field == name);
                wanted.map(|(_, value)| value).collect()
            }
            _ => Vec::new(),
        });
        children.collect()
    })
}

/// Removes the field `file` where `inline` takes precedence over it.
fn drop_shadowed(value: &mut Value, path: &str, file: &str, inline: &str) {
    for fields in select(value, path).into_iter().filter_map(Value::as_object_mut) {
        if fields.get(inline).is_some_and(|value| !value.is_null() && value != "") {
            fields.remove(file);
        }
    }
}

/// Reduces a kubeconfig to its current context, so that no other credential is stored.
fn keep_current_context(kubeconfig: &mut Value) {
    for (list, name) in [
        ("contexts", "current-context"),
        ("clusters", "contexts/*/context/cluster"),
        ("users", "contexts/*/context/user"),
    ] {
        let name = select(kubeconfig, name).first().map(|name| Value::clone(name));
        for entries in select(kubeconfig, list).into_iter().filter_map(Value::as_array_mut) {
            entries.retain(|entry| entry.get("name") == name.as_ref());
        }
    }
    for (path, file, inline) in [
        (
            "clusters/*/cluster",
            "certificate-authority",
            "certificate-authority-data",
        ),
        ("users/*/user", "client-certificate", "client-certificate-data"),
        ("users/*/user", "client-key", "client-key-data"),
        ("users/*/user", "tokenFile", "token"),
    ] {
        drop_shadowed(kubeconfig, path, file, inline);
    }
}

impl Document {
    /// Reads the file of a setting, and the files that it names.
    pub fn read(key: &str, path: &Path) -> Result<Self> {
        Self::read_as(Format::of(key), path)
    }

    /// Returns the S3 credentials of this process's environment.
    pub(crate) fn of_s3_environment() -> Result<Self> {
        let text = variables::render(&variables::of_environment()?);
        Self::pack(Format::S3, text, Path::new(""))
    }

    fn read_as(format: Format, path: &Path) -> Result<Self> {
        let text = match format {
            Format::Manifests => engenho_apiconfig::manifests::read_text(path)?,
            _ => read_text(path)?,
        };
        // The readers of the other formats resolve paths from the working directory.
        let directory = path
            .parent()
            .filter(|_| matches!(format, Format::Admission | Format::Plugin | Format::Kubeconfig));
        Self::pack(format, text, directory.unwrap_or(Path::new(""))).with_context(|| path.display().to_string())
    }

    fn pack(format: Format, text: String, directory: &Path) -> Result<Self> {
        let mut value = format.parse(&text)?;
        let mut includes = Vec::new();
        for field in format.references() {
            for reference in select(&mut value, field) {
                if let Some(path) = reference.as_str().filter(|path| !path.is_empty()) {
                    ensure!(includes.len() < INCLUDES_MAX, "it names more than {INCLUDES_MAX} files");
                    includes.push(Self::read_as(format.named_by(field), &directory.join(path))?);
                    *reference = format!("{INCLUDE}{}", includes.len() - 1).into();
                }
            }
        }
        if includes.is_empty() && format != Format::Kubeconfig {
            return Ok(Self { text, includes });
        }
        let text = format.render(value)?;
        Ok(Self { text, includes })
    }

    /// Checks that a received document names no file of the host.
    pub fn check(&self, key: &str) -> Result<()> {
        self.check_as(Format::of(key))
    }

    fn check_as(&self, format: Format) -> Result<()> {
        let mut value = format.parse(&self.text)?;
        let fields = format.references();
        ensure!(
            self.includes.len() <= if fields.is_empty() { 0 } else { INCLUDES_MAX },
            "it includes too many files"
        );
        let mut unused = BTreeSet::from_iter(0..self.includes.len());
        for field in fields {
            for reference in select(&mut value, field) {
                let Some(path) = reference.as_str().filter(|path| !path.is_empty()) else {
                    continue;
                };
                let index = (0..self.includes.len()).find(|index| path == format!("{INCLUDE}{index}"));
                let index = index.filter(|index| self.text.contains(&format!("\"{path}\"")) && unused.remove(index));
                let index = index
                    .with_context(|| format!("{field} names a file that is not included: use `engenho config set`"))?;
                self.includes[index].check_as(format.named_by(field))?;
            }
        }
        ensure!(unused.is_empty(), "it includes a file that it does not name");
        Ok(())
    }
}

/// Documents as files in memory, so that no secret reaches a disk. Equal content has the same path, which child
/// processes can open too.
#[derive(Default)]
pub(crate) struct MemoryFiles(Mutex<BTreeMap<[u8; 32], File>>);

impl MemoryFiles {
    /// Returns the path of a document.
    pub(crate) fn path(&self, document: &Document) -> Result<PathBuf> {
        self.open(document, &mut BTreeSet::new())
    }

    /// Closes the files of all other documents. Their paths may be reused.
    pub(crate) fn retain<'a>(&self, documents: impl IntoIterator<Item = &'a Document>) {
        let mut documents = documents.into_iter();
        let mut used = BTreeSet::new();
        if self.0.lock().is_empty() {
            return;
        }
        if documents.all(|document| self.open(document, &mut used).is_ok()) {
            self.0.lock().retain(|hash, _| used.contains(hash));
        }
    }

    fn open(&self, document: &Document, used: &mut BTreeSet<[u8; 32]>) -> Result<PathBuf> {
        let mut text = document.text.clone();
        for (index, include) in document.includes.iter().enumerate() {
            let path = format!("\"{}\"", self.open(include, used)?.display());
            text = text.replace(&format!("\"{INCLUDE}{index}\""), &path);
        }
        let hash = *blake3::hash(text.as_bytes()).as_bytes();
        used.insert(hash);
        let mut files = self.0.lock();
        let descriptor = match files.get(&hash) {
            Some(file) => file.as_raw_fd(),
            None => {
                let file = create(&text).context("failed to create a file in memory")?;
                files.entry(hash).or_insert(file).as_raw_fd()
            }
        };
        let process = std::fs::read_link("/proc/self").context("failed to read /proc/self")?;
        Ok(Path::new("/proc").join(process).join(format!("fd/{descriptor}")))
    }
}

fn create(text: &str) -> std::io::Result<File> {
    let mut file = File::from(memfd_create("engenho-setting", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    fchmod(&file, Mode::RUSR)?;
    Ok(file)
}

/// Replaces the paths of [`MemoryFiles`] in a message, where they would mean nothing.
pub fn without_memory_paths(message: &str) -> String {
    static PATH: LazyLock<Option<Regex>> = LazyLock::new(|| Regex::new("/proc/[0-9]+/fd/[0-9]+").ok());
    match &*PATH {
        Some(path) => path.replace_all(message, "(cluster setting)").into_owned(),
        None => message.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KUBECONFIG: &str = "current-context: a\n\
        contexts: [{name: a, context: {cluster: a, user: a}}, {name: b, context: {cluster: a, user: b}}]\n\
        clusters: [{name: a, cluster: {server: 'https://hook.test'}}]\n\
        users: [{name: a, user: {tokenFile: token}}, {name: b, user: {token: other, client-key: missing}}]";

    fn text_at(file: &Path, field: &str) -> PathBuf {
        let mut value: Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
        select(&mut value, field)[0].as_str().unwrap().into()
    }

    #[test]
    fn nested_files_are_packed_without_other_contexts() {
        let dir = tempfile::tempdir().unwrap();
        let outer = dir.path().join("authz");
        let hook = dir.path().join("hook");
        let text = format!("authorizers: [{{webhook: {{connectionInfo: {{kubeConfigFile: {hook:?}}}}}}}]");
        std::fs::write(&outer, &text).unwrap();
        std::fs::write(&hook, KUBECONFIG).unwrap();
        std::fs::write(dir.path().join("token"), "secret").unwrap();
        let document = Document::read("authorization-config", &outer).unwrap();
        drop(dir);
        document.check("authorization-config").unwrap();
        assert!(!document.includes[0].text.contains("other"));

        let files = MemoryFiles::default();
        let path = files.path(&document).unwrap();
        files.path(&Document::default()).unwrap();
        files.retain([&document]);
        assert_eq!(files.0.lock().len(), 3);
        assert_eq!(files.path(&document).unwrap(), path);
        let hook = text_at(&path, "authorizers/*/webhook/connectionInfo/kubeConfigFile");
        let token = text_at(&hook, "users/*/user/tokenFile");
        assert_eq!(std::fs::read_to_string(token).unwrap(), "secret");
    }

    #[test]
    fn directory_of_admission_manifests_is_packed_as_one_file() {
        const KEY: &str = "admission-control-config-file";
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir(dir.path().join("static")).unwrap();
        for (name, text) in [
            (
                "outer",
                "plugins: [{path: inner}, {path: blank}, {configuration: {staticManifestsDir: static}}]",
            ),
            ("inner", "staticManifestsDir: static"),
            ("blank", "# nothing\n"),
            ("static/b.yaml", "b: 1"),
            ("static/a.json", "{}"),
        ] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let document = Document::read(KEY, &dir.path().join("outer")).unwrap();
        drop(dir);
        document.check(KEY).unwrap();
        let files = MemoryFiles::default();
        let outer = files.path(&document).unwrap();
        for packed in [
            text_at(&outer, "plugins/*/configuration/staticManifestsDir"),
            text_at(&text_at(&outer, "plugins/*/path"), "staticManifestsDir"),
        ] {
            assert_eq!(std::fs::read_to_string(packed).unwrap(), "---\n{}\n---\nb: 1\n");
        }
    }

    #[test]
    fn path_of_the_host_is_refused() {
        for (key, text) in [
            ("registries", "a: {caFile: /ca}"),
            ("registries", "configs: {a: {tls: {key_file: 'engenho-include:0'}}}"),
            ("admission-control-config-file", "plugins: [{name: a, path: b}]"),
            (
                "admission-control-config-file",
                "plugins: [{configuration: {staticManifestsDir: /d}}]",
            ),
            ("authentication-token-webhook-config-file", KUBECONFIG),
            (
                S3_CREDENTIALS,
                "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\nAWS_CA_BUNDLE=/ca",
            ),
        ] {
            let text = text.to_owned();
            let includes = Vec::new();
            let error = Document { text, includes }.check(key).unwrap_err();
            assert!(error.to_string().contains("not included"), "{key}: {error}");
        }
    }

    proptest! {
        #[test]
        fn text_without_references_is_stored_unchanged(text in "[a-z:{}\\[\\], \n#*-]{0,40}") {
            for format in [Format::Plain, Format::Registries, Format::Authorization] {
                if let Ok(document) = Document::pack(format, text.clone(), Path::new("")) {
                    prop_assert_eq!(&document.text, &text);
                    prop_assert!(document.check_as(format).is_ok());
                }
            }
        }
    }
}
