//! The ConfigMap `kube-system/kube-dns`: forwarders, stub domains and host records. Pure.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use hickory_server::proto::rr::{Name, Record, RecordType};

use crate::corefile::{HostTable, host_line, name, server};

/// TTL of host records, in seconds.
const TTL: u32 = 30;
const DOMAINS_MAX: usize = 256;

/// Settings for names outside the cluster domain.
#[derive(Debug, Clone, Default)]
pub(crate) struct Custom {
    /// Servers by domain. The root holds `upstreamNameservers`. A domain whose servers are invalid has none, and fails.
    pub forwarders: BTreeMap<Name, Vec<SocketAddr>>,
    hosts: HostTable,
}

fn servers(texts: &[String]) -> Result<Vec<SocketAddr>, String> {
    texts.iter().map(|text| server(text)).collect()
}

impl Custom {
    /// Parses the ConfigMap's data. Also returns the validation errors.
    pub(crate) fn parse(data: &BTreeMap<String, String>) -> (Self, Vec<String>) {
        let (mut custom, mut errors) = (Self::default(), Vec::new());
        for (key, text) in data.iter().filter(|(_, text)| !text.trim().is_empty()) {
            let read = match key.as_str() {
                "upstreamNameservers" => custom.read_upstreams(text),
                "stubDomains" => custom.read_stubs(text),
                "hosts" => custom.read_hosts(text),
                _ => Err("unknown key; use upstreamNameservers, stubDomains or hosts".to_owned()),
            };
            errors.extend(read.err().map(|error| format!("{key}: {error}")));
        }
        (custom, errors)
    }

    fn forward(&mut self, domain: Name, servers: Result<Vec<SocketAddr>, String>) -> Result<(), String> {
        let is_failing = self.forwarders.get(&domain).is_some_and(Vec::is_empty);
        if !is_failing {
            self.forwarders.insert(domain, servers.clone().unwrap_or_default());
        }
        servers.map(drop)
    }

    fn read_upstreams(&mut self, json: &str) -> Result<(), String> {
        let texts = serde_json::from_str::<Vec<String>>(json).map_err(|error| format!("not a JSON list: {error}"));
        match texts.and_then(|texts| servers(&texts)) {
            Ok(none) if none.is_empty() => Ok(()),
            found => self.forward(Name::root(), found),
        }
    }

    fn read_stubs(&mut self, json: &str) -> Result<(), String> {
        let stubs = match serde_json::from_str::<BTreeMap<String, Vec<String>>>(json) {
            Ok(stubs) if stubs.len() <= DOMAINS_MAX => stubs,
            Ok(_) => return self.forward(Name::root(), Err(format!("more than {DOMAINS_MAX} domains"))),
            Err(error) => return self.forward(Name::root(), Err(format!("not a JSON object of lists: {error}"))),
        };
        let mut result = Ok(());
        for (domain, texts) in &stubs {
            result = result.and(match name(domain) {
                Ok(domain) => self.forward(domain, servers(texts)),
                Err(error) => self.forward(Name::root(), Err(error)),
            });
        }
        result
    }

    /// Reads every valid line, and returns the first error.
    fn read_hosts(&mut self, text: &str) -> Result<(), String> {
        let mut result = Ok(());
        for line in text.lines() {
            result = result.and(self.read_host(line));
        }
        result
    }

    /// Reads a line of hosts(5).
    fn read_host(&mut self, line: &str) -> Result<(), String> {
        if let Some((address, names)) = host_line(line)? {
            for (at, host) in names.into_iter().enumerate() {
                self.hosts.add(address, host, at == 0);
            }
        }
        Ok(())
    }

    /// Returns the records of a name that `hosts` lists. Such a name is never forwarded, whatever the type.
    pub(crate) fn host_records(&self, name: &Name, kind: RecordType) -> Option<Vec<Record>> {
        self.hosts.records(name, kind, TTL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(data: &[(&str, &str)]) -> (Custom, Vec<String>) {
        Custom::parse(
            &data
                .iter()
                .map(|(key, text)| (key.to_string(), text.to_string()))
                .collect(),
        )
    }

    #[test]
    fn hosts_answer_forward_and_reverse_in_any_case() {
        let (custom, errors) = parse(&[("hosts", "# the NAS\r\n192.0.2.5\tnas.home  nas.lan # two names\r\n\r\n")]);
        assert_eq!(errors, [""; 0]);
        let ask = |text, kind| {
            let records = custom.host_records(&name(text).unwrap(), kind)?;
            Some(records.iter().map(|record| record.data.to_string()).collect::<String>())
        };
        assert_eq!(ask("NAS.lan", RecordType::A).unwrap(), "192.0.2.5");
        assert_eq!(ask("5.2.0.192.in-addr.arpa", RecordType::PTR).unwrap(), "nas.home.");
        assert_eq!(ask("nas.home", RecordType::AAAA).unwrap(), "");
        assert_eq!(ask("other.home", RecordType::A), None);
    }

    #[test]
    fn errors_name_their_configmap_key() {
        let (_, errors) = parse(&[
            ("stubDomains", r#"{"corp": ["ns1"]}"#),
            ("Corefile", "x"),
            ("hosts", "nas 1.2.3.4"),
        ]);
        assert_eq!(errors.len(), 3);
        assert_eq!(errors[2], r#"stubDomains: "ns1" is neither IP nor IP:PORT"#);
    }
}
