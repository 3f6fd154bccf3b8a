//! Parser of the ConfigMap `local-path-config`, in the format of Rancher's local-path-provisioner.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

use engenho_apimachinery::json::{fields, is_empty};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Map, Value};

use super::{DEFAULT_ROOT, normalize};

/// Name of the ConfigMap.
pub const CONFIG_MAP: &str = "local-path-config";
/// Its namespace in k3s, and in Rancher's manifest. The first that has it counts.
pub const CONFIG_NAMESPACES: [&str; 2] = ["kube-system", "local-path-storage"];

const OTHER_NODES: &str = "DEFAULT_PATH_FOR_NON_LISTED_NODES";
/// Directories in which even a new subdirectory, filled by a pod, could take over the machine or the cluster.
const SYSTEM: &str = "/bin /boot /dev /etc /lib /lib64 /proc /run /sbin /sys /usr/bin /usr/lib /usr/sbin /var/run \
    /var/lib/kubelet /var/lib/engenho";
/// The lines of the scripts that k3s and Rancher have shipped, without quotes, braces and the volume's path.
const COMMON_LINES: [&str; 11] = [
    "set -eu",
    "set -e",
    "while getopts m:s:p: opt",
    "do",
    "case $opt in",
    "p)",
    "s)",
    "m)",
    ";;",
    "esac",
    "done",
];
const SETUP_LINES: [&str; 4] = [
    "mkdir -m 0777 -p DIR",
    "mkdir -m 777 -p DIR",
    "chmod 700 DIR/..",
    "chmod 701 DIR/..",
];
const TEARDOWN_LINES: [&str; 1] = ["rm -rf DIR"];
/// The fields of a helper pod that change the effect of the stock scripts.
const HELPER_FIELDS: &str = "volumes volumeMounts initContainers nodeName runAsUser runAsGroup lifecycle";

/// The directories of one or all classes.
#[derive(Debug, Clone)]
pub(super) enum Layout {
    Shared(String),
    PerNode(BTreeMap<String, Vec<String>>),
}

impl Layout {
    /// Returns the directories of a node.
    pub(crate) fn on(&self, node: &str) -> &[String] {
        match self {
            Self::Shared(path) => std::slice::from_ref(path),
            Self::PerNode(nodes) => nodes
                .get(node)
                .or(nodes.get(OTHER_NODES))
                .map_or(&[][..], Vec::as_slice),
        }
    }

    /// Returns whether any node has a directory.
    pub(crate) fn lists(&self, path: &str) -> bool {
        matches!(self, Self::PerNode(nodes) if nodes.values().flatten().any(|own| own == path))
    }
}

/// The content of the ConfigMap.
#[derive(Debug, Clone)]
pub struct Config {
    namespace: String,
    /// By class. The empty name stands for all classes.
    layouts: Result<BTreeMap<String, Layout>, String>,
    ignored: Vec<&'static str>,
}

impl fmt::Display for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the ConfigMap {}/{CONFIG_MAP}", self.namespace)
    }
}

impl Config {
    /// Parses a ConfigMap.
    pub fn of(map: &ConfigMap) -> Self {
        let namespace = map.metadata.namespace.as_deref().unwrap_or_default();
        Self::parse(namespace, map.data.as_ref().unwrap_or(&BTreeMap::new()))
    }

    /// Parses the data of the ConfigMap in a namespace. [`Self::error`] tells whether it is valid.
    pub fn parse(namespace: &str, data: &BTreeMap<String, String>) -> Self {
        let entry = |key: &str| data.get(key).map_or("", String::as_str);
        // Like Go's decoder, ignore whatever follows the first value.
        let mut values = serde_json::Deserializer::from_str(entry("config.json")).into_iter::<Map<String, Value>>();
        let json = match values.next() {
            Some(json) => json.map(Value::Object).map_err(|error| error.to_string()),
            None => Err("it is missing or empty".to_owned()),
        };
        let is_set = |key: &str| json.as_ref().is_ok_and(|json| field(json, key).as_str() > Some(""));
        let changes_helper = |word: &str| HELPER_FIELDS.split(' ').any(|field| field == word);
        let mut helper = lines(entry("helperPod.yaml")).flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
        let ignored = [
            (
                "setup",
                is_set("setupCommand") || !is_stock(entry("setup"), &SETUP_LINES),
            ),
            (
                "teardown",
                is_set("teardownCommand") || !is_stock(entry("teardown"), &TEARDOWN_LINES),
            ),
            ("helperPod.yaml", helper.any(changes_helper)),
        ];
        let ignored = ignored.into_iter().filter_map(|(key, is_own)| is_own.then_some(key));
        Self {
            namespace: namespace.to_owned(),
            ignored: ignored.collect(),
            layouts: json.and_then(|json| layouts(&json)),
        }
    }

    /// Returns the fault of `config.json`, with which no volume is provisioned.
    pub fn error(&self) -> Option<String> {
        let error = self.layouts.as_ref().err()?;
        Some(format!("config.json in {self} is invalid: {error}"))
    }

    /// Returns the keys of the scripts and of the helper pod, which never run, if they differ from the stock ones.
    pub fn ignored(&self) -> &[&'static str] {
        &self.ignored
    }

    /// Returns whether the user's own script disposes of a volume's data, and so may be meant to keep it.
    pub fn has_own_teardown(&self) -> bool {
        self.ignored.contains(&"teardown")
    }

    /// Returns the names of the listed nodes.
    pub fn nodes(&self) -> Vec<&str> {
        let names = self.per_node().map(|(node, _)| node.as_str());
        names.filter(|node| *node != OTHER_NODES).collect()
    }

    /// Returns the directories of all nodes.
    pub fn paths(&self) -> Vec<&str> {
        let paths = self.per_node().flat_map(|(_, paths)| paths);
        paths.map(String::as_str).collect()
    }

    fn per_node(&self) -> impl Iterator<Item = (&String, &Vec<String>)> {
        let layouts = self.layouts.iter().flat_map(BTreeMap::values);
        let maps = layouts.filter_map(|layout| match layout {
            Layout::PerNode(nodes) => Some(nodes),
            Layout::Shared(_) => None,
        });
        maps.flatten()
    }

    /// Returns whether only administrators can write it. Another namespace may belong to a tenant.
    pub(super) fn is_trusted(&self) -> bool {
        self.namespace == CONFIG_NAMESPACES[0]
    }

    pub(super) fn layout(&self, class: &str) -> Result<Option<&Layout>, String> {
        match &self.layouts {
            Ok(layouts) => Ok(layouts.get(class).or(layouts.get(""))),
            Err(_) => Err(self.error().unwrap_or_default()),
        }
    }
}

/// Returns a field whatever the case of its name, as Go does.
fn field<'a>(object: &'a Value, name: &str) -> &'a Value {
    let found = fields(object).find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map_or(&Value::Null, |(_, value)| value)
}

fn list<'a>(object: &'a Value, name: &str) -> Result<&'a [Value], String> {
    match field(object, name) {
        Value::Null => Ok(&[]),
        Value::Array(items) => Ok(items),
        _ => Err(format!("{name} must be a list")),
    }
}

fn layouts(json: &Value) -> Result<BTreeMap<String, Layout>, String> {
    let classes = field(json, "storageClassConfigs");
    if is_empty(classes) {
        return Ok(BTreeMap::from([(String::new(), layout(json)?)]));
    }
    let classes = classes.as_object().ok_or("storageClassConfigs must be a map")?;
    let mut layouts = BTreeMap::new();
    for (name, json) in classes {
        let layout = layout(json).map_err(|error| format!("class {name:?}: {error}"))?;
        layouts.insert(name.clone(), layout);
    }
    Ok(layouts)
}

fn layout(json: &Value) -> Result<Layout, String> {
    let shared = field(json, "sharedFileSystemPath");
    match (list(json, "nodePathMap")?, shared.is_null() || shared == "") {
        ([], false) => Ok(Layout::Shared(directory(shared)?)),
        (entries @ [_, ..], true) => {
            let mut nodes = BTreeMap::new();
            for entry in entries {
                let node = field(entry, "node").as_str().unwrap_or_default();
                let paths: Result<Vec<_>, _> = list(entry, "paths")?.iter().map(directory).collect();
                if nodes.insert(node.to_owned(), paths?).is_some() {
                    return Err(format!("node {node:?} is listed twice"));
                }
            }
            Ok(Layout::PerNode(nodes))
        }
        _ => Err("set exactly one of nodePathMap and sharedFileSystemPath".to_owned()),
    }
}

fn directory(value: &Value) -> Result<String, String> {
    let normal = value.as_str().and_then(normalize);
    let normal = normal.ok_or_else(|| format!("{value} must be an absolute path other than /, without .."))?;
    let path = Path::new(&normal);
    let is_system = SYSTEM.split(' ').any(|system| path.starts_with(system))
        && !path.starts_with(DEFAULT_ROOT)
        && !path.starts_with("/run/media");
    // A data directory can be anywhere, and the files in its add-ons folder are applied as an administrator.
    if is_system || path.iter().any(|part| part == "addons") {
        return Err(format!(
            "{normal} is a system directory or an add-ons folder: choose another"
        ));
    }
    Ok(normal)
}

fn lines(text: &str) -> impl Iterator<Item = &str> {
    let lines = text.lines().map(str::trim);
    lines.filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Returns whether a script is absent, or runs stock commands and no others.
fn is_stock(script: &str, commands: &[&str]) -> bool {
    let plain = |line: &str| {
        let line = Vec::from_iter(line.split_whitespace()).join(" ");
        let line = line.replace(['"', '\'', '{', '}'], "");
        let variables = ["$VOL_DIR", "$absolutePath", "$path"];
        variables.iter().fold(line, |line, name| line.replace(name, "DIR"))
    };
    let is_common = |line: &str| COMMON_LINES.contains(&line) || line.ends_with("=$OPTARG") || line == "path=$1";
    let own = Vec::from_iter(lines(script).map(plain).filter(|line| !is_common(line)));
    script.is_empty() || (!own.is_empty() && own.iter().all(|line| commands.contains(&line.as_str())))
}
