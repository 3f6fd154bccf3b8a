//! Container Device Interface (CDI) 1.0: resolves device names to the container edits in vendors' spec files.
//!
//! <https://github.com/cncf-tags/container-device-interface/blob/main/SPEC.md>. Device plugins return such names.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use engenho_apimachinery::pod_grants::is_cdi_annotation;
use engenho_cri::v1;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::Value;

use crate::spec::DeviceNode;

/// CDI spec directories. A later directory takes precedence.
pub(crate) const FOLDERS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];
/// Maximum size of a spec file, in bytes.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// Supported hooks: those that run before the container's process starts.
const HOOKS: [&str; 4] = ["prestart", "createRuntime", "createContainer", "startContainer"];

/// Failure to inject a CDI device.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("CDI device {name} {reason}")]
pub(crate) struct CdiError {
    name: String,
    reason: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct File {
    kind: String,
    devices: Vec<Device>,
    #[serde(default)]
    container_edits: Edits,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Device {
    name: String,
    container_edits: Edits,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Edits {
    env: Vec<String>,
    device_nodes: Vec<Node>,
    mounts: Vec<Mount>,
    hooks: Vec<Hook>,
    additional_gids: Vec<u32>,
    /// Unsupported edits, such as `intelRdt` and `netDevices`.
    #[serde(flatten)]
    others: BTreeMap<String, serde::de::IgnoredAny>,
}

/// A device node. Its type and numbers are taken from the host's node.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Node {
    path: String,
    host_path: Option<String>,
    #[serde(default)]
    permissions: String,
    #[serde(default, deserialize_with = "file_mode")]
    file_mode: Option<u32>,
    uid: Option<u32>,
    gid: Option<u32>,
}

/// Reads the permission bits of a mode. YAML 1.1's octal form, such as `0660`, arrives as a string.
fn file_mode<'de, D: Deserializer<'de>>(from: D) -> Result<Option<u32>, D::Error> {
    let value = Value::deserialize(from)?;
    let mode = match &value {
        Value::Null => return Ok(None),
        Value::String(octal) => u64::from_str_radix(octal, 8).ok(),
        number => number.as_u64(),
    };
    let mode = mode.ok_or_else(|| serde::de::Error::custom(format!("fileMode {value} is not a file mode")))?;
    Ok(Some((mode & 0o777) as u32))
}

/// The edits that a CRI container config cannot express.
#[derive(Debug, Default)]
pub(crate) struct OciEdits {
    pub(crate) hooks: Vec<Hook>,
    nodes: Vec<Node>,
}

impl OciEdits {
    /// Sets the mode and owner of the CDI device nodes. As in containerd, the owner defaults to the container's `uid` and
    /// `gid`, unless they are root's.
    pub(crate) fn set_ownership(&self, nodes: &mut [DeviceNode], uid: u32, gid: u32) {
        for node in nodes {
            if let Some(edit) = self.nodes.iter().rfind(|edit| edit.path == node.path) {
                node.mode = edit.file_mode.unwrap_or(node.mode);
                node.uid = edit.uid.unwrap_or(if uid == 0 { node.uid } else { uid });
                node.gid = edit.gid.unwrap_or(if gid == 0 { node.gid } else { gid });
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Mount {
    host_path: String,
    container_path: String,
    #[serde(default)]
    options: Vec<String>,
    #[serde(default)]
    r#type: String,
}

/// A CDI hook. Serialises as an OCI runtime spec hook.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Hook {
    #[serde(skip_serializing)]
    pub(crate) hook_name: String,
    path: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    args: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    env: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    timeout: Option<u32>,
}

/// Adds the devices that a device plugin names in the container's annotations. A pod's own annotations are not among them.
pub(crate) fn request_annotated(config: &mut v1::ContainerConfig) {
    let annotations = config.annotations.iter().filter(|(key, _)| is_cdi_annotation(key));
    let names = annotations.flat_map(|(_, list)| list.split(',')).map(str::trim);
    let names = names.filter(|name| !name.is_empty()).map(str::to_owned);
    config.cdi_devices.extend(names.map(|name| v1::CdiDevice { name }));
}

/// Applies the edits of a container's CDI devices to its config, and returns the remaining ones.
pub(crate) fn inject(config: &mut v1::ContainerConfig, folders: &[PathBuf]) -> Result<OciEdits, CdiError> {
    let names: BTreeSet<String> = config.cdi_devices.iter().map(|device| device.name.clone()).collect();
    let mut remaining = OciEdits::default();
    let mut used = BTreeSet::new();
    if names.is_empty() {
        return Ok(remaining);
    }
    let (files, damaged) = read_all(folders);
    for name in names {
        let refuse = |reason| CdiError {
            name: name.clone(),
            reason,
        };
        let found = files.iter().enumerate().rev().find_map(|(number, file)| {
            let own = name.strip_prefix(&file.kind)?.strip_prefix('=')?;
            Some((number, file.devices.iter().find(|device| device.name == own)?))
        });
        let (number, device) = found.ok_or_else(|| {
            let folders: Vec<_> = folders.iter().map(|folder| folder.display().to_string()).collect();
            refuse(format!(
                "not found in any spec file in {}{damaged}",
                folders.join(" or ")
            ))
        })?;
        // A spec file's common edits are applied once.
        let common = used.insert(number).then_some(&files[number].container_edits);
        for edits in common.into_iter().chain([&device.container_edits]) {
            edits.apply(config).map_err(refuse)?;
            remaining.hooks.extend_from_slice(&edits.hooks);
            remaining.nodes.extend_from_slice(&edits.device_nodes);
        }
    }
    Ok(remaining)
}

/// Returns the readable spec files, and a message that describes the unreadable ones.
fn read_all(folders: &[PathBuf]) -> (Vec<File>, String) {
    let (mut files, mut damaged) = (Vec::new(), Vec::new());
    for folder in folders {
        let paths = fs::read_dir(folder).into_iter().flatten().flatten();
        let paths: BTreeSet<PathBuf> = paths.map(|entry| entry.path()).collect();
        let is_meant = |path: &&PathBuf| path.extension().is_some_and(|end| end == "json" || end == "yaml");
        for path in paths.iter().filter(is_meant) {
            match read(path) {
                Ok(file) => files.push(file),
                Err(error) => damaged.push(format!("; failed to read {}: {error}", path.display())),
            }
        }
    }
    (files, damaged.concat())
}

fn read(path: &Path) -> Result<File, Box<dyn std::error::Error>> {
    let text = foundation::input::read_to_string(path, FILE_BYTES_MAX)?;
    Ok(engenho_yaml::config::from_str(&text)?)
}

impl Edits {
    fn apply(&self, config: &mut v1::ContainerConfig) -> Result<(), String> {
        let late = self.hooks.iter().map(|hook| &hook.hook_name);
        let late = late.filter(|name| !HOOKS.contains(&name.as_str()));
        let kinds = self.mounts.iter().map(|mount| &mount.r#type);
        let kinds = kinds.filter(|kind| !matches!(kind.as_str(), "" | "bind" | "none"));
        if let Some(lacking) = self.others.keys().chain(late).chain(kinds).next() {
            return Err(format!(
                "requires `{lacking}`, which the embedded runtime does not support: use containerd on this node"
            ));
        }
        // Permissions without a known letter, such as `none`, would otherwise grant everything.
        let mut permissions = self.device_nodes.iter().map(|node| &node.permissions);
        if let Some(unknown) = permissions.find(|letters| letters.chars().any(|letter| !"rwm".contains(letter))) {
            return Err(format!(
                "has the unsupported permissions `{unknown}`: use the letters r, w and m"
            ));
        }
        for pair in &self.env {
            let (key, value) = pair
                .split_once('=')
                .ok_or(format!("has an environment variable without a value: {pair}"))?;
            config.envs.push(v1::KeyValue {
                key: key.to_owned(),
                value: value.to_owned().into(),
            });
        }
        config.devices.extend(self.device_nodes.iter().map(|node| v1::Device {
            container_path: node.path.clone(),
            host_path: node.host_path.clone().unwrap_or_else(|| node.path.clone()),
            permissions: node.permissions.clone(),
        }));
        for mount in &self.mounts {
            // A missing source would be created as a directory where a library is expected.
            if !Path::new(&mount.host_path).exists() {
                return Err(format!(
                    "requires {}, which does not exist on this node",
                    mount.host_path
                ));
            }
            config.mounts.push(v1::Mount {
                container_path: mount.container_path.clone(),
                host_path: mount.host_path.clone(),
                readonly: mount.options.iter().any(|option| option == "ro"),
                ..v1::Mount::default()
            });
        }
        let security = config
            .linux
            .get_or_insert_default()
            .security_context
            .get_or_insert_default();
        let groups = self.additional_gids.iter().filter(|group| **group != 0);
        security
            .supplemental_groups
            .extend(groups.map(|group| i64::from(*group)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GPUS: &str = "
cdiVersion: 0.7.0
kind: example.com/gpu
containerEdits:
  env: [DRIVER=1]
  mounts: [{hostPath: /etc, containerPath: /driver, options: [ro, bind]}]
  hooks: [{hookName: createContainer, path: /bin/true}]
devices:
- {name: a, containerEdits: {deviceNodes: [{path: /dev/a, hostPath: /dev/null}], additionalGids: [0, 44]}}
- {name: b, containerEdits: {deviceNodes: [{path: /dev/zero, permissions: r}]}}
- name: owned
  containerEdits:
    deviceNodes: [{path: /dev/a, fileMode: 0640, uid: 0, gid: 44}, {path: /dev/b, fileMode: 8576}, {path: /dev/c}]
- {name: closed, containerEdits: {deviceNodes: [{path: /dev/zero, permissions: none}]}}
- {name: cached, containerEdits: {intelRdt: {closID: x}}}
- {name: late, containerEdits: {hooks: [{hookName: poststop, path: /bin/true}]}}
- {name: old, containerEdits: {mounts: [{hostPath: /no/such.so, containerPath: /a.so}]}}
";

    #[test]
    fn device_plugin_can_name_devices_in_annotations() {
        let mut config = v1::ContainerConfig::default();
        for (key, list) in [
            ("cdi.k8s.io/plugin_1", "a.io/gpu=0, a.io/gpu=1"),
            ("other", "a.io/gpu=2"),
        ] {
            config.annotations.insert(key.to_owned(), list.to_owned());
        }
        request_annotated(&mut config);
        let names = Vec::from_iter(config.cdi_devices.into_iter().map(|device| device.name));
        assert_eq!(names, ["a.io/gpu=0", "a.io/gpu=1"]);
    }

    fn given(names: &[&str]) -> Result<(v1::ContainerConfig, OciEdits), String> {
        let dir = tempfile::tempdir().unwrap();
        let folders = ["etc", "run"].map(|name| dir.path().join(name));
        let stale = r#"{"kind": "example.com/gpu", "devices": [{"name": "a", "containerEdits": {"env": ["OLD=1"]}}]}"#;
        for (folder, name, text) in [(0, "a.json", stale), (0, "b.yaml", "{"), (1, "a.yaml", GPUS)] {
            fs::create_dir_all(&folders[folder]).unwrap();
            fs::write(folders[folder].join(name), text).unwrap();
        }
        let names = names.iter().map(|name| format!("example.com/gpu={name}"));
        let mut config = v1::ContainerConfig {
            cdi_devices: names.map(|name| v1::CdiDevice { name }).collect(),
            ..Default::default()
        };
        let edits = inject(&mut config, &folders).map_err(|error| error.to_string())?;
        Ok((config, edits))
    }

    #[test]
    fn common_edits_are_applied_once() {
        let (config, OciEdits { hooks, .. }) = given(&["a", "b", "a"]).unwrap();
        let sources: Vec<_> = config.devices.iter().map(|device| &device.host_path).collect();
        assert_eq!(sources, ["/dev/null", "/dev/zero"]);
        let variables: Vec<_> = config.envs.iter().map(|pair| &pair.key).collect();
        assert_eq!(variables, ["DRIVER"]);
        assert!(matches!(&config.mounts[..], [mount] if mount.readonly));
        assert_eq!(crate::spec::security(&config).supplemental_groups, [44]);
        assert_eq!(serde_json::to_string(&hooks).unwrap(), r#"[{"path":"/bin/true"}]"#);
    }

    #[test]
    fn injection_errors_name_the_cause() {
        for (name, told) in [
            ("c", "b.yaml: "),
            ("cached", "requires `intelRdt`"),
            ("closed", "permissions `none`"),
            ("late", "requires `poststop`"),
            ("old", "requires /no/such.so"),
        ] {
            let error = given(&[name]).unwrap_err();
            assert!(error.contains(told), "{error}");
        }
    }

    #[test]
    fn device_nodes_get_the_owner_and_mode_of_the_spec() {
        let (_, edits) = given(&["owned"]).unwrap();
        let owned = |uid, gid| {
            let mut nodes = ["/dev/a", "/dev/b", "/dev/c", "/dev/other"].map(|path| DeviceNode {
                source: path.to_owned(),
                path: path.to_owned(),
                rule: crate::cgroup::devices::EVERYTHING,
                mode: 0o666,
                uid: 1,
                gid: 2,
            });
            edits.set_ownership(&mut nodes, uid, gid);
            nodes.map(|node| (node.mode, node.uid, node.gid))
        };
        assert_eq!(
            owned(7, 8),
            [(0o640, 0, 44), (0o600, 7, 8), (0o666, 7, 8), (0o666, 1, 2)]
        );
        assert_eq!(owned(0, 0)[2], (0o666, 1, 2));
    }
}
