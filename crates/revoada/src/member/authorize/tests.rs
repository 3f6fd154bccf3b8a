//! Authorization tests of every mesh RPC for every class.

use revoada_core::Hash32;
use revoada_core::chain::{AccessChange, Genesis, Seal, sign_recover, verify_recovery};
use revoada_core::command::RequestId;
use revoada_core::consensus::LogPosition;
use revoada_core::key::SecretKey;
use revoada_core::state::MeshOutcome;
use revoada_core::transition::{Phase, TransitionSpec};
use revoada_core::{Role, format};

use super::*;

fn key(class: Class) -> SecretKey {
    SecretKey::from_bytes(&[class as u8 + 1; 32])
}

fn id(class: Class) -> MemberId {
    key(class).member_id()
}

fn genesis() -> Genesis {
    Genesis {
        founder: id(Class::Control),
        founder_name: "control".into(),
        created_ms: 0,
        salt: Hash32([0; 32]),
    }
}

fn apply(state: &mut MeshState, by: Class, command: &MeshCommand) -> MeshOutcome {
    let index = state.applied().map_or(1, |at| at.index + 1);
    state.apply(LogPosition { index, term: 1 }, 1, id(by), command)
}

fn access(change: AccessChange) -> MeshCommand {
    MeshCommand::Access {
        change,
        reason: String::new(),
    }
}

fn ticket(class: Class) -> MeshCommand {
    access(AccessChange::TicketIssued {
        ticket: Hash32([class as u8; 32]),
        class,
        expires_ms: 100,
        uses: 2,
    })
}

fn admit(member: MemberId, class: Class, witness: bool) -> MeshCommand {
    MeshCommand::Admit {
        member,
        name: class.to_string(),
        witness,
        secret_hash: Hash32([class as u8; 32]),
    }
}

fn promotion(member: MemberId) -> MeshCommand {
    let spec = TransitionSpec {
        member,
        from: Role::Worker,
        to: Role::Standby,
        replaces: None,
        reason: String::new(),
    };
    MeshCommand::BeginTransition { spec }
}

/// Returns a cluster with one member of each class, after a round trip through its encoding.
fn cluster() -> MeshState {
    let mut state = MeshState::default();
    for command in [
        MeshCommand::Found { genesis: genesis() },
        MeshCommand::RaiseLevel { level: format::CLASSES },
        ticket(Class::Witness),
        admit(id(Class::Witness), Class::Witness, false),
        ticket(Class::Node),
        admit(id(Class::Node), Class::Node, false),
    ] {
        apply(&mut state, Class::Control, &command).into_result().unwrap();
    }
    let stored = MeshState::decode(&state.encode().unwrap()).unwrap();
    assert_eq!(stored, state);
    stored
}

fn proposal(origin: MemberId, by: MemberId, command: MeshCommand) -> Command {
    Command::Mesh {
        request: RequestId {
            origin,
            boot: 1,
            seq: 1,
        },
        at_ms: 1,
        by,
        command,
    }
}

#[test]
fn each_class_is_allowed_only_its_calls() {
    let state = cluster();
    let request = RequestId {
        origin: id(Class::Node),
        boot: 1,
        seq: 1,
    };
    let write = Command::App {
        request,
        fence: None,
        payload: bytes::Bytes::new(),
    };
    let barrier = Command::App {
        request: RequestId {
            origin: id(Class::Witness),
            ..request
        },
        fence: Some(0),
        payload: bytes::Bytes::new(),
    };
    // Control, witness, node.
    let table = [
        (Call::Stream(StreamClass::Rpc), [true, true, true]),
        (Call::Stream(StreamClass::Raft), [true, true, false]),
        (Call::Stream(StreamClass::Snapshot), [true, true, false]),
        (Call::Stream(StreamClass::Api), [true, false, true]),
        (Call::Stream(StreamClass::Tls), [true, false, true]),
        (Call::Stream(StreamClass::Tunnel), [true, false, false]),
        (Call::Stream(StreamClass::Store), [true, false, false]),
        (Call::Raft, [true, true, false]),
        (Call::Lead, [true, false, false]),
        (Call::Propose(&barrier), [true, true, false]),
        (Call::ReadIndex, [true, true, false]),
        (Call::SignSeals, [true, true, false]),
        (Call::MembershipView, [true, true, true]),
        (Call::Propose(&write), [true, false, false]),
        (Call::Method { is_public: true }, [true, true, true]),
        (Call::Method { is_public: false }, [true, false, false]),
    ];
    for (call, want) in table {
        assert_eq!(
            Class::ALL.map(|class| allows(&state, id(class), call)),
            want,
            "{call:?}"
        );
        assert!(!allows(&state, MemberId::default(), call), "an unknown key: {call:?}");
    }
}

#[test]
fn nodes_and_witnesses_propose_only_about_themselves() {
    let (state, other, hash) = (cluster(), id(Class::Control), Hash32([9; 32]));
    let upgrade = |step| MeshCommand::Upgrade {
        step,
        reason: String::new(),
    };
    let own = |member| {
        [
            MeshCommand::Leave { member },
            access(AccessChange::Hold {
                member,
                hold: Some(Hold::Drained),
            }),
            upgrade(UpgradeStep::Done { member, hash }),
        ]
    };
    for class in Class::ALL {
        let me = id(class);
        let may = |origin, by, command: &MeshCommand| {
            allows(&state, me, Call::Propose(&proposal(origin, by, command.clone())))
        };
        for command in own(me) {
            assert!(may(me, me, &command), "{class}: {command:?}");
            let forged = MemberId::default();
            assert!(
                !may(me, forged, &command) && !may(forged, me, &command),
                "{class}: {command:?}"
            );
        }
        let administration = [
            MeshCommand::Found { genesis: genesis() },
            admit(MemberId::default(), Class::Node, false),
            MeshCommand::Expel {
                member: other,
                reason: String::new(),
            },
            MeshCommand::IssueTicket {
                secret_hash: hash,
                expires_ms: 9,
                uses: 1,
                witness: false,
            },
            MeshCommand::RevokeTickets,
            MeshCommand::SetFormation {
                formation: Default::default(),
            },
            MeshCommand::Hold {
                member: me,
                hold: Some(Hold::Drained),
            },
            access(AccessChange::Hold { member: me, hold: None }),
            MeshCommand::SetFormationFor {
                formation: Default::default(),
                reason: String::new(),
            },
            promotion(me),
            MeshCommand::AdvanceTransition {
                id: 1,
                phase: Phase::Committed,
            },
            MeshCommand::AbortTransition {
                id: 1,
                reason: String::new(),
            },
            MeshCommand::Seal {
                seal: Seal {
                    index: 1,
                    hash,
                    signatures: Vec::new(),
                },
            },
            MeshCommand::Recover {
                epoch: 2,
                survivor: me,
                keep: vec![me],
                signature: [0; 64],
            },
            MeshCommand::RaiseLevel { level: 9 },
            MeshCommand::RaiseApplication {
                config: Default::default(),
                reason: String::new(),
            },
            upgrade(UpgradeStep::Begin {
                version: "9".into(),
                builds: Vec::new(),
            }),
            upgrade(UpgradeStep::Restart { member: me, hash }),
            upgrade(UpgradeStep::End { completed: false }),
            access(AccessChange::Class {
                member: me,
                class: Class::Control,
            }),
        ];
        for command in administration.iter().chain(&own(other)) {
            assert_eq!(may(me, me, command), class == Class::Control, "{class}: {command:?}");
        }
    }
}

#[test]
fn a_node_gets_no_replica_until_a_control_member_changes_its_class() {
    let (mut state, node) = (cluster(), id(Class::Node));
    let to_control = access(AccessChange::Class {
        member: node,
        class: Class::Control,
    });
    for (by, command) in [
        (Class::Control, promotion(node)),
        (
            Class::Control,
            MeshCommand::Hold {
                member: node,
                hold: None,
            },
        ),
        (Class::Control, admit(MemberId::default(), Class::Node, true)),
        (
            Class::Control,
            access(AccessChange::Class {
                member: id(Class::Control),
                class: Class::Node,
            }),
        ),
        (
            Class::Control,
            access(AccessChange::Class {
                member: id(Class::Witness),
                class: Class::Control,
            }),
        ),
        (Class::Node, to_control.clone()),
        (Class::Witness, ticket(Class::Control)),
    ] {
        assert!(
            apply(&mut state, by, &command).into_result().is_err(),
            "{by}: {command:?}"
        );
    }
    let chain = state.chain().unwrap();
    let recovery = chain.next_block(sign_recover(&key(Class::Node), chain, []), "", 1, 99, 1);
    assert!(
        verify_recovery(&recovery, chain)
            .unwrap_err()
            .to_string()
            .contains("class node")
    );

    for command in [to_control, promotion(node)] {
        apply(&mut state, Class::Control, &command).into_result().unwrap();
    }
}

#[test]
fn expelling_an_issuer_revokes_its_tickets() {
    let (mut state, member) = (cluster(), id(Class::Node));
    apply(
        &mut state,
        Class::Control,
        &access(AccessChange::Class {
            member,
            class: Class::Control,
        }),
    )
    .into_result()
    .unwrap();
    apply(&mut state, Class::Node, &ticket(Class::Control))
        .into_result()
        .unwrap();
    let issuers = |state: &MeshState| Vec::from_iter(state.tickets(1).iter().map(|ticket| ticket.issuer.unwrap()));
    assert_eq!(issuers(&state), [member, id(Class::Control), id(Class::Control)]);
    apply(
        &mut state,
        Class::Control,
        &MeshCommand::Expel {
            member,
            reason: String::new(),
        },
    )
    .into_result()
    .unwrap();
    assert_eq!(issuers(&state), [id(Class::Control); 2]);
}

#[test]
fn each_change_of_a_hold_is_one_block() {
    let (mut state, member) = (cluster(), id(Class::Witness));
    let (height, drained) = (state.blocks().len(), Some(Hold::Drained));
    for (by, hold, is_accepted, blocks) in [
        (Class::Node, drained, false, 0),
        (Class::Witness, drained, true, 1),
        (Class::Witness, drained, true, 1),
        (Class::Witness, None, false, 1),
        (Class::Control, Some(Hold::Pinned(Role::Voter)), false, 1),
        (Class::Control, None, true, 2),
    ] {
        let outcome = apply(&mut state, by, &access(AccessChange::Hold { member, hold }));
        assert_eq!(outcome.into_result().is_ok(), is_accepted, "{by}: {hold:?}");
        assert_eq!(state.blocks().len(), height + blocks, "{by}: {hold:?}");
        assert_eq!(state.hold(&member), drained.filter(|_| blocks == 1));
    }
}
