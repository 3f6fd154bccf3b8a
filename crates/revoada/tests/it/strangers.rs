//! The answers of a join connection to callers with and without a valid ticket.

use std::sync::atomic::{AtomicBool, Ordering};

use revoada::member::join_checked;
use revoada::quic::QuicJoinDialer;
use revoada::{JoinError, JoinParams, RequestedName};
use revoada_core::Class;
use revoada_core::chain::Block;
use revoada_core::env::Clock;
use revoada_core::ticket::Ticket;

use crate::harness::{Node, VERSION, key};

/// A wrong clock, so that no join succeeds.
struct Epoch;

impl Clock for Epoch {
    fn unix_ms(&self) -> u64 {
        0
    }
}

/// Tries to join through one member. Returns whether the caller got the chain, and the error.
async fn ask(member: &Node, caller: u8, ticket: &Ticket) -> (bool, JoinError) {
    let params = JoinParams {
        ticket: Ticket {
            addresses: vec![member.mesh.local_addr().to_string()],
            ..ticket.clone()
        },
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
    let joined = join_checked(&QuicJoinDialer, &key(caller), &params, &Epoch, Some(&check)).await;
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
    let valid = issuer.member.issue_ticket(expires_ms, 1, false).await.unwrap();
    let spent = issuer
        .member
        .issue_ticket_for(Class::Node, expires_ms, 1, "")
        .await
        .unwrap();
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
    crate::harness::wait(&issuer, "the expulsion", |status| status.members.len() == 1).await;
    tokio::join!(
        assert_learns(false, &issuer, 233, &valid),
        assert_learns(false, &issuer, 232, &spent)
    );
}
