//! Reader of `--admission-control-config-file`: the cluster-wide defaults and exemptions of Pod Security admission, and
//! static webhooks and policies.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use engenho_apiserver::pod_security::{Config, Exemptions, Level, LevelVersion, Policy, Version};
use engenho_apiserver::{ManifestPlugin, Manifests};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::{file, manifests};

const FLAG: &str = "--admission-control-config-file";
const PLUGIN: &str = "PodSecurity";
const ADMISSION_VERSIONS: [&str; 2] = ["apiserver.config.k8s.io/v1", "apiserver.k8s.io/v1alpha1"];
const PLUGIN_VERSIONS: [&str; 3] = [
    "pod-security.admission.config.k8s.io/v1",
    "pod-security.admission.config.k8s.io/v1beta1",
    "pod-security.admission.config.k8s.io/v1alpha1",
];

/// The plugins that take manifests, with the kind of their configuration.
#[rustfmt::skip]
const MANIFEST_PLUGINS: [(&str, &str, ManifestPlugin); 4] = [
    ("MutatingAdmissionPolicy", "MutatingAdmissionPolicyConfiguration", ManifestPlugin::MutatingAdmissionPolicy),
    ("MutatingAdmissionWebhook", "WebhookAdmissionConfiguration", ManifestPlugin::MutatingAdmissionWebhook),
    ("ValidatingAdmissionPolicy", "ValidatingAdmissionPolicyConfiguration", ManifestPlugin::ValidatingAdmissionPolicy),
    ("ValidatingAdmissionWebhook", "WebhookAdmissionConfiguration", ManifestPlugin::ValidatingAdmissionWebhook),
];

/// The parsed admission configuration.
#[derive(Debug, Default)]
pub struct Admission {
    /// Settings of the PodSecurity plugin.
    pub pod_security: Config,
    /// The file that the plugin's `path` refers to, if its settings are not inline.
    pub included: Option<PathBuf>,
    /// The static webhooks and policies.
    pub manifests: Manifests,
}

#[derive(Deserialize)]
#[serde(tag = "kind", rename_all_fields = "camelCase", deny_unknown_fields)]
enum Document {
    AdmissionConfiguration {
        api_version: String,
        plugins: Option<Vec<Plugin>>,
    },
    PodSecurityConfiguration {
        api_version: String,
        defaults: Option<Defaults>,
        exemptions: Option<Exempt>,
    },
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Plugin {
    name: String,
    path: Option<PathBuf>,
    configuration: Option<Value>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ManifestSettings {
    api_version: String,
    kind: String,
    static_manifests_dir: Option<String>,
    kube_config_file: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
struct Defaults {
    enforce: Option<String>,
    enforce_version: Option<String>,
    audit: Option<String>,
    audit_version: Option<String>,
    warn: Option<String>,
    warn_version: Option<String>,
}

#[derive(Deserialize, Default)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Exempt {
    usernames: Option<Vec<String>>,
    runtime_classes: Option<Vec<String>>,
    namespaces: Option<Vec<String>>,
}

/// Reads an AdmissionConfiguration or a bare PodSecurityConfiguration. Without a file, or with an empty one, nothing is
/// restricted.
pub fn read(path: Option<&Path>) -> Result<Admission> {
    let Some(path) = path else {
        return Ok(Admission::default());
    };
    read_file(path).map_err(|error| file::load_error("admission configuration", path, FLAG, &error))
}

/// Like [`read`], but without a file, the profile decides.
pub fn read_for_profile(path: Option<&Path>, is_hardened: bool) -> Result<Admission> {
    match path {
        None if is_hardened => Ok(Admission {
            pod_security: super::hardened::pod_security(),
            ..Admission::default()
        }),
        path => read(path),
    }
}

fn read_file(path: &Path) -> Result<Admission> {
    let mut admission = Admission::default();
    let plugins = match document::<Document>(path)? {
        Some(Document::AdmissionConfiguration { api_version, plugins }) => {
            check_version(&api_version, &ADMISSION_VERSIONS)?;
            plugins.unwrap_or_default()
        }
        bare => {
            admission.pod_security = bare.map(pod_security).transpose()?.unwrap_or_default();
            return Ok(admission);
        }
    };
    let dir = path.parent().unwrap_or(path);
    let mut seen = BTreeSet::new();
    for plugin in &plugins {
        let name = plugin.name.as_str();
        ensure!(seen.insert(name), "{name} is listed twice: remove one entry");
        if let Some((_, kind, which)) = MANIFEST_PLUGINS.into_iter().find(|(known, ..)| *known == name) {
            let (settings, included) = plugin.settings::<ManifestSettings>(dir)?;
            let dir = included.as_deref().and_then(Path::parent).unwrap_or(dir);
            let documents = settings.map(|settings| settings.documents(kind, dir)).transpose();
            let documents = documents.with_context(|| name.to_owned())?.unwrap_or_default();
            admission.manifests.set(which, &documents)?;
        } else if name == PLUGIN {
            let (document, included) = plugin.settings::<Document>(dir)?;
            admission.pod_security = document.map(pod_security).transpose()?.unwrap_or_default();
            admission.included = included;
        } else {
            // The operator must not assume that its settings are enforced.
            bail!(
                "the plugin {name:?} cannot be configured, only {PLUGIN} and those of webhooks and policies can: remove \
                 its entry"
            );
        }
    }
    Ok(admission)
}

impl Plugin {
    /// Returns the plugin's configuration and its file. As upstream, an inline configuration takes precedence, and a path
    /// is relative to `dir`.
    fn settings<T: DeserializeOwned>(&self, dir: &Path) -> Result<(Option<T>, Option<PathBuf>)> {
        match (&self.configuration, &self.path) {
            (Some(inline), _) => Ok((Some(T::deserialize(inline).with_context(|| self.name.clone())?), None)),
            (None, Some(path)) if !path.as_os_str().is_empty() => {
                let path = dir.join(path);
                Ok((document(&path).with_context(|| path.display().to_string())?, Some(path)))
            }
            _ => Ok((None, None)),
        }
    }
}

impl ManifestSettings {
    fn documents(self, kind: &str, dir: &Path) -> Result<Vec<Value>> {
        check_version(&self.api_version, &ADMISSION_VERSIONS[..1])?;
        ensure!(self.kind == kind, "the configuration must be a {kind}");
        ensure!(
            self.kube_config_file.is_none_or(|path| path.is_empty()),
            "kubeConfigFile is not supported, because webhooks get no credentials: remove it"
        );
        match self.static_manifests_dir.filter(|path| !path.is_empty()) {
            Some(path) => manifests::documents(&manifests::read_text(&dir.join(path))?),
            None => Ok(Vec::new()),
        }
    }
}

fn document<T: DeserializeOwned>(path: &Path) -> Result<Option<T>> {
    let text = file::read_text(path)?;
    if file::is_blank(&text) {
        return Ok(None);
    }
    Ok(Some(engenho_yaml::config::from_str(&text)?))
}

fn check_version(given: &str, known: &[&str]) -> Result<()> {
    ensure!(known.contains(&given), "unknown apiVersion {given:?}: use {}", known[0]);
    Ok(())
}

fn pod_security(document: Document) -> Result<Config> {
    let Document::PodSecurityConfiguration {
        api_version,
        defaults,
        exemptions,
    } = document
    else {
        bail!("the configuration of {PLUGIN} must be a PodSecurityConfiguration");
    };
    check_version(&api_version, &PLUGIN_VERSIONS)?;
    let (defaults, exempt) = (defaults.unwrap_or_default(), exemptions.unwrap_or_default());
    let defaults = Policy {
        enforce: mode("enforce", defaults.enforce, defaults.enforce_version)?,
        audit: mode("audit", defaults.audit, defaults.audit_version)?,
        warn: mode("warn", defaults.warn, defaults.warn_version)?,
    };
    let exemptions = Exemptions {
        usernames: exempt.usernames.unwrap_or_default(),
        runtime_classes: exempt.runtime_classes.unwrap_or_default(),
        namespaces: exempt.namespaces.unwrap_or_default(),
    };
    exemptions.validate().map_err(|problem| anyhow!(problem))?;
    Ok(Config { defaults, exemptions })
}

fn mode(name: &str, level: Option<String>, version: Option<String>) -> Result<LevelVersion> {
    let mut mode = LevelVersion::default();
    if let Some(text) = level.filter(|text| !text.is_empty()) {
        mode.level = Level::parse(&text)
            .with_context(|| format!("defaults.{name} is {text:?}: use privileged, baseline or restricted"))?;
    }
    if let Some(text) = version.filter(|text| !text.is_empty()) {
        mode.version = Version::parse(&text)
            .with_context(|| format!("defaults.{name}-version is {text:?}: use latest or a release such as v1.34"))?;
    }
    Ok(mode)
}

#[cfg(test)]
mod tests {
    use super::*;

    const BARE: &str = "apiVersion: pod-security.admission.config.k8s.io/v1, kind: PodSecurityConfiguration";

    fn wrapped(plugins: &str) -> String {
        format!("{{apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, plugins: [{plugins}]}}")
    }

    fn read_with(text: &str, second: &str) -> Result<Admission> {
        let dir = tempfile::tempdir()?;
        std::fs::write(dir.path().join("a.yaml"), text)?;
        std::fs::write(dir.path().join("second.yaml"), second)?;
        read(Some(&dir.path().join("a.yaml")))
    }

    #[test]
    fn bare_inline_and_included_configurations_are_equal() {
        let bare = format!(
            "{{{BARE}, defaults: {{enforce: baseline, enforce-version: v1.30, warn: restricted, audit: ''}}, \
             exemptions: {{namespaces: [kube-system], usernames: null, runtimeClasses: [a.b]}}}}"
        );
        let mut want = Config::default();
        (want.defaults.enforce.level, want.defaults.enforce.version) = (Level::Baseline, Version::Minor(30));
        want.defaults.warn.level = Level::Restricted;
        (want.exemptions.namespaces, want.exemptions.runtime_classes) =
            (vec!["kube-system".into()], vec!["a.b".into()]);
        for text in [
            foundation::text::as_saved_on_windows(&format!("---\n{bare}\n")),
            wrapped(&format!(
                "{{name: PodSecurity, path: missing.yaml, configuration: {bare}}}"
            )),
            wrapped("{name: PodSecurity, path: second.yaml}"),
        ] {
            assert_eq!(read_with(&text, &bare).unwrap().pod_security, want, "{text}");
        }
        assert_eq!(read_with("# nothing\n", "").unwrap().pod_security, Config::default());
    }

    #[test]
    fn errors_name_the_invalid_field() {
        for (text, want) in [
            (
                format!("{{{BARE}, defaults: {{enforce: strict}}}}"),
                "defaults.enforce is \"strict\"",
            ),
            (
                format!("{{{BARE}, defaults: {{warn-version: '1.34'}}}}"),
                "defaults.warn-version",
            ),
            (
                format!("{{{BARE}, defaults: {{enfroce: baseline}}}}"),
                "unknown field `enfroce`",
            ),
            (format!("{{{BARE}, default: {{}}}}"), "unknown field `default`"),
            (
                format!("{{{BARE}, exemptions: {{namespaces: ['kube-*']}}}}"),
                "exemptions.namespaces[0]",
            ),
            (format!("{{{BARE}, exemptions: {{usernames: [a, a]}}}}"), "listed twice"),
            (
                "{apiVersion: v1, kind: PodSecurityConfiguration}".to_owned(),
                "unknown apiVersion",
            ),
            (
                wrapped("{name: EventRateLimit}"),
                "\"EventRateLimit\" cannot be configured",
            ),
            (wrapped("{name: PodSecurity, path: missing.yaml}"), "missing.yaml"),
            (
                wrapped("{name: PodSecurity, path: a.yaml}"),
                "must be a PodSecurityConfiguration",
            ),
        ] {
            let error = format!("{:#}", read_with(&text, "").unwrap_err());
            assert!(error.contains(want), "{text}: {error}");
        }
    }

    #[test]
    fn static_manifests_are_read_from_the_yaml_files_of_a_directory() {
        let plugin = |more: &str| {
            wrapped(&format!(
                "{{name: ValidatingAdmissionWebhook, configuration: {{apiVersion: apiserver.config.k8s.io/v1, \
                 kind: WebhookAdmissionConfiguration, {more}}}}}"
            ))
        };
        let hook = |name: &str| {
            let kind = "apiVersion: admissionregistration.k8s.io/v1, kind: ValidatingWebhookConfiguration";
            format!("--- {{{kind}, metadata: {{name: {name}}}}}\n")
        };
        let dir = tempfile::tempdir().unwrap();
        let config = plugin(&format!("staticManifestsDir: {:?}", dir.path()));
        let error = |config: &str| format!("{:#}", read_with(config, "").unwrap_err());
        std::fs::write(dir.path().join("README"), "{").unwrap();
        std::fs::write(dir.path().join("a.YML"), hook("a.static.k8s.io")).unwrap();
        read_with(&config, "").unwrap();
        for (text, want) in [
            (hook("b.static.k8s.io") + &hook("a.static.k8s.io"), "occurs twice"),
            (hook("b"), "must end with .static.k8s.io"),
            ("{".to_owned(), "b.json: invalid document at line 1"),
        ] {
            std::fs::write(dir.path().join("b.json"), text).unwrap();
            assert!(error(&config).contains(want), "{}", error(&config));
        }
        assert!(error(&plugin("staticManifestsDir: /missing")).contains("/missing"));
        assert!(error(&plugin("kubeConfigFile: /k")).contains("kubeConfigFile is not supported"));
    }
}
