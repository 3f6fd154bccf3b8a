//! Collection of the facts for placement, from both clusters and this machine.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use std::{fs, io};

use anyhow::Result;
use engenho_apimachinery::json::text;
use foundation::input;
use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use crate::api::{self, CoreReader};
use crate::flags::{PlacementFlags, usage};
use crate::machines::Machine;
use crate::member::Member;
use crate::placement::{Facts, Found, path_of};
use crate::plan::Volumes;
use crate::record::{claim, is_called, name};

/// Places the source's local volumes, and changes nothing. `source_host` is the host of the source's URL. Without a
/// member, this machine stands for the target.
pub fn survey<'a>(
    source: &'a dyn CoreReader,
    source_host: &'a str,
    member: Option<&'a Member>,
    flags: &'a PlacementFlags,
) -> BoxFuture<'a, Result<Volumes>> {
    Box::pin(async move {
        let mut facts = Facts {
            flags: flags.clone(),
            ..Facts::default()
        };
        let mut volumes = Vec::new();
        source
            .each("persistentvolumes", &mut |volume| {
                volumes.extend(
                    path_of(volume).map(|_| json!({"metadata": {"name": name(volume)}, "spec": volume["spec"]})),
                );
            })
            .await?;
        source
            .each("nodes", &mut |node| facts.sources.push(Machine::of(node)))
            .await?;
        find_users(source, &volumes, &mut facts).await?;
        let (this, host) = (this_machine(), source_host.trim_matches(['[', ']']));
        facts.is_source_api_here = host == "localhost"
            || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
            || this.addresses.iter().any(|address| address == host);
        if let Some(member) = member {
            member
                .reader
                .each("nodes", &mut |node| facts.targets.push(Machine::of(node)))
                .await?;
            facts.here.clone_from(&member.node);
            for volume in member.imported().await? {
                facts
                    .earlier
                    .insert(text(&volume.object["metadata"]["uid"]).into(), volume.record);
            }
        } else {
            let named = flags.same_machine.iter().chain(&flags.volume_node);
            facts.here = Some(this.name.clone());
            facts.targets.push(this);
            facts.targets.extend(named.map(|(_, node)| Machine::named(node)));
        }
        check_flags(&facts, &volumes)?;
        let paths = volumes.iter().filter_map(path_of);
        facts.found = paths
            .filter_map(|path| Some((path.to_owned(), look_at(path)?)))
            .collect();
        Ok(Volumes {
            overlapping: overlapping(&facts, &volumes),
            facts,
        })
    })
}

/// Finds the nodes of the pods whose volumes could be on several nodes.
async fn find_users(source: &dyn CoreReader, volumes: &[Value], facts: &mut Facts) -> Result<()> {
    let unclear: BTreeSet<String> = volumes
        .iter()
        .filter(|volume| facts.holders(volume).len() > 1)
        .filter_map(claim)
        .collect();
    if unclear.is_empty() {
        return Ok(());
    }
    source
        .each("pods", &mut |pod| {
            for (_, claim) in api::claims_of(pod) {
                if unclear.contains(&claim) {
                    facts
                        .users
                        .entry(claim)
                        .or_default()
                        .insert(text(&pod["spec"]["nodeName"]).into());
                }
            }
        })
        .await
}

fn check_flags(facts: &Facts, volumes: &[Value]) -> Result<()> {
    for (old, new) in facts.flags.same_machine.iter().chain(&facts.flags.volume_node) {
        let has_old = |nodes: &[Machine]| nodes.iter().any(|node| node.name == *old);
        if !has_old(&facts.sources)
            && !volumes
                .iter()
                .any(|volume| is_called(volume, old) || has_old(&facts.holders(volume)))
        {
            return Err(usage(format!(
                "the source has no node, local volume or claim {old}: check `kubectl get nodes,pv` there"
            )));
        }
        if facts.target(new).is_none() {
            return Err(usage(format!(
                "this cluster has no node {new}: check `kubectl get nodes`"
            )));
        }
    }
    Ok(())
}

fn overlapping(facts: &Facts, volumes: &[Value]) -> BTreeSet<String> {
    let places = volumes
        .iter()
        .filter_map(|volume| Some((facts.holders(volume).pop()?.name, path_of(volume)?, name(volume))));
    let (mut found, mut outer) = (BTreeSet::new(), None);
    // A directory sorts directly before everything below it.
    for (node, path, name) in &BTreeSet::from_iter(places) {
        match outer {
            Some((on, above, other)) if on == node && path.starts_with(above) => {
                found.extend([other, *name].map(str::to_owned))
            }
            _ => outer = Some((node, path, *name)),
        }
    }
    found
}

fn look_at(path: &Path) -> Option<Found> {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.next().map(|_| Found::DirectoryWithData),
        Err(error) => (error.kind() == io::ErrorKind::NotADirectory).then_some(Found::NoDirectory),
    }
}

fn this_machine() -> Machine {
    let addresses = engenho_host::addresses::of_host().unwrap_or_default();
    Machine {
        machine_id: input::read_to_string("/etc/machine-id", input::FILE_BYTES_MAX)
            .unwrap_or_default()
            .trim()
            .into(),
        boot_id: foundation::boot::id().unwrap_or_default(),
        addresses: addresses.iter().map(|address| address.net.addr().to_string()).collect(),
        ..Machine::named(&rustix::system::uname().nodename().to_string_lossy().to_lowercase())
    }
}
