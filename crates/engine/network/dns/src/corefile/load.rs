//! Assembly of server blocks from a Corefile and the keys that it imports.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use hickory_server::proto::rr::Name;

use super::closure::{Closure, is_reverse};
use super::forward::Forward;
use super::hosts::Hosts;
use super::rewrite::Rewrite;
use super::syntax::{self, Directive};
use super::template::Template;
use super::words::{Zones, unsupported};
use super::{Corefile, Data, Server};

pub(crate) const COREDNS: &str = "coredns";
pub(crate) const COREDNS_CUSTOM: &str = "coredns-custom";

/// Plugins that do not change answers.
const HARMLESS: &str = "any autopath bufsize cancel debug errors health loadbalance log loop metadata minimal \
    multisocket nsid pprof prometheus ready reload";
/// Maximum number of server blocks, directives and options.
const DIRECTIVES_MAX: usize = 2_000;

/// Returns the Corefile of a cluster that has none. It reads `coredns-custom` as k3s's does.
fn built_in(domain: &Name) -> String {
    format!(
        ". {{
            kubernetes {}
            hosts /etc/coredns/NodeHosts {{
                ttl 30
                fallthrough
            }}
            import /etc/coredns/custom/*.override
            forward . /etc/resolv.conf
        }}
        import /etc/coredns/custom/*.server",
        domain.to_ascii()
    )
}

/// A setting that is not in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    /// The name of its ConfigMap.
    pub map: &'static str,
    pub text: String,
    pub effect: Effect,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Effect {
    /// CoreDNS would not use the setting either, or it restricts no query.
    Ignored,
    /// The queries that the setting is for fail.
    Closed,
    /// A key could not be read at all, so that it can be for any name outside the cluster.
    Malformed,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ConfigMap kube-system/{}, {}", self.map, self.text)
    }
}

/// A ConfigMap's name and one of its keys.
type Origin<'a> = (&'static str, &'a str);

struct Loader<'a> {
    domain: &'a Name,
    own: &'a [IpAddr],
    coredns: &'a Data,
    custom: &'a Data,
    /// The keys of `custom` that were read.
    used: BTreeSet<&'a str>,
    count: usize,
    has_root: bool,
    /// The zones of the server blocks that cannot be applied.
    closed: Vec<Name>,
    corefile: Corefile,
    problems: Vec<Problem>,
}

/// Returns the configuration, without the settings that it also returns. `own` holds the addresses of cluster DNS.
pub(crate) fn load(domain: &Name, own: &[IpAddr], coredns: &Data, custom: &Data) -> (Corefile, Vec<Problem>) {
    let mut loader = Loader {
        domain,
        own,
        coredns,
        custom,
        used: BTreeSet::new(),
        count: 0,
        has_root: false,
        closed: Vec::new(),
        corefile: Corefile {
            servers: vec![Server::default()],
            zones: BTreeMap::new(),
            forwards: Vec::new(),
        },
        problems: Vec::new(),
    };
    let origin = (COREDNS, "Corefile");
    // Without this plugin, it belongs to a CoreDNS that has another job, such as serving the LAN.
    let text = coredns.get("Corefile").filter(|text| text.contains("kubernetes"));
    let blocks = text.and_then(|text| loader.read(origin, text));
    let blocks = blocks.or_else(|| loader.parse(origin, &built_in(domain)));
    for (origin, block) in loader.expand(origin, blocks.unwrap_or_default()) {
        if let Err(error) = loader.add_server(origin, &block) {
            let zones = zones_of(&block);
            loader.report(origin, &block, &error, !zones.is_empty());
            loader.closed.extend(zones);
        }
    }
    loader.close_zones();
    for (key, text) in custom {
        if !loader.used.contains(key.as_str()) && !syntax::parse(text).is_ok_and(|lines| lines.is_empty()) {
            loader.problems.push(Problem {
                map: COREDNS_CUSTOM,
                text: format!("key {key}: the Corefile does not import it"),
                effect: Effect::Ignored,
            });
        }
    }
    loader.corefile.servers[0].has_kubernetes = true;
    (loader.corefile, loader.problems)
}

/// Returns the zones whose queries on port 53 a block could be for.
fn zones_of(block: &Directive) -> Vec<Name> {
    if block.block.is_none() {
        return vec![Name::root()];
    }
    let zones = |word: &str| match Zones::parse(&[word], &Zones::default()) {
        Ok(zones) => zones.0,
        // Another port or protocol, or the definition of a snippet.
        Err(_) if word.contains(':') && !word.ends_with(":53") || word.starts_with('(') => Vec::new(),
        Err(_) => vec![Name::root()],
    };
    let words = block.words.iter().flat_map(|word| word.split_terminator(','));
    words.flat_map(zones).collect()
}

/// Counts a directive with those in its block. Host entries are cheap, and do not count.
fn weight(directive: &Directive) -> usize {
    let options = directive.options().iter().filter(|_| directive.words[0] != "hosts");
    1 + options.map(weight).sum::<usize>()
}

impl<'a> Loader<'a> {
    fn parse(&mut self, (map, key): Origin<'_>, text: &str) -> Option<Vec<Directive>> {
        let report = |error: &String| {
            self.problems.push(Problem {
                map,
                text: format!("key {key}, {error}"),
                effect: Effect::Malformed,
            });
        };
        syntax::parse(text).inspect_err(report).ok()
    }

    fn report(&mut self, (map, key): Origin<'_>, directive: &Directive, error: &str, is_closed: bool) {
        self.problems.push(Problem {
            map,
            text: format!("key {key}, line {}: {}: {error}", directive.line, directive.words[0]),
            effect: if is_closed { Effect::Closed } else { Effect::Ignored },
        });
    }

    fn malformed_count(&self) -> usize {
        let is_malformed = |problem: &&Problem| problem.effect == Effect::Malformed;
        self.problems.iter().filter(is_malformed).count()
    }

    /// Fails the zones of the blocks that cannot be applied, also if another block has the same zone.
    fn close_zones(&mut self) {
        if self.malformed_count() > 0 {
            self.corefile.close();
        }
        let Corefile { servers, zones, .. } = &mut self.corefile;
        for zone in std::mem::take(&mut self.closed) {
            let index = match zone.is_root() {
                true => 0,
                false => *zones.entry(zone.clone()).or_insert_with(|| {
                    servers.push(Server::default());
                    servers.len() - 1
                }),
            };
            servers[index].closures.push(Closure::of_zones(Zones(vec![zone])));
        }
    }

    /// Returns the directives of a key, unless they would exceed the limit.
    fn read(&mut self, origin: Origin<'_>, text: &str) -> Option<Vec<Directive>> {
        let directives = self.parse(origin, text)?;
        let count: usize = directives.iter().map(weight).sum();
        if self.count + count > DIRECTIVES_MAX {
            self.problems.push(Problem {
                map: origin.0,
                text: format!(
                    "key {}: it is beyond the limit of {DIRECTIVES_MAX} directives",
                    origin.1
                ),
                effect: Effect::Malformed,
            });
            return None;
        }
        self.count += count;
        Some(directives)
    }

    /// Replaces the Corefile's imports of `coredns-custom`.
    fn expand(&mut self, origin: Origin<'a>, directives: Vec<Directive>) -> Vec<(Origin<'a>, Directive)> {
        let (mut expanded, custom) = (Vec::new(), self.custom);
        for directive in directives {
            let pattern = match directive.words.as_slice() {
                [import, path] if import == "import" && origin.0 == COREDNS => path.rsplit_once("custom/"),
                _ => None,
            };
            let Some((_, pattern)) = pattern else {
                expanded.push((origin, directive));
                continue;
            };
            let matches = |key: &str| match pattern.split_once('*') {
                Some((start, end)) => key.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
                None => key == pattern,
            };
            for (key, text) in custom.iter().filter(|(key, _)| matches(key)) {
                let origin = (COREDNS_CUSTOM, key.as_str());
                self.used.insert(key);
                let imported = self.read(origin, text).into_iter().flatten();
                expanded.extend(imported.map(|directive| (origin, directive)));
            }
        }
        expanded
    }

    fn add_server(&mut self, origin: Origin<'a>, block: &Directive) -> Result<(), String> {
        let directives = block
            .block
            .clone()
            .ok_or("expected a server block, as in `ZONE { ... }`")?;
        let zones = Zones::parse(&block.words(), &Zones::everything())?;
        let malformed = self.malformed_count();
        let directives = self.expand(origin, directives);
        if self.malformed_count() > malformed {
            self.closed.extend(zones.0.iter().cloned());
        }
        // Without these, the block would answer clients that it is not meant for.
        let is_selective = |directive: &&Directive| ["view", "bind"].contains(&directive.words[0].as_str());
        let mut own = block.options().iter().filter(|_| !zones.has(&Name::root()));
        if let Some(directive) = own.find(is_selective) {
            return Err(unsupported(&directive.words()));
        }
        let is_taken = |zone: &Name| zone.is_root() && self.has_root || self.corefile.zones.contains_key(zone);
        if let Some(zone) = zones.0.iter().find(|zone| is_taken(zone)) {
            return Err(format!("the zone {zone} already has a server block"));
        }
        let mut server = Server::default();
        for (origin, directive) in directives {
            if let Err(error) = self.add_plugin(&mut server, &zones, origin, &directive) {
                let is_closed = self.close(&mut server, &zones, &directive);
                self.report(origin, &directive, &error, is_closed);
            }
        }
        for index in &server.forwards {
            self.corefile.forwards[*index].ttl_max = server.ttl_max;
        }
        let mut index = 0;
        if zones.has(&Name::root()) {
            (self.has_root, self.corefile.servers[0]) = (true, server);
        } else {
            index = self.corefile.servers.len();
            self.corefile.servers.push(server);
        }
        let zones = zones.0.into_iter().filter(|zone| !zone.is_root());
        self.corefile.zones.extend(zones.map(|zone| (zone, index)));
        Ok(())
    }

    /// Fails the queries of a directive that cannot be applied. Returns false if it has none.
    fn close(&mut self, server: &mut Server, zones: &Zones, directive: &Directive) -> bool {
        match directive.words[0].as_str() {
            // The root block has the address of cluster DNS, whatever it says.
            "bind" if zones.has(&Name::root()) => return false,
            "forward" => self.add_forward(server, Forward::failing(directive)),
            _ => match Closure::of_directive(directive, zones, self.domain) {
                closure if closure.is_empty() => return false,
                closure => server.closures.push(closure),
            },
        }
        true
    }

    fn add_forward(&mut self, server: &mut Server, forward: Forward) {
        server.forwards.push(self.corefile.forwards.len());
        self.corefile.forwards.push(forward);
    }

    fn add_plugin(
        &mut self,
        server: &mut Server,
        zones: &Zones,
        origin: Origin<'_>,
        directive: &Directive,
    ) -> Result<(), String> {
        match directive.words().as_slice() {
            ["rewrite", ..] => server.rewrites.push(Rewrite::parse(directive)?),
            ["template", ..] => server.templates.push(Template::parse(directive, zones)?),
            ["hosts", arguments @ ..] => {
                let file = arguments.first().map_or(Ok(""), |path| self.hosts_file(path))?;
                let (hosts, errors) = Hosts::parse(directive, file, zones)?;
                server.hosts.push(hosts);
                if let Some(error) = errors.first() {
                    // CoreDNS skips these entries too.
                    let error = format!("{error} ({} such entries)", errors.len());
                    self.report(origin, directive, &error, false);
                }
            }
            ["kubernetes", served @ ..] => {
                server.has_kubernetes = true;
                self.check_kubernetes(&Zones::parse(served, zones)?, directive)?;
            }
            ["forward", ..] => {
                let own = self.own;
                let forward = Forward::parse(directive, own, &mut |path| self.file(path).map(str::to_owned))?;
                self.add_forward(server, forward);
            }
            ["cache", arguments @ ..] => server.ttl_max = arguments.first().and_then(|ttl| ttl.parse().ok()),
            [plugin, ..] if HARMLESS.split(' ').any(|known| known == *plugin) => {}
            _ => return Err("this plugin is not supported".to_owned()),
        }
        Ok(())
    }

    /// Returns the content that a file has in CoreDNS's pod.
    fn file(&mut self, path: &str) -> Result<&'a str, String> {
        let (coredns, custom) = (self.coredns, self.custom);
        let key = path.strip_prefix("/etc/coredns/");
        let found = match key.and_then(|key| key.strip_prefix("custom/")) {
            Some(key) => custom.get_key_value(key).map(|(key, text)| {
                self.used.insert(key);
                text
            }),
            None => key.and_then(|key| coredns.get(key)),
        };
        let missing = || format!("the file {path} is in neither ConfigMap");
        found.map(String::as_str).ok_or_else(missing)
    }

    fn hosts_file(&mut self, path: &str) -> Result<&'a str, String> {
        // CoreDNS's manual has a relative file that does not exist, and people copy that.
        let may_lack = ["/etc/coredns/NodeHosts", "/etc/hosts", "/dev/null"].contains(&path)
            || path.starts_with("/etc/coredns/custom/")
            || !path.contains('/');
        match self.file(path) {
            Err(_) if may_lack => Ok(""),
            found => found,
        }
    }

    fn check_kubernetes(&self, served: &Zones, directive: &Directive) -> Result<(), String> {
        if let Some(zone) = served.0.iter().find(|zone| *zone != self.domain && !is_reverse(zone)) {
            return Err(format!("{zone} is not the cluster domain"));
        }
        let options = directive.options().iter().map(Directive::words);
        let ignored = options.filter(|words| !self.is_in_force(words));
        let errors = Vec::from_iter(ignored.map(|words| unsupported(&words)));
        if errors.is_empty() {
            Ok(())
        } else {
            Err(errors.join(", "))
        }
    }

    /// Returns whether cluster DNS behaves as an option of `kubernetes` asks.
    fn is_in_force(&self, option: &[&str]) -> bool {
        let overlaps = |zone: &Name| zone.zone_of(self.domain) || self.domain.zone_of(zone);
        match option {
            ["pods", "insecure"] | ["startup_timeout", ..] => true,
            // Distributions set 5 or 30. Answers have 5, which only makes clients ask sooner.
            ["ttl", seconds] => matches!(seconds.parse::<u32>(), Ok(5..=30)),
            // Unknown addresses are forwarded, but unknown names of the cluster domain never are.
            ["fallthrough", zones @ ..] => {
                Zones::parse(zones, &Zones::everything()).is_ok_and(|zones| !zones.0.iter().any(overlaps))
            }
            _ => false,
        }
    }
}
