//! CoreDNS's configuration, from the ConfigMaps `coredns` and `coredns-custom` in kube-system. Pure.
//!
//! A query goes to the server block with the longest zone. Its plugins run in CoreDNS's fixed order, whatever their
//! order in the text: `rewrite`, `template`, `hosts`, `kubernetes`, `forward`. A directive that cannot be applied fails
//! the queries that it is for.

mod closure;
mod forward;
mod hosts;
mod load;
mod rewrite;
mod syntax;
mod template;
#[cfg(test)]
mod tests;
mod tls;
mod words;

use std::collections::BTreeMap;

use hickory_server::proto::op::ResponseCode;
use hickory_server::proto::rr::{Name, RecordType};

pub(crate) use self::forward::{Forward, Target, server};
pub(crate) use self::hosts::{HostTable, host_line};
pub(crate) use self::load::{COREDNS, COREDNS_CUSTOM, Effect, Problem, load};
pub(crate) use self::tls::Tls;
pub(crate) use self::words::name;
use crate::reply::Reply;

/// The data of a ConfigMap.
pub(crate) type Data = BTreeMap<String, String>;

/// A server block.
#[derive(Debug, Clone, Default)]
pub(crate) struct Server {
    closures: Vec<closure::Closure>,
    rewrites: Vec<rewrite::Rewrite>,
    templates: Vec<template::Template>,
    hosts: Vec<hosts::Hosts>,
    pub has_kubernetes: bool,
    /// Indexes of [`Corefile::forwards`].
    forwards: Vec<usize>,
    /// The limit that `cache` sets, in seconds.
    pub ttl_max: Option<u32>,
}

#[derive(Debug, Clone)]
pub(crate) struct Corefile {
    /// The block of the root zone is the first.
    servers: Vec<Server>,
    /// The index of each other zone's block.
    zones: BTreeMap<Name, usize>,
    pub forwards: Vec<Forward>,
}

impl Corefile {
    /// Returns the block for a name, with its zone unless that is the root.
    pub(crate) fn server(&self, name: &Name) -> (Option<&Name>, &Server) {
        let zones = self.zones.iter().filter(|(zone, _)| zone.zone_of(name));
        let found = zones.max_by_key(|(zone, _)| zone.num_labels());
        (
            found.map(|(zone, _)| zone),
            &self.servers[found.map_or(0, |(_, at)| *at)],
        )
    }

    /// Returns the index of the first of a block's forwards that takes a name.
    pub(crate) fn forward(&self, server: &Server, name: &Name) -> Option<usize> {
        let mut indexes = server.forwards.iter().copied();
        indexes.find(|index| self.forwards[*index].matches(name))
    }

    /// Adds a forward before those of the root block. One for the root zone also stands in for the host's resolvers,
    /// but follows the forwards that encrypt or fail their names.
    pub(crate) fn prefer(&mut self, forward: Forward) {
        for other in &mut self.forwards {
            if forward.zone.is_root() && other.target == Target::Host {
                other.target = forward.target.clone();
            }
        }
        let root = &mut self.servers[0].forwards;
        let is_kept = |index: &usize| forward.zone.is_root() && self.forwards[*index].is_exclusive();
        let position = root.iter().rposition(is_kept).map_or(0, |at| at + 1);
        root.insert(position, self.forwards.len());
        self.forwards.push(forward);
    }

    /// Fails every name that is not the cluster's, unless another block than the root's has it.
    pub(crate) fn close(&mut self) {
        let closure = closure::Closure::of_zones(words::Zones::everything());
        self.servers[0].closures.push(closure);
    }

    /// Returns whether it only serves the cluster's names, and forwards the others to the host's resolvers.
    fn is_plain(&self) -> bool {
        let root = &self.servers[0];
        self.zones.is_empty()
            && root.rewrites.is_empty()
            && root.templates.is_empty()
            && root.hosts.iter().all(|hosts| hosts.table.is_empty())
            && matches!(&self.forwards[..], [only] if only.zone.is_root() && only.target == Target::Host)
    }
}

impl Server {
    /// Returns whether a query must fail. `is_own` tells whether the records of the cluster `domain` answer it.
    pub(crate) fn fails(&self, name: &Name, kind: RecordType, domain: &Name, is_own: impl Fn() -> bool) -> bool {
        let mut closures = self.closures.iter();
        closures.any(|closure| closure.has(name, kind, domain, &is_own))
    }

    /// Applies `rewrite`. Returns `None` if the result is not a name.
    pub(crate) fn rewrite(&self, name: &Name, kind: RecordType) -> Option<rewrite::Rewritten> {
        rewrite::apply(&self.rewrites, name, kind)
    }

    /// Returns the response of `template` or `hosts`, or `None` if the query goes on.
    pub(crate) fn reply(&self, name: &Name, kind: RecordType, nodes: &HostTable) -> Option<Reply> {
        let of_template = self.templates.iter().find_map(|template| template.reply(name, kind));
        let of_hosts = || self.hosts.iter().find_map(|hosts| hosts.records(name, kind, nodes));
        of_template
            .or_else(|| of_hosts().map(Reply::authoritative))
            .or_else(|| {
                // CoreDNS refuses a second `hosts`, as beside k3s's own. Here they add up, so that one without
                // `fallthrough` cannot hide every other name.
                let ends = !self.hosts.is_empty() && self.hosts.iter().all(|hosts| hosts.ends(name, kind));
                ends.then(|| Reply::code(ResponseCode::ServFail))
            })
    }
}

/// Checks the data of the ConfigMaps `coredns` and `coredns-custom` of a cluster with this domain.
///
/// Returns the settings that cluster DNS cannot apply, each with its ConfigMap, key and line, and whether the
/// Corefile gives other answers than cluster DNS does without it.
pub fn review_coredns(
    domain: &str,
    coredns: &BTreeMap<String, String>,
    custom: &BTreeMap<String, String>,
) -> (Vec<String>, bool) {
    let domain = name(domain).unwrap_or_default();
    let mut alone = coredns.clone();
    alone.remove("NodeHosts");
    let (corefile, own_problems) = load(&domain, &[], &alone, &Data::new());
    let (_, problems) = load(&domain, &[], coredns, custom);
    let is_edited = !corefile.is_plain() || !own_problems.is_empty();
    (problems.iter().map(Problem::to_string).collect(), is_edited)
}
