//! Formatting of chain blocks as text, tables and JSON.

use data_encoding::HEXLOWER;
pub(crate) use engenho_host::chain_text::describe_event;
pub use engenho_host::chain_text::{ChainNames, formation_words};
use revoada_core::MemberId;
use revoada_core::chain::{Block, Bundle, Event, Seal};
use revoada_core::release::ReleaseRecord;
use serde_json::{Value, json};

use super::{clean, rfc3339, table};

/// Formats the chain as a table with one row per block, starting with genesis.
pub fn log_table(bundle: &Bundle) -> String {
    let names = ChainNames::of(bundle);
    let genesis = vec![
        "0".to_owned(),
        rfc3339(bundle.genesis.created_ms),
        format!("founded by {}", clean(&bundle.genesis.founder_name)),
        "genesis".to_owned(),
        "-".to_owned(),
        "-".to_owned(),
    ];
    let mut rows = vec![genesis];
    rows.extend(bundle.blocks.iter().map(|block| {
        vec![
            block.index.to_string(),
            rfc3339(block.proposed_ms),
            describe_event(&block.event, &names),
            clean(&block.reason),
            format!("{}/{}", block.term, block.log_index),
            match seal_of(bundle, block.index) {
                Some(seal) => format!("by {}", seal.signatures.len()),
                None => "no".to_owned(),
            },
        ]
    }));
    table(&["BLOCK", "TIME", "EVENT", "REASON", "TERM/LOG", "SEALED"], rows)
}

fn seal_of(bundle: &Bundle, index: u64) -> Option<&Seal> {
    bundle.seals.iter().find(|seal| seal.index == index)
}

/// Returns the JSON form of a block, with its hash and signatures.
pub fn block_view(bundle: &Bundle, block: &Block, names: &ChainNames) -> Value {
    let seal = seal_of(bundle, block.index);
    let signatures: Vec<Value> = seal
        .into_iter()
        .flat_map(|seal| &seal.signatures)
        .map(|part| {
            json!({
                "member": part.member,
                "name": names.name(&part.member),
                "signature": HEXLOWER.encode(&part.signature),
            })
        })
        .collect();
    json!({
        "index": block.index,
        "hash": block.hash(),
        "prev": block.prev,
        "event": block.event,
        "words": describe_event(&block.event, names),
        "reason": block.reason,
        "epoch": block.epoch,
        "term": block.term,
        "logIndex": block.log_index,
        "proposedAt": rfc3339(block.proposed_ms),
        "proposedMs": block.proposed_ms,
        "sealed": seal.is_some(),
        "signatures": signatures,
    })
}

/// Formats a block with one line per field.
pub fn show_block(bundle: &Bundle, block: &Block) -> String {
    let names = ChainNames::of(bundle);
    let mut lines = vec![
        field("Block", &block.index.to_string()),
        field("Hash", &block.hash().to_string()),
        field("Previous", &block.prev.to_string()),
        field("Event", &describe_event(&block.event, &names)),
    ];
    let members: Vec<MemberId> = match &block.event {
        Event::Admit { member, .. }
        | Event::AdmitNode { member, .. }
        | Event::Access { by: member, .. }
        | Event::Leave { member }
        | Event::Expel { member } => vec![*member],
        Event::Transition { member, replaces, .. } => std::iter::once(*member).chain(*replaces).collect(),
        Event::Formation { .. } | Event::Level { .. } | Event::Application { .. } => vec![],
        Event::Upgrade { step } => step.member().into_iter().collect(),
        Event::Recover { keep, .. } => keep.clone(),
    };
    lines.extend(
        members
            .iter()
            .map(|id| field("Member", &format!("{id} ({})", names.name(id)))),
    );
    match ReleaseRecord::of(&block.event) {
        Some(ReleaseRecord::Keys { added, removed }) => {
            lines.extend(added.iter().map(|key| field("Added", &key.to_string())));
            lines.extend(removed.iter().map(|key| field("Removed", &key.to_string())));
        }
        Some(ReleaseRecord::Upgrade { builds, approval }) => {
            lines.extend(builds.iter().map(|hash| field("Binary", &hash.to_string())));
            if let Some(signed) = approval.signed() {
                lines.push(field("Signer", &signed.signer().to_string()));
                lines.extend(signed.text().lines().map(|line| field("Manifest", &clean(line))));
            }
        }
        _ => {}
    }
    if let Event::Recover { signature, .. } = &block.event {
        lines.push(field("Signed", &HEXLOWER.encode(signature)));
    }
    lines.extend([
        field("Reason", &clean(&block.reason)),
        field("Epoch", &block.epoch.to_string()),
        field("Term", &block.term.to_string()),
        field("Log index", &block.log_index.to_string()),
        field("Proposed", &rfc3339(block.proposed_ms)),
    ]);
    match seal_of(bundle, block.index) {
        None => lines.push(field("Sealed", "no")),
        Some(seal) => {
            lines.push(field("Sealed", &format!("by {}", seal.signatures.len())));
            lines.extend(seal.signatures.iter().map(|part| {
                let name = names.name(&part.member);
                field(
                    "Signature",
                    &format!("{name} {} {}", part.member.short(), HEXLOWER.encode(&part.signature)),
                )
            }));
        }
    }
    lines.join("\n")
}

/// Formats the genesis block with one line per field.
pub fn show_genesis(bundle: &Bundle) -> String {
    let genesis = &bundle.genesis;
    [
        field("Block", "0, genesis"),
        field("Cluster", &genesis.cluster_id().to_string()),
        field(
            "Founder",
            &format!("{} ({})", genesis.founder, clean(&genesis.founder_name)),
        ),
        field("Created", &rfc3339(genesis.created_ms)),
        field("Salt", &genesis.salt.to_string()),
    ]
    .join("\n")
}

fn field(name: &str, value: &str) -> String {
    format!("{name:<12}{value}")
}

#[cfg(test)]
pub(crate) mod tests {
    use revoada_core::chain::{ChainState, Checkpoint, Genesis, sign_recover, sign_seal};
    use revoada_core::formation::Formation;
    use revoada_core::key::SecretKey;
    use revoada_core::{Hash32, Role};

    use super::*;

    /// Returns the chain of a two-member cluster with four blocks, of which the third has no seal of its own.
    pub fn bundle() -> Bundle {
        let keys = [1, 2].map(|n| SecretKey::from_bytes(&[n; 32]));
        let ids = [0, 1].map(|n: usize| keys[n].member_id());
        let genesis = Genesis {
            founder: ids[0],
            founder_name: "n1".into(),
            created_ms: 1_760_000_000_000,
            salt: Hash32([7; 32]),
        };
        let mut state = ChainState::genesis(genesis.clone()).unwrap();
        let (mut blocks, mut seals) = (Vec::new(), Vec::new());
        for n in 1..=4 {
            let (event, reason) = match n {
                1 => (
                    Event::Admit {
                        member: ids[1],
                        name: "n2".into(),
                        witness: false,
                    },
                    "ticket",
                ),
                2 => {
                    let (from, to) = (Role::Worker, Role::Standby);
                    (
                        Event::Transition {
                            member: ids[1],
                            from,
                            to,
                            replaces: None,
                        },
                        "a spare replica",
                    )
                }
                3 => {
                    let formation = Formation {
                        voters: Some(1),
                        ..Formation::default()
                    };
                    (Event::Formation { formation }, "asked for")
                }
                _ => (sign_recover(&keys[0], &state, [ids[1]]), "majority lost"),
            };
            let block = state.next_block(event, reason, 2, 10 * n, 1_760_000_000_000 + n * 1_000);
            state.extend(&block).unwrap();
            if n != 3 {
                let parts = keys.iter().map(|key| sign_seal(key, state.cluster(), n, block.hash()));
                let seal = Seal::assemble(n, block.hash(), parts);
                state.seal(&seal).unwrap();
                seals.push(seal);
            }
            blocks.push(block);
        }
        let mut checkpoint = Checkpoint::new(&state);
        checkpoint.sign(&keys[0]).unwrap();
        Bundle::new(genesis, blocks, seals, checkpoint.to_string())
    }

    #[test]
    fn log_table_has_one_row_per_block() {
        let want = "\
BLOCK  TIME                  EVENT                                               REASON           TERM/LOG  SEALED
0      2025-10-09T08:53:20Z  founded by n1                                       genesis          -         -
1      2025-10-09T08:53:21Z  n2 admitted                                         ticket           2/10      by 2
2      2025-10-09T08:53:22Z  n2: worker -> standby                               a spare replica  2/20      by 2
3      2025-10-09T08:53:23Z  formation: voters 1, standbys auto, spread zone     asked for        2/30      no
4      2025-10-09T08:53:24Z  recovered by n1: epoch 2 of n2, n1                  majority lost    2/40      by 2";
        let text = log_table(&bundle());
        let words = |text: &str| {
            text.lines()
                .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "))
                .collect::<Vec<_>>()
        };
        let (mut got, want) = (words(&text), words(want));
        // The kept members are ordered by key.
        got[5] = got[5].replace("n1, n2", "n2, n1");
        assert_eq!(got, want);
    }

    #[test]
    fn block_is_shown_as_json_and_text() {
        let bundle = bundle();
        let names = ChainNames::of(&bundle);
        let view = block_view(&bundle, &bundle.blocks[1], &names);
        assert_eq!(view["event"]["type"], json!("transition"));
        assert_eq!(view["proposedAt"], json!("2025-10-09T08:53:22Z"));
        assert_eq!(view["hash"], json!(bundle.blocks[1].hash()));
        assert_eq!(view["signatures"].as_array().unwrap().len(), 2);
        assert_eq!(block_view(&bundle, &bundle.blocks[2], &names)["sealed"], json!(false));
        let text = show_block(&bundle, &bundle.blocks[1]);
        assert!(text.contains("Event       n2: worker -> standby\n"), "{text}");
        assert_eq!(text.matches("Signature   ").count(), 2);
        assert!(show_block(&bundle, &bundle.blocks[3]).contains("Signed  "));
        assert!(show_genesis(&bundle).contains(&bundle.genesis.cluster_id().to_string()));
    }

    #[test]
    fn control_characters_in_names_and_reasons_are_removed() {
        let mut bundle = bundle();
        bundle.genesis.founder_name = "\u{1b}[2J".into();
        bundle.blocks[0].reason = "a\nb".into();
        assert!(!log_table(&bundle).contains('\u{1b}'));
        assert_eq!(log_table(&bundle).lines().count(), 6);
    }
}
