//! CNI capability arguments in `runtimeConfig`: `portMappings` and `bandwidth`, as the CNI conventions define them.

use serde::{Deserialize, Serialize};

use crate::attachment::PortMapping;
use crate::bandwidth::{Bandwidth, Limit};
use crate::error::Error;

/// An entry of the `portMappings` capability. Some runtimes capitalise the field names.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortMappingEntry {
    #[serde(rename = "hostPort", alias = "HostPort", default)]
    host_port: u16,
    #[serde(rename = "containerPort", alias = "ContainerPort")]
    container_port: u16,
    #[serde(rename = "protocol", alias = "Protocol", default)]
    protocol: String,
    #[serde(
        rename = "hostIP",
        alias = "HostIP",
        default,
        skip_serializing_if = "String::is_empty"
    )]
    host_ip: String,
}

/// The `bandwidth` capability. Rates are in bits per second and bursts in bits. 0 means unlimited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BandwidthEntry {
    #[serde(rename = "ingressRate", alias = "IngressRate")]
    ingress_rate: u64,
    #[serde(rename = "ingressBurst", alias = "IngressBurst")]
    ingress_burst: u64,
    #[serde(rename = "egressRate", alias = "EgressRate")]
    egress_rate: u64,
    #[serde(rename = "egressBurst", alias = "EgressBurst")]
    egress_burst: u64,
}

impl PortMappingEntry {
    /// Converts the entry to a port mapping. Returns `None` if it has no host port.
    pub(crate) fn read(self) -> Result<Option<PortMapping>, Error> {
        if self.host_port == 0 {
            return Ok(None);
        }
        let protocol = match self.protocol.as_str() {
            "" => engenho_nft::Protocol::Tcp,
            text => text
                .parse()
                .map_err(|_| Error::invalid("port protocol", text, "must be tcp, udp or sctp"))?,
        };
        let host_ip = match self.host_ip.as_str() {
            "" => None,
            text => {
                let address = text
                    .parse::<std::net::IpAddr>()
                    .map_err(|_| Error::invalid("hostIP", text, "not an IP address"))?;
                Some(address)
            }
        };
        Ok(Some(PortMapping {
            host_ip,
            host_port: self.host_port,
            protocol,
            container_port: self.container_port,
        }))
    }
}

impl From<&PortMapping> for PortMappingEntry {
    fn from(port: &PortMapping) -> Self {
        Self {
            host_port: port.host_port,
            container_port: port.container_port,
            protocol: port.protocol.to_string().to_lowercase(),
            host_ip: port.host_ip.map(|address| address.to_string()).unwrap_or_default(),
        }
    }
}

impl From<BandwidthEntry> for Bandwidth {
    fn from(rates: BandwidthEntry) -> Self {
        let limit = |rate: u64, burst: u64| (rate > 0).then(|| Limit::new(rate, Some(burst)));
        Self {
            ingress: limit(rates.ingress_rate, rates.ingress_burst),
            egress: limit(rates.egress_rate, rates.egress_burst),
        }
    }
}

impl From<Bandwidth> for BandwidthEntry {
    fn from(bandwidth: Bandwidth) -> Self {
        let rate = |limit: Option<Limit>| limit.map_or(0, |limit| limit.rate.saturating_mul(8));
        let burst = |limit: Option<Limit>| limit.map_or(0, |limit| u64::from(limit.burst) * 8);
        Self {
            ingress_rate: rate(bandwidth.ingress),
            ingress_burst: burst(bandwidth.ingress),
            egress_rate: rate(bandwidth.egress),
            egress_burst: burst(bandwidth.egress),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn capitalised_field_names_are_accepted() {
        let small = r#"[{"hostPort": 8080, "containerPort": 80, "protocol": "tcp"}]"#;
        let capital = r#"[{"HostPort": 8080, "ContainerPort": 80, "Protocol": "TCP", "HostIP": ""}]"#;
        let read = |text: &str| {
            let ports: Vec<PortMappingEntry> = serde_json::from_str(text).unwrap();
            ports.into_iter().map(|port| port.read().unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(read(small), read(capital));
        let port = read(small)[0].unwrap();
        assert_eq!(PortMappingEntry::from(&port).read().unwrap(), Some(port));
        assert_eq!(read(r#"[{"HostPort": 0, "ContainerPort": 80}]"#), [None]);
        let rates: BandwidthEntry =
            serde_json::from_str(r#"{"IngressRate": 8000000, "IngressBurst": 4294967295}"#).unwrap();
        let bandwidth = Bandwidth::from(rates);
        assert_eq!((bandwidth.ingress.unwrap().rate, bandwidth.egress), (1_000_000, None));
        assert_eq!(Bandwidth::from(BandwidthEntry::from(bandwidth)), bandwidth);
    }

    #[test]
    fn invalid_port_mapping_error_names_the_value() {
        for (field, value) in [("hostIP", "10.0.0"), ("protocol", "icmp")] {
            let text = format!(r#"{{"hostPort": 1, "containerPort": 2, "{field}": "{value}"}}"#);
            let error = serde_json::from_str::<PortMappingEntry>(&text)
                .unwrap()
                .read()
                .unwrap_err()
                .to_string();
            assert!(error.contains(value), "{error}");
        }
    }
}
