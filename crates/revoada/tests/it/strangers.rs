//! The answers of a join connection to callers with and without a valid ticket.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foundation::Wait;
use hyper_util::rt::TokioIo;
use revoada::member::{AbsentMembers, join};
use revoada::quic::QuicJoinDialer;
use revoada::{JoinDialer, JoinError, JoinParams, RequestedName};
use revoada_core::Class;
use revoada_core::chain::{Block, Bundle, Event, verify_bundle};
use revoada_core::env::Clock;
use revoada_core::format::CUSTODY;
use revoada_core::ticket::Ticket;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::it::harness::{Node, VERSION, key, wait};

#[allow(dead_code, unreachable_pub, clippy::all)]
mod pb {
    tonic::include_proto!("engenho.mesh.v1");
}

/// A wrong clock, so that no join succeeds.
struct Epoch;

impl Clock for Epoch {
    fn unix_ms(&self) -> u64 {
        0
    }
}

/// Returns the ticket with only this member's address.
fn through(member: &Node, ticket: &Ticket) -> Ticket {
    Ticket {
        addresses: vec![member.mesh.local_addr().to_string()],
        ..ticket.clone()
    }
}

/// Opens a join connection without the checks of a joining member.
async fn connect(member: &Node, caller: u8) -> pb::join_client::JoinClient<Channel> {
    let address = member.mesh.local_addr();
    let connector = tower::service_fn(move |_: Uri| async move {
        let dialled = QuicJoinDialer.dial(&address.to_string(), &key(caller)).await;
        dialled.map(|(_, stream)| TokioIo::new(stream))
    });
    let endpoint = Endpoint::from_static("http://join.mesh");
    pb::join_client::JoinClient::new(endpoint.connect_with_connector(connector).await.unwrap())
}

/// Sends a join without a tag.
async fn join_untagged(member: &Node, caller: u8, secret: [u8; 32]) -> Result<(), pb::Failure> {
    let request = pb::JoinRequest {
        secret: Bytes::copy_from_slice(&secret),
        name: format!("n{caller}"),
        unix_ms: member.member.clock().unix_ms(),
        level_min: 1,
        level_max: revoada_core::format::SUPPORTED.max,
        ..Default::default()
    };
    let reply = connect(member, caller).await.join(request).await.unwrap();
    match reply.into_inner().result.unwrap() {
        pb::join_reply::Result::Joined(_) => Ok(()),
        pb::join_reply::Result::Refused(failure) => Err(failure),
    }
}

/// Returns the blocks that the hash of a ticket shows to a new key.
async fn read_chain(member: &Node, caller: u8, ticket: &Ticket) -> Vec<Block> {
    let ends = [key(caller).member_id().0, member.key.member_id().0].concat();
    let tag = |secret: &[u8]| {
        let key = blake3::derive_key("engenho 2027 join tag v1", secret);
        Bytes::copy_from_slice(blake3::keyed_hash(&key, &ends).as_bytes())
    };
    let request = pb::ProveRequest {
        ticket_tag: tag(&ticket.secret_hash().0),
        cluster_tag: tag(ticket.cluster.as_bytes()),
        secret_proof: None,
    };
    let reply = connect(member, caller).await.prove(request).await.unwrap();
    let bundle = Bundle::from_json(&reply.get_ref().bundle_json).unwrap();
    verify_bundle(&bundle, Some(ticket.cluster)).unwrap();
    bundle.blocks
}

async fn node_ticket(issuer: &Node, uses: u32) -> Ticket {
    issuer.reach_base_level().await;
    let expires_ms = issuer.member.clock().unix_ms() + 600_000;
    issuer
        .member
        .issue_ticket(Class::Node, expires_ms, uses, "")
        .await
        .unwrap()
}

async fn wait_for_seals(member: &Node) {
    let is_sealed = || member.member.membership_view().chain().unsealed().next().is_none();
    Wait::new("the seals", Duration::from_secs(60))
        .until_true(is_sealed)
        .await
        .unwrap();
}

/// Tries to join through one member. Returns whether the caller got the chain, and the error.
async fn ask(member: &Node, caller: u8, ticket: &Ticket) -> (bool, JoinError) {
    let params = JoinParams {
        ticket: through(member, ticket),
        name: RequestedName {
            name: format!("n{caller}"),
            is_explicit: true,
        },
        witness: false,
        version: VERSION.into(),
    };
    let has_read = AtomicBool::new(false);
    let check = |_: &[Block]| {
        has_read.store(true, Ordering::Relaxed);
        None
    };
    let joined = join(&QuicJoinDialer, &key(caller), &params, &Epoch, Some(&check)).await;
    (has_read.into_inner(), joined.unwrap_err())
}

async fn assert_learns(expected: bool, member: &Node, caller: u8, ticket: &Ticket) {
    let (has_read, error) = ask(member, caller, ticket).await;
    assert_eq!(
        [has_read, error.to_string().contains("clock")],
        [expected; 2],
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_members_and_ticket_holders_read_the_chain() {
    let root = tempfile::tempdir().unwrap();
    let issuer = Node::found(root.path(), 231).await;
    let expires_ms = issuer.member.clock().unix_ms() + 600_000;
    let valid = issuer
        .member
        .issue_ticket(Class::Control, expires_ms, 1, "")
        .await
        .unwrap();
    let spent = node_ticket(&issuer, 1).await;
    let node = Node::join(root.path(), 232, &spent).await.unwrap();
    let mut unknown = valid.clone();
    unknown.secret[31] ^= 1;

    assert_learns(true, &issuer, 233, &valid).await;
    assert_learns(true, &issuer, 232, &spent).await;
    tokio::join!(
        assert_learns(false, &issuer, 233, &spent),
        assert_learns(false, &issuer, 233, &unknown),
        assert_learns(false, &node, 233, &unknown),
    );

    let other = Node::found(root.path(), 234).await;
    let answer = ask(&other, 233, &valid).await;
    assert!(matches!(answer, (false, JoinError::WrongCluster { .. })), "{answer:?}");

    issuer.member.revoke_tickets().await.unwrap();
    issuer.member.expel(node.key.member_id(), "test").await.unwrap();
    wait(&issuer, "the expulsion", |status| status.members.len() == 1).await;
    tokio::join!(
        assert_learns(false, &issuer, 233, &valid),
        assert_learns(false, &issuer, 232, &spent)
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invalid_ticket_costs_no_log_entry_and_shows_neither_class_nor_quorum() {
    let root = tempfile::tempdir().unwrap();
    let issuer = Node::found(root.path(), 235).await;
    let spent = node_ticket(&issuer, 1).await;
    let node = Node::join(root.path(), 236, &spent).await.unwrap();
    wait_for_seals(&issuer).await;
    let version = issuer.member.membership_view().version();
    let mut unknown = spent.clone();
    unknown.secret[31] ^= 1;

    let used_up = join_untagged(&issuer, 237, spent.secret).await.unwrap_err();
    assert!(used_up.message.starts_with("the ticket is used up"), "{used_up:?}");
    let refusal = join_untagged(&issuer, 237, unknown.secret).await;
    assert!(refusal.is_err());
    assert_eq!(join_untagged(&node, 237, unknown.secret).await, refusal);
    assert_eq!(issuer.member.membership_view().version(), version);

    issuer.kill().await;
    let lost_quorum = async || match ask(&node, 237, &unknown).await.1 {
        JoinError::Unreachable { last, .. } if last.contains("no quorum") => Ok(()),
        other => Err(other),
    };
    Wait::new("the loss of the quorum", Duration::from_secs(60))
        .until(lost_quorum)
        .await
        .unwrap();
    assert_eq!(join_untagged(&node, 237, unknown.secret).await, refusal);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_release_gets_advice_instead_of_the_chain() {
    let root = tempfile::tempdir().unwrap();
    let issuer = Node::found(root.path(), 238).await;
    let refusal = connect(&issuer, 239)
        .await
        .prove(pb::ProveRequest::default())
        .await
        .unwrap_err();
    assert!(refusal.message().contains("install the cluster's release"), "{refusal}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticket_from_before_an_expulsion_shows_no_later_block_and_still_admits() {
    let root = tempfile::tempdir().unwrap();
    let issuer = Node::found(root.path(), 240).await;
    let ticket = node_ticket(&issuer, 5).await;
    let older = Node::join(root.path(), 241, &issuer.ticket().await).await.unwrap();
    let expelled = Node::join(root.path(), 242, &ticket).await.unwrap();
    wait_for_seals(&issuer).await;
    issuer.member.expel(expelled.key.member_id(), "test").await.unwrap();
    let fresh = node_ticket(&issuer, 1).await;

    let blocks = read_chain(&older, 243, &fresh).await;
    let expulsion = blocks
        .iter()
        .position(|block| matches!(block.event, Event::Expel { .. }))
        .unwrap();
    assert_eq!(read_chain(&older, 243, &ticket).await, blocks[..expulsion]);

    let newer = Node::join(root.path(), 244, &through(&older, &ticket)).await.unwrap();
    let (_, refusal) = ask(&newer, 243, &ticket).await;
    assert!(refusal.to_string().contains("expelled or fenced after"), "{refusal}");
    let mut both = through(&newer, &ticket);
    both.addresses.extend(ticket.addresses);
    Node::admitted(&QuicJoinDialer, 243, &both, VERSION).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ticket_is_sent_only_to_a_member_whose_chain_has_its_anchor() {
    let root = tempfile::tempdir().unwrap();
    let issuer = Node::found(root.path(), 245).await;
    let earlier = node_ticket(&issuer, 1).await;
    assert_eq!(earlier.anchor, None);
    let raised = issuer.member.raise_level_to(CUSTODY, AbsentMembers::TrustLastHeartbeat);
    assert_eq!(raised.await.unwrap(), CUSTODY);
    let other = Node::join(root.path(), 246, &issuer.ticket().await).await.unwrap();
    let ticket = node_ticket(&issuer, 1).await;
    assert!(ticket.anchor.is_some());

    let of_another_chain = Ticket {
        anchor: Some(revoada_core::Hash32([1; 32])),
        ..ticket.clone()
    };
    let (_, refusal) = ask(&other, 247, &of_another_chain).await;
    assert!(refusal.to_string().contains("lacks the block that issued"), "{refusal}");
    for (caller, ticket) in [(247, ticket), (248, earlier)] {
        let ticket = through(&other, &ticket);
        Node::admitted(&QuicJoinDialer, caller, &ticket, VERSION).await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_revokes_the_tickets_of_an_expulsion_whose_command_has_died() {
    let root = tempfile::tempdir().unwrap();
    let leader = Node::found(root.path(), 249).await;
    let ticket = node_ticket(&leader, 5).await;
    let node = Node::join(root.path(), 250, &ticket).await.unwrap();
    let expelled = leader
        .member
        .expel(node.key.member_id(), "disk not accounted for; stolen");
    expelled.await.unwrap();
    let later = node_ticket(&leader, 1).await;
    assert_eq!(leader.member.exposure().tickets, [ticket.secret_hash()]);

    let following = leader.member.clone().follow_expulsions();
    leader.member.supervise("exposed credentials", following);
    Wait::new("the revocation", Duration::from_secs(60))
        .until_true(|| leader.member.exposure().tickets.is_empty())
        .await
        .unwrap();
    assert_learns(false, &leader, 251, &ticket).await;
    assert_learns(true, &leader, 251, &later).await;
}
