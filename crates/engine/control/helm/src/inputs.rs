//! The inputs of a run: the data that a chart refers to, and the files and arguments that Helm gets. Pure.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use engenho_apimachinery::json::{entries, flag, items, text, texts};
use engenho_apimachinery::secret_references;
use engenho_apimachinery::storage_key;
use engenho_apimachinery::token_secret;
use engenho_apiserver::object;
use serde_json::{Value, json};

use crate::api::{Chart, RERUN, SYSTEM, non_empty};
use crate::approval::{self, Approval};

/// Mount point of the files.
pub(crate) const FOLDER: &str = "/inputs";
/// The files share one Secret, which holds 1 MiB.
const BYTES_MAX: usize = 1_000_000;
const TOO_LARGE: &str = "the chart and its values have more than 1 MB; use a repository for the chart";

/// Data in a Secret or ConfigMap of the chart's namespace.
#[derive(Clone, Copy)]
pub(crate) struct Reference<'a> {
    pub plural: &'a str,
    pub name: &'a str,
    /// Empty for all keys.
    key: &'a str,
    is_optional: bool,
}

impl<'a> Reference<'a> {
    pub(crate) fn id(&self) -> String {
        format!("{}/{}/{}", self.plural, self.name, self.key)
    }

    pub(crate) fn parse(id: &'a str) -> Option<Self> {
        let (plural, rest) = id.split_once('/')?;
        let (name, key) = rest.split_once('/')?;
        Some(Self {
            plural,
            name,
            key,
            is_optional: false,
        })
    }

    pub(crate) fn storage_key(&self, namespace: &str) -> String {
        storage_key::object("", self.plural, Some(namespace), self.name)
    }

    pub(crate) fn select<'v>(&self, source: &'v Value) -> &'v Value {
        match self.key {
            "" => &source["data"],
            // The Job's Secret would give a tenant the token of any ServiceAccount.
            "token" if source["type"] == token_secret::TYPE => &Value::Null,
            key => &source["data"][key],
        }
    }
}

impl std::fmt::Display for Reference<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.plural == "secrets" {
            "Secret"
        } else {
            "ConfigMap"
        };
        match self.key {
            "" => write!(f, "the data of the {kind} {}", self.name),
            key => write!(f, "the key {key} of the {kind} {}", self.name),
        }
    }
}

fn values_references(spec: &Value) -> impl Iterator<Item = Reference<'_>> {
    items(&spec["valuesSecrets"]).iter().flat_map(|secret| {
        texts(&secret["keys"]).map(|key| Reference {
            plural: "secrets",
            name: text(&secret["name"]),
            key,
            is_optional: flag(&secret["ignoreUpdates"]),
        })
    })
}

fn access_reference<'a>(spec: &'a Value, field: &str) -> Option<Reference<'a>> {
    Some(Reference {
        plural: if field == "repoCAConfigMap" {
            "configmaps"
        } else {
            "secrets"
        },
        name: non_empty(&spec[field]["name"])?,
        key: if field == "dockerRegistrySecret" {
            ".dockerconfigjson"
        } else {
            ""
        },
        is_optional: false,
    })
}

/// Returns the references in the spec of a HelmChart or HelmChartConfig.
pub(crate) fn references(spec: &Value) -> impl Iterator<Item = Reference<'_>> {
    let access = ["authSecret", "dockerRegistrySecret", "repoCAConfigMap"].into_iter();
    values_references(spec).chain(access.filter_map(|field| access_reference(spec, field)))
}

/// The parameters of `run.sh`.
#[derive(Default)]
pub(crate) struct Invocation {
    pub args: Vec<String>,
    pub env: BTreeMap<&'static str, String>,
    pub files: BTreeMap<String, Vec<u8>>,
}

impl Invocation {
    /// Adds a file, and returns its path.
    fn file(&mut self, name: &str, content: Vec<u8>) -> String {
        self.files.insert(name.to_owned(), content);
        format!("{FOLDER}/{name}")
    }

    fn file_flag(&mut self, flag: &str, name: &str, content: Vec<u8>) {
        if !content.is_empty() {
            let path = self.file(name, content);
            self.args.push(format!("{flag}={path}"));
        }
    }
}

/// One reading of a chart's inputs. The bytes that are checked against the approval are those that Helm gets.
pub(crate) struct Inputs<'a> {
    chart: Chart<'a>,
    /// The HelmChartConfig, or null.
    config: &'a Value,
    data: BTreeMap<String, Value>,
    encoded_bytes: usize,
}

impl<'a> Inputs<'a> {
    pub(crate) fn new(chart: Chart<'a>, config: &'a Value) -> Self {
        Self {
            chart,
            config,
            data: BTreeMap::new(),
            encoded_bytes: 0,
        }
    }

    fn specs(&self) -> [&'a Value; 2] {
        [self.chart.spec(), &self.config["spec"]]
    }

    pub(crate) fn references(&self) -> Vec<Reference<'a>> {
        self.specs().into_iter().flat_map(references).collect()
    }

    /// Takes the data of a reference from its object, which is null if it is missing.
    pub(crate) fn add(&mut self, reference: Reference<'_>, source: &Value) -> Result<(), String> {
        let data = reference.select(source);
        if data.is_null() && !reference.is_optional {
            return Err(format!(
                "{reference} is missing; create it in the HelmChart's namespace"
            ));
        }
        if object::annotation(source, secret_references::ANNOTATION) == Some("true") {
            return Err(format!("{reference} holds a secret reference; use a plain Secret"));
        }
        self.encoded_bytes += data.to_string().len();
        if self.encoded_bytes > 2 * BYTES_MAX {
            return Err(TOO_LARGE.to_owned());
        }
        self.data.insert(reference.id(), data.clone());
        Ok(())
    }

    fn data(&self, reference: Option<Reference<'_>>) -> &Value {
        reference
            .and_then(|reference| self.data.get(&reference.id()))
            .unwrap_or(&Value::Null)
    }

    /// Returns a field that the HelmChartConfig can override.
    pub(crate) fn option(&self, field: &str) -> &'a Value {
        let [chart, config] = self.specs();
        config.get(field).unwrap_or(&chart[field])
    }

    /// Returns the first input that differs from its approval.
    pub(crate) fn unapproved(&self, approval: &Approval) -> Option<String> {
        if !approval.covers_chart(self.chart) {
            return Some("the HelmChart".to_owned());
        }
        if !approval.covers_config(self.chart, self.config) {
            let change = if self.config.is_null() { "the deletion of " } else { "" };
            return Some(format!("{change}the HelmChartConfig"));
        }
        // Writers of Secrets in the Job's own namespace can get a token of its account anyway.
        if self.chart.service_account().is_some() || object::namespace(self.chart.0) == SYSTEM {
            return None;
        }
        let changed = self.references().into_iter().find(|reference| {
            approval.references.get(&reference.id()) != Some(&approval::digest(self.data(Some(*reference)).clone()))
        });
        changed.map(|reference| reference.to_string())
    }

    /// Returns a hash of the inputs whose changes start an upgrade. `key` keeps its readers from guessing values.
    ///
    /// A change to this function would upgrade every release.
    pub(crate) fn digest(&self, key: &[u8; 32]) -> String {
        let specs = self.specs().map(|spec| {
            let mut fields = entries(spec);
            fields.retain(|(name, _)| !matches!(*name, "failurePolicy" | "backOffLimit"));
            BTreeMap::from_iter(fields)
        });
        let followed = self
            .specs()
            .into_iter()
            .flat_map(values_references)
            .filter(|reference| !reference.is_optional);
        let values = Vec::from_iter(followed.map(|reference| self.data(Some(reference))));
        let chart = self.chart;
        let all = json!([
            object::uid(chart.0),
            object::annotation(chart.0, RERUN),
            chart.service_account(),
            specs,
            values
        ]);
        blake3::keyed_hash(key, approval::digest(all).as_bytes()).to_hex()[..32].to_owned()
    }

    /// Returns the invocation that installs or upgrades the release, whose latest record is `record`.
    pub(crate) fn invocation(&self, record: &Value) -> Result<Invocation, String> {
        let (spec, mut run) = (self.chart.spec(), Invocation::default());
        for (field, name) in [
            ("createNamespace", "--create-namespace"),
            ("takeOwnership", "--take-ownership"),
            ("insecureSkipTLSVerify", "--insecure-skip-tls-verify"),
            ("plainHTTP", "--plain-http"),
        ] {
            run.args.extend(flag(&spec[field]).then(|| name.to_owned()));
        }
        // Helm refuses to force conflicts without server-side apply.
        let apply = match (text(self.option("serverSide")), flag(self.option("forceConflicts"))) {
            ("false", _) => "client",
            (_, true) => "force",
            ("true", _) => "server",
            _ => "auto",
        };
        run.env.insert("APPLY", apply.to_owned());
        for (origin, spec) in ["chart", "config"].into_iter().zip(self.specs()) {
            run.file_flag(
                "--values",
                &format!("{origin}-valuesContent.yaml"),
                text(&spec["valuesContent"]).into(),
            );
            if spec["values"].is_object() {
                run.file_flag(
                    "--values",
                    &format!("{origin}-values.json"),
                    spec["values"].to_string().into(),
                );
            }
            for (index, reference) in values_references(spec).enumerate() {
                run.file_flag(
                    "--values",
                    &format!("{origin}-valuesSecrets-{index}.yaml"),
                    decode(self.data(Some(reference))),
                );
            }
        }
        run.args.extend(
            entries(&spec["set"])
                .into_iter()
                .map(|(path, value)| set_flag(path, value)),
        );
        let source = match self.chart.archive() {
            Some(archive) => run.file("chart.tgz", archive),
            None if self.chart.is_static() => run.file("chart.tgz", crate::repack::archive(record)?),
            None => self.remote_source(&mut run),
        };
        run.args
            .extend(["--".to_owned(), object::name(self.chart.0).to_owned(), source]);
        match run.files.values().map(Vec::len).sum::<usize>() {
            ..=BYTES_MAX => Ok(run),
            _ => Err(TOO_LARGE.to_owned()),
        }
    }

    /// Adds the settings for a download, and returns Helm's name for the chart. Credentials go only into files.
    fn remote_source(&self, run: &mut Invocation) -> String {
        let spec = self.chart.spec();
        let data = |field| self.data(access_reference(spec, field));
        run.args
            .extend(non_empty(&spec["version"]).map(|version| format!("--version={version}")));
        let bundles = entries(data("repoCAConfigMap")).into_iter().map(|(_, pem)| pem);
        let ca = Vec::from_iter(bundles.chain([&spec["repoCA"]]).filter_map(non_empty)).join("\n");
        run.file_flag("--ca-file", "ca.pem", ca.clone().into());
        if !data("dockerRegistrySecret").is_null() {
            let path = run.file("config.json", decode(data("dockerRegistrySecret")));
            run.env.insert("HELM_REGISTRY_CONFIG", path);
        }
        let chart = text(&spec["chart"]).trim();
        let (url, name) = match (non_empty(&spec["repo"]), chart.strip_prefix("stable/")) {
            _ if chart.contains("://") => return chart.to_owned(),
            (Some(url), _) if url.starts_with("oci://") => return format!("{}/{chart}", url.trim_end_matches('/')),
            (Some(url), _) => (url, chart),
            (None, Some(name)) => ("https://charts.helm.sh/stable", name),
            (None, None) => return chart.to_owned(),
        };
        let auth = |key: &str| decode(&data("authSecret")[key]);
        let line = |key| {
            String::from_utf8_lossy(&auth(key))
                .trim_end_matches(['\r', '\n'])
                .to_owned()
        };
        let mut repository = json!({
            "name": "repo", "url": url, "username": line("username"), "password": line("password"),
            "insecure_skip_tls_verify": flag(&spec["insecureSkipTLSVerify"]),
            "pass_credentials_all": flag(&spec["authPassCredentials"]),
        });
        for (field, file, content) in [
            ("caFile", "ca.pem", ca.into()),
            ("certFile", "tls.crt", auth("tls.crt")),
            ("keyFile", "tls.key", auth("tls.key")),
        ] {
            if !content.is_empty() {
                repository[field] = run.file(file, content).into();
            }
        }
        let path = run.file(
            "repositories.yaml",
            json!({"repositories": [repository]}).to_string().into(),
        );
        run.env.insert("HELM_REPOSITORY_CONFIG", path);
        format!("repo/{name}")
    }
}

pub(crate) fn decode(value: &Value) -> Vec<u8> {
    STANDARD.decode(text(value)).unwrap_or_default()
}

/// Returns the flag for an entry of `spec.set`. As in k3s, a string stays one, except for `true`, `false` and `null`.
pub(crate) fn set_flag(path: &str, value: &Value) -> String {
    let Some(value) = value.as_str() else {
        return format!("--set={path}={value}");
    };
    if ["true", "false", "null"]
        .iter()
        .any(|word| value.eq_ignore_ascii_case(word))
    {
        return format!("--set={path}={value}");
    }
    let (mut flag, mut is_escaped) = (format!("--set-string={path}="), false);
    for character in value.chars() {
        // A bare comma would start another assignment.
        if character == ',' && !is_escaped {
            flag.push('\\');
        }
        is_escaped = character == '\\' && !is_escaped;
        flag.push(character);
    }
    flag
}
