use revoada_core::chain::{Genesis, sign_recover, sign_seal};
use revoada_core::command::MeshCommand;
use revoada_core::consensus::LogPosition;
use revoada_core::key::SecretKey;

use super::*;

const SERIAL: &str = "41414141414141414141414141414141";
pub(crate) const TICKET: Hash32 = Hash32([7; 32]);
pub(crate) const CA: KeyKinds = KeyKinds {
    ca: true,
    service_account: false,
    encryption: false,
};

fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32])
}

pub(crate) fn id(n: u8) -> MemberId {
    key(n).member_id()
}

pub(crate) fn apply(state: &mut MeshState, command: MeshCommand) {
    let index = state.applied().map_or(1, |at| at.index + 1);
    let outcome = state.apply(LogPosition { index, term: 1 }, 1, id(1), &command);
    outcome.into_result().unwrap();
}

fn access(state: &mut MeshState, change: AccessChange) {
    let reason = String::new();
    apply(state, MeshCommand::Access { change, reason });
}

pub(crate) fn issue(state: &mut MeshState, ticket: Hash32, class: Class) {
    let change = AccessChange::TicketIssued {
        ticket,
        class,
        expires_ms: 1_000,
        uses: 1,
    };
    access(state, change);
}

pub(crate) fn admit(state: &mut MeshState, n: u8, secret_hash: Hash32) {
    let command = MeshCommand::Admit {
        member: id(n),
        name: format!("n{n}"),
        witness: false,
        secret_hash,
    };
    apply(state, command);
}

pub(crate) fn expel(state: &mut MeshState, n: u8) {
    let (member, reason) = (id(n), String::new());
    apply(state, MeshCommand::Expel { member, reason });
}

pub(crate) fn set_class(state: &mut MeshState, n: u8, class: Class) {
    access(state, AccessChange::Class { member: id(n), class });
}

pub(crate) fn rotate(state: &mut MeshState, steps: &[Step]) {
    for step in steps {
        access(state, AccessChange::KeyRotation { step: *step });
    }
}

fn revoke(state: &mut MeshState) {
    access(state, AccessChange::CertificateRevoked { serial: SERIAL.into() });
}

/// Returns a cluster of the control members 1 to 3 and the node 4, with one unused ticket.
pub(crate) fn saved() -> MeshState {
    let mut state = MeshState::default();
    let genesis = Genesis {
        founder: id(1),
        founder_name: "n1".into(),
        created_ms: 0,
        salt: Hash32([0; 32]),
    };
    apply(&mut state, MeshCommand::Found { genesis });
    apply(&mut state, MeshCommand::RaiseLevel { level: 4 });
    for (n, class) in [(2, Class::Control), (3, Class::Control), (4, Class::Node)] {
        issue(&mut state, Hash32([n; 32]), class);
        admit(&mut state, n, Hash32([n; 32]));
    }
    issue(&mut state, TICKET, Class::Control);
    state
}

fn recovered(mut state: MeshState, keep: &[u8]) -> MeshState {
    let event = sign_recover(&key(1), state.chain().unwrap(), keep.iter().copied().map(id));
    let Event::Recover {
        epoch,
        survivor,
        keep,
        signature,
    } = event
    else {
        panic!("{event:?}");
    };
    let command = MeshCommand::Recover {
        epoch,
        survivor,
        keep,
        signature,
    };
    apply(&mut state, command);
    state
}

fn restored() -> MeshState {
    recovered(saved(), &[1, 2, 3, 4])
}

#[test]
fn later_revocations_are_outstanding_until_they_are_applied_again() {
    let (mut old, mut new) = (saved(), restored());
    let (request, hash) = (Step::Request { keys: CA, grace_s: 600 }, Hash32([9; 32]));
    let rotation = [request, Step::Add(hash), Step::Switch(hash), Step::Drop(hash)];
    revoke(&mut old);
    access(&mut old, AccessChange::TicketRevoked { ticket: TICKET });
    expel(&mut old, 3);
    set_class(&mut old, 2, Class::Node);
    rotate(&mut old, &rotation);
    let superseded = Superseded::between(&old, &new).unwrap();
    let (all, again) = (
        superseded.outstanding(&new, 1),
        Revocation::Rotate { keys: CA, grace_s: 0 },
    );
    assert_eq!(
        all[..2],
        [Revocation::Certificate(SERIAL.into()), Revocation::Ticket(TICKET)]
    );
    assert!(all[2..4].contains(&Revocation::Expel(id(3))) && all[2..4].contains(&Revocation::Node(id(2))));
    assert_eq!(all[4..], *std::slice::from_ref(&again));

    // The stolen member would receive the keys of this rotation.
    rotate(&mut new, &rotation);
    revoke(&mut new);
    access(&mut new, AccessChange::TicketRevoked { ticket: TICKET });
    expel(&mut new, 3);
    set_class(&mut new, 2, Class::Node);
    set_class(&mut new, 2, Class::Control);
    assert_eq!(superseded.outstanding(&new, 1), [again]);
    rotate(&mut new, &[request]);
    assert_eq!(superseded.outstanding(&new, 1), []);
}

#[test]
fn join_secret_that_came_and_went_after_the_snapshot_is_revoked_again() {
    let (mut old, mut new, ticket) = (saved(), restored(), Hash32([8; 32]));
    let added = AccessChange::TicketIssued {
        ticket,
        class: Class::Control,
        expires_ms: join_secret::EXPIRES_MS,
        uses: u32::MAX,
    };
    access(&mut old, added);
    assert_eq!(Superseded::between(&old, &new), None);
    access(&mut old, AccessChange::TicketRevoked { ticket });
    let superseded = Superseded::between(&old, &new).unwrap();
    assert_eq!(superseded.outstanding(&new, 1), [Revocation::Ticket(ticket)]);
    access(&mut new, AccessChange::TicketRevoked { ticket });
    assert!(revokes(new.blocks(), ticket) && superseded.outstanding(&new, 1).is_empty());
}

#[test]
fn nothing_is_kept_without_a_lost_revocation() {
    let mut old = saved();
    assert_eq!(Superseded::between(&old, &restored()), None);
    set_class(&mut old, 2, Class::Node);
    set_class(&mut old, 2, Class::Control);
    assert_eq!(Superseded::between(&old, &restored()), None);
    revoke(&mut old);
    assert_eq!(Superseded::between(&old, &recovered(old.clone(), &[1])), None);
    // The old view is behind, and has not seen this ticket.
    let mut new = restored();
    issue(&mut new, Hash32([8; 32]), Class::Control);
    assert_eq!(Superseded::between(&saved(), &new), None);
}

#[test]
fn used_ticket_and_certificates_of_fenced_or_unknown_members_are_revoked() {
    let (mut old, new) = (saved(), recovered(saved(), &[1, 2]));
    admit(&mut old, 5, TICKET);
    expel(&mut old, 5);
    expel(&mut old, 3);
    let outstanding = Superseded::between(&old, &new).unwrap().outstanding(&new, 1);
    assert_eq!(outstanding.len(), 3, "{outstanding:?}");
    for n in [3, 5] {
        assert!(outstanding.contains(&Revocation::Certificate(wildcard_serial(&id(n)))));
    }
    assert_eq!(outstanding[2], Revocation::Ticket(TICKET));
}

#[test]
fn untrusted_blocks_count_up_to_a_seal_that_a_control_member_signed() {
    let (mut old, new) = (saved(), restored());
    revoke(&mut old);
    expel(&mut old, 3);
    let cluster = old.chain().unwrap().cluster();
    let seal = |block: &Block, n| {
        let signature = sign_seal(&key(n), cluster, block.index, block.hash());
        Seal::assemble(block.index, block.hash(), [signature])
    };
    let unsealed = Superseded::between(&old, &new).unwrap();
    let [revocation, expulsion] = &unsealed.blocks[..] else {
        panic!("{unsealed:?}");
    };
    let proven = |blocks: &[Block], seals: Vec<Seal>| {
        let claim = Superseded {
            blocks: blocks.to_vec(),
            seals,
            spent_tickets: vec![TICKET],
            cluster,
            lost_from: None,
        };
        claim.verified(&new).map(|proven| proven.outstanding(&new, 1).len())
    };
    let both = &unsealed.blocks[..];
    assert_eq!(proven(both, vec![seal(expulsion, 2)]), Some(2));
    assert_eq!(proven(both, vec![seal(expulsion, 4), seal(revocation, 2)]), Some(1));
    assert_eq!(proven(both, Vec::new()), None);
    assert_eq!(proven(both, vec![seal(expulsion, 4), seal(expulsion, 9)]), None);
    assert_eq!(
        proven(&both[1..], vec![seal(expulsion, 2)]),
        None,
        "no link to the current chain"
    );
    let mut altered = both.to_vec();
    altered[0].event = Event::Expel { member: id(2) };
    assert_eq!(proven(&altered, vec![seal(expulsion, 2)]), None);
    let current = &new.blocks()[..2];
    assert_eq!(proven(current, vec![seal(&current[1], 2)]), None, "not superseded");
}

#[test]
fn release_key_changes_are_applied_again() {
    let [old, new] = [1, 2].map(|seed| revoada_core::release::ReleaseSigner::from_seed(&[seed; 32]).key());
    let keys = |added: &[_], removed: &[_]| ReleaseRecord::Keys {
        added: added.to_vec(),
        removed: removed.to_vec(),
    };
    let with = |state: &MeshState, record: ReleaseRecord, reason: &str| {
        let (mut state, config, reason) = (state.clone(), record.encode(0), reason.to_owned());
        apply(&mut state, MeshCommand::RaiseApplication { config, reason });
        state
    };
    let mut without = saved();
    apply(&mut without, MeshCommand::RaiseLevel { level: 6 });
    let first = with(&without, keys(&[old], &[]), "");
    let both = with(&first, keys(&[new], &[]), "");
    let rotated = with(&both, keys(&[], &[old]), "");
    let lost = |restored: &MeshState| Superseded::between(&rotated, restored).unwrap();
    assert_eq!(lost(&without).release_keys(&without), Some(keys(&[new], &[])));
    assert_eq!(lost(&first).release_keys(&first), Some(keys(&[new], &[old])));
    assert_eq!(lost(&both).release_keys(&both), Some(keys(&[], &[old])));
    // A member whose blocks end before the removal does not bring the old key back.
    let repaired = with(&without, keys(&[new], &[]), REASON);
    assert_eq!(Superseded::between(&first, &repaired), None);
    let chosen = with(&without, keys(&[old], &[]), "asked for by ana");
    assert_eq!(lost(&without).release_keys(&chosen), None);
}

#[test]
fn restore_without_later_blocks_ends_every_credential_of_the_snapshot_once() {
    let mut state = saved();
    let certificate = |serial: &str| AccessChange::CertificateIssued {
        serial: serial.into(),
        user: "ana".into(),
        groups: Vec::new(),
        expires_ms: 1_000,
    };
    access(&mut state, certificate(SERIAL));
    let lost = Superseded::lost(&state).unwrap();
    let mut state = recovered(state, &[1, 2, 3, 4]);
    issue(&mut state, Hash32([8; 32]), Class::Control);
    access(&mut state, certificate(&"42".repeat(16)));
    let keys = ALL_KEYS;
    assert_eq!(
        lost.outstanding(&state, 0),
        [
            Revocation::Certificate(SERIAL.into()),
            Revocation::Ticket(TICKET),
            Revocation::Rotate { keys, grace_s: 0 }
        ]
    );
    assert_eq!(lost.clone().verified(&state), None, "a node cannot claim it");
    revoke(&mut state);
    access(&mut state, AccessChange::TicketRevoked { ticket: TICKET });
    rotate(&mut state, &[Step::Request { keys, grace_s: 0 }]);
    assert_eq!(lost.outstanding(&state, 0), []);
}
