//! Parsing of a CNI invocation: environment variables, and the network configuration on stdin.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::PathBuf;

use serde::Deserialize;
use serde_json::{Map, Value};

use super::VERSIONS;
use super::result::CniError;
use crate::attachment::{Attachment, check_id};
use crate::bandwidth::Bandwidth;
use crate::capabilities::{BandwidthEntry, PortMappingEntry};
use crate::options::interface_name;

/// Maximum size of the configuration, in bytes. It includes all port mappings and the previous plugin's result.
const CONFIGURATION_BYTES_MAX: u64 = 4 << 20;

/// A CNI operation (`CNI_COMMAND`).
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Command {
    /// Attach a pod.
    Add(Box<Attachment>, Bandwidth),
    /// Detach a pod.
    Del { id: String, interface: String },
    /// Verify a pod's attachment.
    Check {
        id: String,
        interface: String,
        netns: PathBuf,
    },
    /// Report whether pods can be attached.
    Status,
    /// Detach all attachments except these pairs of sandbox ID and interface name.
    Gc(Vec<(String, String)>),
    /// Report the supported versions of the specification.
    Version,
}

/// A parsed CNI invocation.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Request {
    pub command: Command,
    /// The CNI version that the result must follow.
    pub version: String,
    /// The plugin's `type`.
    pub kind: String,
    /// State directory shared with the daemon.
    pub state_dir: Option<PathBuf>,
    /// `prevResult`: the result of the previous plugin in the chain.
    pub previous: Option<Value>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct RuntimeConfig {
    port_mappings: Option<Vec<PortMappingEntry>>,
    bandwidth: Option<BandwidthEntry>,
}

#[derive(Debug, Deserialize)]
struct ValidAttachment {
    #[serde(rename = "containerID")]
    container_id: String,
    ifname: String,
}

impl Request {
    /// Parses and validates an invocation. Errors use the codes of the specification.
    pub(crate) fn read(stdin: impl Read, environment: impl Fn(&str) -> Option<String>) -> Result<Self, CniError> {
        let command = environment("CNI_COMMAND").unwrap_or_default();
        let mut text = Vec::new();
        let read = stdin.take(CONFIGURATION_BYTES_MAX + 1).read_to_end(&mut text);
        read.map_err(|error| CniError::new(CniError::IO, "failed to read the configuration", error.to_string()))?;
        if text.len() as u64 > CONFIGURATION_BYTES_MAX {
            return Err(CniError::new(
                CniError::IO,
                "configuration is too large",
                "the limit is 4 MiB",
            ));
        }
        if command == "VERSION" {
            let configuration: Value = serde_json::from_slice(&text).unwrap_or_default();
            let version = configuration["cniVersion"]
                .as_str()
                .unwrap_or(VERSIONS[VERSIONS.len() - 1]);
            return Ok(Self {
                command: Command::Version,
                version: version.to_owned(),
                kind: String::new(),
                state_dir: None,
                previous: None,
            });
        }
        let configuration: Map<String, Value> = parse("configuration", serde_json::from_slice(&text))?;
        let text = |key: &str| configuration.get(key).and_then(Value::as_str).unwrap_or_default();
        let version = text("cniVersion").to_owned();
        let command = read_command(&command, &configuration, &environment);
        let request = command.and_then(|command| {
            check(&version, text("name"), &command)?;
            Ok(Self {
                command,
                version: version.clone(),
                kind: text("type").to_owned(),
                state_dir: Some(PathBuf::from(text("stateDir"))).filter(|dir| dir.is_absolute()),
                previous: configuration
                    .get("prevResult")
                    .filter(|result| !result.is_null())
                    .cloned(),
            })
        });
        request.map_err(|refusal| refusal.version(&version))
    }
}

fn parse<T>(what: &str, parsed: serde_json::Result<T>) -> Result<T, CniError> {
    parsed.map_err(|error| CniError::new(CniError::DECODE, format!("failed to decode {what}"), error.to_string()))
}

fn check(version: &str, name: &str, command: &Command) -> Result<(), CniError> {
    let since = match command {
        Command::Check { .. } => "0.4.0",
        Command::Status | Command::Gc(_) => "1.1.0",
        _ => VERSIONS[0],
    };
    let position = |version: &str| VERSIONS.iter().position(|known| *known == version);
    if position(version) < position(since) {
        let why = format!("the configuration has version {version:?}; this command requires {since} to 1.1.0");
        return Err(CniError::new(CniError::VERSION, "incompatible CNI versions", why));
    }
    match check_id(name) {
        Ok(()) => Ok(()),
        Err(_) => Err(CniError::new(
            CniError::CONFIGURATION,
            "invalid network name",
            format!("{name:?}"),
        )),
    }
}

fn read_command(
    command: &str,
    configuration: &Map<String, Value>,
    environment: &impl Fn(&str) -> Option<String>,
) -> Result<Command, CniError> {
    let required = |name: &str| match environment(name).filter(|value| !value.is_empty()) {
        Some(value) => Ok(value),
        None => Err(CniError::new(
            CniError::ENVIRONMENT,
            format!("missing variable {name}"),
            "",
        )),
    };
    let wrong = |name: &'static str| {
        move |error: crate::Error| CniError::new(CniError::ENVIRONMENT, format!("invalid {name}"), error.to_string())
    };
    let sandbox = || {
        let (id, interface) = (required("CNI_CONTAINERID")?, required("CNI_IFNAME")?);
        check_id(&id).map_err(wrong("CNI_CONTAINERID"))?;
        interface_name("interface name", &interface).map_err(wrong("CNI_IFNAME"))?;
        Ok((id, interface))
    };
    match command {
        "ADD" => {
            let (id, interface) = sandbox()?;
            let netns = PathBuf::from(required("CNI_NETNS")?);
            let text = environment("CNI_ARGS").unwrap_or_default();
            let arguments = arguments(&text);
            let argument = |key: &str| arguments.get(key).cloned().unwrap_or_default();
            let runtime = configuration.get("runtimeConfig").filter(|config| !config.is_null());
            let runtime: RuntimeConfig = match runtime {
                Some(config) => parse("runtimeConfig", RuntimeConfig::deserialize(config))?,
                None => RuntimeConfig::default(),
            };
            let mut ports = Vec::new();
            for port in runtime.port_mappings.unwrap_or_default() {
                ports.extend(port.read()?);
            }
            let pod = Attachment {
                id,
                netns,
                interface,
                namespace: argument("K8S_POD_NAMESPACE"),
                name: argument("K8S_POD_NAME"),
                uid: argument("K8S_POD_UID"),
                ports,
                annotations: BTreeMap::new(),
            };
            Ok(Command::Add(
                Box::new(pod),
                runtime.bandwidth.unwrap_or_default().into(),
            ))
        }
        "DEL" => sandbox().map(|(id, interface)| Command::Del { id, interface }),
        "CHECK" => {
            let (id, interface) = sandbox()?;
            let netns = PathBuf::from(required("CNI_NETNS")?);
            Ok(Command::Check { id, interface, netns })
        }
        "STATUS" => Ok(Command::Status),
        "GC" => {
            // The second key is from an earlier revision of the specification. `null` means an empty list.
            let keys = ["cni.dev/valid-attachments", "cni.dev/attachments"];
            let Some(valid) = keys.into_iter().find_map(|key| configuration.get(key)) else {
                let why = "without it, GC would detach every pod";
                return Err(CniError::new(
                    CniError::CONFIGURATION,
                    "missing field cni.dev/valid-attachments",
                    why,
                ));
            };
            let valid: Option<Vec<ValidAttachment>> = parse("cni.dev/valid-attachments", Option::deserialize(valid))?;
            let valid = valid.unwrap_or_default().into_iter();
            Ok(Command::Gc(
                valid.map(|valid| (valid.container_id, valid.ifname)).collect(),
            ))
        }
        "" => Err(CniError::new(CniError::ENVIRONMENT, "missing variable CNI_COMMAND", "")),
        other => Err(CniError::new(
            CniError::ENVIRONMENT,
            "invalid CNI_COMMAND",
            format!("{other:?}"),
        )),
    }
}

/// Parses `CNI_ARGS`, such as `A=1;B=2`.
fn arguments(text: &str) -> BTreeMap<&str, String> {
    let pairs = text.split(';').filter_map(|pair| pair.split_once('='));
    pairs.map(|(key, value)| (key, value.to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(command: &str, configuration: Value) -> Result<Request, CniError> {
        let environment = |name: &str| match name {
            "CNI_COMMAND" => Some(command.to_owned()),
            "CNI_CONTAINERID" => Some("a1".to_owned()),
            "CNI_NETNS" => Some("/run/netns/x".to_owned()),
            "CNI_IFNAME" => Some("eth0".to_owned()),
            "CNI_ARGS" => Some("IgnoreUnknown=1;K8S_POD_NAMESPACE=default;K8S_POD_NAME=web".to_owned()),
            _ => None,
        };
        Request::read(configuration.to_string().as_bytes(), environment)
    }

    #[test]
    fn add_parses_port_mappings_and_bandwidth() {
        let configuration = json!({
            "cniVersion": "0.4.0", "name": "n", "type": "engenho", "stateDir": "/run/x",
            "runtimeConfig": {
                "portMappings": [{"HostPort": 80, "ContainerPort": 8080, "Protocol": "udp", "HostIP": ""}],
                "bandwidth": {"EgressRate": 8000, "EgressBurst": 4294967295_u32},
                "dns": {"Servers": null},
            },
        });
        let Command::Add(pod, bandwidth) = read("ADD", configuration).unwrap().command else {
            panic!("no ADD");
        };
        assert_eq!(
            (pod.namespace.as_str(), pod.name.as_str(), pod.uid.as_str()),
            ("default", "web", "")
        );
        assert_eq!((pod.ports.len(), pod.ports[0].host_port), (1, 80));
        assert_eq!((bandwidth.ingress, bandwidth.egress.unwrap().rate), (None, 1000));
        let nothing = json!({"cniVersion": "1.0.0", "name": "n", "runtimeConfig": {"portMappings": null}});
        assert!(read("ADD", nothing).is_ok());
    }

    #[test]
    fn gc_requires_a_list_of_valid_attachments() {
        let with = |key: &str, value: Value| json!({"cniVersion": "1.1.0", "name": "n", key: value});
        let one = json!([{"containerID": "a", "ifname": "eth0"}]);
        let both = json!({
            "cniVersion": "1.1.0", "name": "n", "cni.dev/valid-attachments": one, "cni.dev/attachments": one,
        });
        let kept = Command::Gc(vec![("a".to_owned(), "eth0".to_owned())]);
        assert_eq!(read("GC", both).unwrap().command, kept);
        assert_eq!(
            read("GC", with("cni.dev/valid-attachments", Value::Null))
                .unwrap()
                .command,
            Command::Gc(Vec::new())
        );
        assert!(read("GC", with("other", one)).is_err());
        assert!(
            read(
                "GC",
                json!({"cniVersion": "1.0.0", "name": "n", "cni.dev/attachments": []})
            )
            .is_err()
        );
    }
}
