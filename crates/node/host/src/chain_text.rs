//! Descriptions of the chain's events, for the command line, Events and Block objects.

use std::collections::BTreeMap;

use revoada_core::MemberId;
use revoada_core::chain::{AccessChange, Block, Bundle, Event, Genesis, UpgradeStep};
use revoada_core::command::Hold;
use revoada_core::formation::{Formation, Spread};
use revoada_core::release::{ReleaseKey, ReleaseRecord};
use revoada_core::rotation::Step;

use foundation::escape::clean;

/// Member names, as recorded in the chain.
#[derive(Debug, Default)]
pub struct ChainNames(BTreeMap<MemberId, String>);

impl ChainNames {
    /// Collects the names of all members that were ever admitted.
    pub fn of(bundle: &Bundle) -> Self {
        Self::of_blocks(&bundle.genesis, &bundle.blocks)
    }

    /// Like [`ChainNames::of`], without a bundle.
    pub fn of_blocks(genesis: &Genesis, blocks: &[Block]) -> Self {
        let mut names = BTreeMap::from([(genesis.founder, clean(&genesis.founder_name))]);
        for block in blocks {
            if let Event::Admit { member, name, .. } | Event::AdmitNode { member, name } = &block.event {
                names.insert(*member, clean(name));
            }
        }
        Self(names)
    }

    /// Returns the member's name, or its short ID if the name is unknown.
    pub fn name(&self, member: &MemberId) -> String {
        self.0.get(member).cloned().unwrap_or_else(|| member.short())
    }
}

fn describe_access(change: &AccessChange, names: &ChainNames) -> String {
    match change {
        AccessChange::Class { member, class } => format!("{}: class {class}", names.name(member)),
        AccessChange::Hold { member, hold } => match hold {
            Some(Hold::Drained) => format!("{} drained", names.name(member)),
            Some(Hold::Pinned(role)) => format!("{} pinned as a {role}", names.name(member)),
            None => format!("{} released", names.name(member)),
        },
        AccessChange::TicketIssued {
            ticket,
            class,
            expires_ms: revoada_core::join_secret::EXPIRES_MS,
            ..
        } => format!("{class} join secret {} added", ticket.short()),
        AccessChange::TicketIssued { ticket, class, .. } => format!("{class} ticket {} issued", ticket.short()),
        AccessChange::TicketRevoked { ticket } => format!("ticket {} revoked", ticket.short()),
        AccessChange::CertificateIssued { serial, user, .. } => format!("kubeconfig {serial:.10} issued to {user}"),
        AccessChange::CertificateRevoked { serial } => format!("kubeconfig {serial:.10} revoked"),
        AccessChange::Receipts { root, count } => format!("receipts: {count} with root {}", root.short()),
        AccessChange::Command { command } => format!("command for the hosts: {command:?}"),
        AccessChange::KeyRotation { step } => match step {
            Step::Request { keys, .. } => format!("key rotation requested ({keys})"),
            Step::Finish => "key rotation told to finish".to_owned(),
            Step::Add(id) => format!("keys {} added", id.short()),
            Step::Switch(id) => format!("keys {} in use", id.short()),
            Step::Drop(id) => format!("keys before {} dropped", id.short()),
        },
    }
}

fn describe_release(record: &ReleaseRecord) -> String {
    match record {
        ReleaseRecord::Keys { added, removed } => {
            let change = |key: &ReleaseKey, verb: &str| format!("release key {key:.23} {verb}");
            let added = added.iter().map(|key| change(key, "added"));
            Vec::from_iter(added.chain(removed.iter().map(|key| change(key, "removed")))).join(", ")
        }
        ReleaseRecord::Upgrade { approval, .. } => match approval.signed() {
            Some(signed) => format!(
                "manifest of {} signed by {:.23}",
                signed.manifest().version(),
                signed.signer()
            ),
            None => "rollback without a signature".to_owned(),
        },
    }
}

/// Describes an event in a few words.
pub fn describe_event(event: &Event, names: &ChainNames) -> String {
    match event {
        Event::Admit { name, witness, .. } => {
            format!(
                "{} admitted{}",
                clean(name),
                if *witness { " as a witness" } else { "" }
            )
        }
        Event::AdmitNode { name, .. } => format!("{} admitted as a node", clean(name)),
        Event::Access { change, by } => format!("{}, by {}", clean(&describe_access(change, names)), names.name(by)),
        Event::Leave { member } => format!("{} left", names.name(member)),
        Event::Expel { member } => format!("{} expelled", names.name(member)),
        Event::Transition {
            member,
            from,
            to,
            replaces,
        } => {
            let replaces = replaces.map_or_else(String::new, |dead| format!(", replaces {}", names.name(&dead)));
            format!("{}: {from} -> {to}{replaces}", names.name(member))
        }
        Event::Formation { formation } => format!("formation: {}", formation_words(formation)),
        Event::Level { level } => format!("format level {level}"),
        Event::Application { config } => match ReleaseRecord::of(event) {
            Some(record) => describe_release(&record),
            None if config.is_release_record() => "invalid release record".to_owned(),
            None => format!("Kubernetes 1.{}", config.version),
        },
        Event::Upgrade { step } => match step {
            UpgradeStep::Begin { version, builds } => {
                let builds: Vec<_> = builds
                    .iter()
                    .map(|build| format!("{} {}", build.architecture, build.hash.short()))
                    .collect();
                clean(&format!("upgrade to {version}: {}", builds.join(", ")))
            }
            UpgradeStep::Restart { member, hash } => format!("{} restarts into {}", names.name(member), hash.short()),
            UpgradeStep::Done { member, hash } => format!("{} runs {}", names.name(member), hash.short()),
            UpgradeStep::End { completed: true } => "upgrade completed".to_owned(),
            UpgradeStep::End { completed: false } => "upgrade stopped".to_owned(),
        },
        Event::Recover {
            epoch, survivor, keep, ..
        } => {
            let keep: Vec<_> = keep.iter().map(|member| names.name(member)).collect();
            format!(
                "recovered by {}: epoch {epoch} of {}",
                names.name(survivor),
                keep.join(", ")
            )
        }
    }
}

/// Describes a formation as configured, with `auto` unresolved.
pub fn formation_words(formation: &Formation) -> String {
    let number = |wanted: Option<u8>| wanted.map_or_else(|| "auto".to_owned(), |number| number.to_string());
    let spread = match formation.spread {
        Spread::None => "none",
        Spread::Zone => "zone",
    };
    format!(
        "voters {}, standbys {}, spread {spread}",
        number(formation.voters),
        number(formation.standbys)
    )
}
