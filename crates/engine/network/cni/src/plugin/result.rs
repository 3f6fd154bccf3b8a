//! CNI results and errors, as the specification defines them.

use std::path::Path;

use serde_json::{Value, json};

use crate::attachment::Attachment;
use crate::error::Error;
use crate::names::mac_text;
use crate::pods::PodInterface;
use crate::settings::Settings;

/// A CNI error result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct CniError {
    version: String,
    code: u32,
    message: String,
    details: String,
}

impl CniError {
    /// The configuration's CNI version is unsupported, or lacks the command.
    pub(crate) const VERSION: u32 = 1;
    /// The network namespace does not exist. No cleanup is needed.
    pub(crate) const CONTAINER: u32 = 3;
    /// An environment variable is missing or invalid.
    pub(crate) const ENVIRONMENT: u32 = 4;
    /// I/O failure.
    pub(crate) const IO: u32 = 5;
    /// The configuration is not JSON, or has the wrong structure.
    pub(crate) const DECODE: u32 = 6;
    /// The network configuration is invalid.
    pub(crate) const CONFIGURATION: u32 = 7;
    /// Transient failure; try again later.
    pub(crate) const LATER: u32 = 11;
    /// The plugin cannot serve `ADD` requests.
    pub(crate) const UNAVAILABLE: u32 = 50;
    /// The first plugin-specific code. Here it means that a kernel operation failed.
    pub(crate) const KERNEL: u32 = 100;

    pub(crate) fn new(code: u32, message: impl Into<String>, details: impl Into<String>) -> Self {
        Self {
            version: String::new(),
            code,
            message: message.into(),
            details: details.into(),
        }
    }

    /// Sets the `cniVersion` of the error.
    pub(crate) fn version(mut self, version: &str) -> Self {
        version.clone_into(&mut self.version);
        self
    }

    pub(crate) fn json(&self) -> Value {
        let version = if self.version.is_empty() {
            "1.1.0"
        } else {
            &self.version
        };
        json!({"cniVersion": version, "code": self.code, "msg": self.message, "details": self.details})
    }
}

impl From<Error> for CniError {
    fn from(error: Error) -> Self {
        let (code, message) = match &error {
            Error::NotReady(_) | Error::Busy { .. } | Error::Exhausted { .. } => (Self::LATER, "try again later"),
            Error::Invalid { .. } => (Self::CONFIGURATION, "invalid configuration"),
            Error::Namespace { .. } => (Self::CONTAINER, "no such network namespace"),
            Error::File { .. } | Error::Content { .. } => (Self::IO, "failed to read or write a file"),
            Error::Damaged(_) => (Self::KERNEL, "the pod's network is not in the expected state"),
            _ => (Self::KERNEL, "failed to configure the pod's network"),
        };
        Self::new(code, message, error.to_string())
    }
}

/// Builds the result of `ADD`.
pub(super) fn added(version: &str, settings: &Settings, pod: &Attachment, given: &PodInterface) -> Value {
    let mut inside = json!({"name": pod.interface, "mac": mac_text(&given.pod_mac), "sandbox": pod.netns});
    if version == "1.1.0" {
        inside["mtu"] = json!(settings.mtu);
    }
    let interfaces = json!([
        {"name": given.bridge.name, "mac": mac_text(&given.bridge.mac)},
        {"name": given.port, "mac": mac_text(&given.port_mac)},
        inside,
    ]);
    let addresses = given.addresses.iter().map(|(address, gateway)| {
        let length = if address.is_ipv4() { 32 } else { 128 };
        ip(version, &format!("{address}/{length}"), Some(gateway.to_string()), 2)
    });
    let routes = given.addresses.iter().map(|(address, gateway)| {
        let everywhere = if address.is_ipv4() { "0.0.0.0/0" } else { "::/0" };
        json!({"dst": everywhere, "gw": gateway})
    });
    let (addresses, routes): (Vec<Value>, Vec<Value>) = (addresses.collect(), routes.collect());
    json!({"cniVersion": version, "interfaces": interfaces, "ips": addresses, "routes": routes, "dns": {}})
}

/// Builds the result of the `loopback` plugin.
pub(super) fn loopback(version: &str, netns: &Path) -> Value {
    let interface = json!({"name": "lo", "mac": "00:00:00:00:00:00", "sandbox": netns});
    let addresses = [ip(version, "127.0.0.1/8", None, 0), ip(version, "::1/128", None, 0)];
    json!({"cniVersion": version, "interfaces": [interface], "ips": addresses, "dns": {}})
}

fn ip(version: &str, address: &str, gateway: Option<String>, interface: u32) -> Value {
    let mut ip = json!({"address": address, "interface": interface});
    if let Some(gateway) = gateway {
        ip["gateway"] = gateway.into();
    }
    // Up to version 0.4.0, each IP also states its family.
    if version.starts_with("0.") {
        ip["version"] = if address.contains(':') { "6" } else { "4" }.into();
    }
    ip
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kernel::Link;

    #[test]
    fn result_format_follows_the_requested_version() {
        let settings = Settings {
            bridge: "engenho0".to_owned(),
            bridge_mac: [2; 6],
            ranges: vec!["10.1.0.0/24".parse().unwrap()],
            mtu: 1450,
        };
        let pod = Attachment {
            id: "a".to_owned(),
            netns: "/run/netns/a".into(),
            interface: "eth0".to_owned(),
            namespace: String::new(),
            name: String::new(),
            uid: String::new(),
            ports: Vec::new(),
            annotations: Default::default(),
        };
        let given = PodInterface {
            bridge: Link {
                name: "engenho0".to_owned(),
                mac: vec![2; 6],
                ..Link::default()
            },
            port: "pod1".to_owned(),
            port_mac: [4; 6],
            pod_mac: [6; 6],
            addresses: vec![("10.1.0.2".parse().unwrap(), "10.1.0.1".parse().unwrap())],
        };
        let new = added("1.1.0", &settings, &pod, &given);
        let expected = json!({
            "cniVersion": "1.1.0",
            "interfaces": [
                {"name": "engenho0", "mac": "02:02:02:02:02:02"},
                {"name": "pod1", "mac": "04:04:04:04:04:04"},
                {"name": "eth0", "mac": "06:06:06:06:06:06", "mtu": 1450, "sandbox": "/run/netns/a"},
            ],
            "ips": [{"address": "10.1.0.2/32", "gateway": "10.1.0.1", "interface": 2}],
            "routes": [{"dst": "0.0.0.0/0", "gw": "10.1.0.1"}],
            "dns": {},
        });
        assert_eq!(new, expected);
        let old = added("0.4.0", &settings, &pod, &given);
        assert_eq!(
            (&old["ips"][0]["version"], &old["interfaces"][2]["mtu"]),
            (&json!("4"), &Value::Null)
        );
    }
}
