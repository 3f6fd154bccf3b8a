//! Host records, and CoreDNS's plugin `hosts`.

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_server::proto::rr::rdata::PTR;
use hickory_server::proto::rr::{Name, RData, Record, RecordType};

use super::syntax::Directive;
use super::words::{Zones, name};

/// Address and PTR records by name.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostTable(BTreeMap<Name, Vec<RData>>);

impl HostTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn add(&mut self, address: IpAddr, host: Name, with_reverse: bool) {
        let reverse = with_reverse.then(|| (address.into(), RData::PTR(PTR(host.clone()))));
        for (name, data) in reverse.into_iter().chain([(host, address.into())]) {
            let known = self.0.entry(name).or_default();
            if !known.contains(&data) {
                known.push(data);
            }
        }
    }

    /// Returns the records of a listed name, which may have none of the type.
    pub(crate) fn records(&self, name: &Name, kind: RecordType, ttl: u32) -> Option<Vec<Record>> {
        Some(Self::select(self.0.get(name)?, name, kind, ttl))
    }

    /// Like [`Self::records`], for a name that an entry `*.PARENT` covers.
    fn wildcard_records(&self, name: &Name, kind: RecordType, ttl: u32) -> Option<Vec<Record>> {
        Some(Self::select(
            self.0.get(&name.clone().into_wildcard())?,
            name,
            kind,
            ttl,
        ))
    }

    fn select(all: &[RData], name: &Name, kind: RecordType, ttl: u32) -> Vec<Record> {
        let wanted = all.iter().filter(|data| data.record_type() == kind);
        Vec::from_iter(wanted.map(|data| Record::from_rdata(name.clone(), ttl, data.clone())))
    }
}

/// Parses a line of hosts(5). Returns `None` if it is blank.
pub(crate) fn host_line(line: &str) -> Result<Option<(IpAddr, Vec<Name>)>, String> {
    let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
    let Some(address) = words.next() else { return Ok(None) };
    let address = address
        .parse()
        .map_err(|_| format!("{address:?} is not an IP address"))?;
    Ok(Some((address, words.map(name).collect::<Result<_, _>>()?)))
}

#[derive(Debug, Clone)]
pub(super) struct Hosts {
    zones: Zones,
    pub table: HostTable,
    /// True if it reads k3s's `NodeHosts`, which stands for the cluster's Nodes.
    has_nodes: bool,
    fallthrough: Zones,
    ttl: u32,
}

impl Hosts {
    /// Parses the directive. `file` is the content of the file that it names. Also returns the errors of the entries
    /// that were left out.
    pub(crate) fn parse(directive: &Directive, file: &str, server: &Zones) -> Result<(Self, Vec<String>), String> {
        let words = directive.words();
        let mut hosts = Self {
            zones: Zones::parse(words.get(2..).unwrap_or_default(), server)?,
            table: HostTable::default(),
            has_nodes: words.get(1).is_some_and(|path| path.ends_with("/NodeHosts")),
            fallthrough: Zones::default(),
            ttl: 3600,
        };
        let (mut lines, mut with_reverse) = (Vec::from_iter(file.lines().map(str::to_owned)), true);
        for option in directive.options() {
            match option.words().as_slice() {
                ["fallthrough", zones @ ..] => hosts.fallthrough = Zones::parse(zones, &Zones::everything())?,
                ["no_reverse"] => with_reverse = false,
                ["ttl", ttl] => hosts.ttl = ttl.parse().map_err(|_| format!("{ttl:?} is not a number"))?,
                ["reload", _] => {}
                entry => lines.push(entry.join(" ")),
            }
        }
        let mut errors = Vec::new();
        for line in lines {
            match host_line(&line) {
                Ok(Some((address, names))) => {
                    for host in names.into_iter().filter(|host| hosts.zones.has(host)) {
                        let with_reverse = with_reverse && !host.is_wildcard();
                        hosts.table.add(address, host, with_reverse);
                    }
                }
                Ok(None) => {}
                Err(error) => errors.push(error),
            }
        }
        Ok((hosts, errors))
    }

    pub(crate) fn records(&self, name: &Name, kind: RecordType, nodes: &HostTable) -> Option<Vec<Record>> {
        let is_in_zone = self.zones.has(name);
        let has_nodes = self.has_nodes && (is_in_zone || kind == RecordType::PTR);
        let of_node = has_nodes.then(|| nodes.records(name, kind, self.ttl)).flatten();
        of_node
            .or_else(|| self.table.records(name, kind, self.ttl))
            .or_else(|| {
                let may_match = is_in_zone && !self.table.is_empty();
                may_match.then(|| self.table.wildcard_records(name, kind, self.ttl))?
            })
    }

    /// Returns whether a query without records fails, instead of going on to the next plugin.
    pub(crate) fn ends(&self, name: &Name, kind: RecordType) -> bool {
        kind != RecordType::PTR && self.zones.has(name) && !self.fallthrough.has(name)
    }
}
