//! Joins in which the joining member reaches no control member at an address that this member knows.

use std::net::SocketAddr;

use revoada::quic::{Invited, invite, is_invitation};
use revoada::{Announcement, Status};
use revoada_core::Class;
use revoada_mesh::Identity;
use revoada_mesh::quic::JoinListener;

use crate::it::harness::{Node, VERSION, key, wait};

fn alive(count: usize) -> impl Fn(&Status) -> bool {
    move |status| {
        status
            .members
            .iter()
            .filter(|m| m.state == "alive" && !m.version.is_empty())
            .count()
            == count
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn invited_node_joins_and_passes_the_next_join_on() {
    let root = tempfile::tempdir().unwrap();
    let home = Node::found(root.path(), 201).await;
    let expires_ms = home.member.clock().unix_ms() + 600_000;
    home.reach_base_level().await;
    let mut ticket = home.member.issue_ticket(Class::Node, expires_ms, 1, "").await.unwrap();
    let identity = Identity::from_secret(key(202).expose_bytes());
    let listener = JoinListener::bind(&identity, ([127, 0, 0, 202], 0).into()).unwrap();
    let public = listener.local_addr();
    invite(&home.member, &mut ticket, vec![public]);
    assert!(is_invitation(&ticket));
    let mut joined = Node::admitted(&Invited::new(&listener, &ticket), 202, &ticket, VERSION)
        .await
        .unwrap();
    listener.close().await;
    joined.peers.clear();
    let node = Node::start_joined(root.path(), 202, joined, &public.to_string()).await;
    wait(&node, "both members", alive(2)).await;

    let mut ticket = home.ticket().await;
    assert!(!is_invitation(&ticket));
    ticket.addresses = vec![public.to_string()];
    let third = Node::join(root.path(), 203, &ticket).await.unwrap();
    assert_eq!(third.member.class(), Some(Class::Control));
    ticket.secret[31] ^= 1;
    let refused = Node::join(root.path(), 204, &ticket).await.err().unwrap();
    assert!(matches!(refused, revoada::JoinError::Refused { .. }), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tickets_have_the_names_and_addresses_that_only_peers_know() {
    let root = tempfile::tempdir().unwrap();
    let vm = Node::found(root.path(), 205).await;
    let (public, ticket) = (vm.mesh.local_addr(), vm.ticket().await);
    vm.member.announce(Announcement {
        addresses: vec![SocketAddr::from(([127, 0, 0, 205], public.port()))],
        version: VERSION.into(),
        ..Announcement::default()
    });
    vm.member
        .announce_mesh_names(vec!["no port".into(), "vm.invalid:7443".into()]);
    assert!(!vm.ticket().await.addresses.contains(&public.to_string()));
    let home = Node::join(root.path(), 206, &ticket).await.unwrap();
    for issuer in [&home, &vm] {
        let attempt = async || {
            let found = issuer.ticket().await.addresses;
            let is_complete = [public.to_string(), "vm.invalid:7443".into()]
                .iter()
                .all(|wanted| found.contains(wanted));
            is_complete.then_some(()).ok_or(format!("{found:?}"))
        };
        let seconds = std::time::Duration::from_secs;
        foundation::Wait::new("a complete ticket", seconds(60))
            .every(seconds(1))
            .until(attempt)
            .await
            .unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_waits_for_the_seal_of_the_only_member_in_reach() {
    let root = tempfile::tempdir().unwrap();
    let home = Node::found(root.path(), 221).await;
    let mut ticket = home.ticket().await;
    let mut joined = Node::admitted(&revoada::quic::QuicJoinDialer, 222, &ticket, VERSION)
        .await
        .unwrap();
    // The two never connect, so the seal stays away.
    joined.peers.clear();
    home.kill().await;
    let vm = Node::start_joined(root.path(), 222, joined, "127.0.0.1:0").await;
    ticket.addresses = vec![vm.mesh.local_addr().to_string()];
    let started = std::time::Instant::now();
    let error = Node::join(root.path(), 223, &ticket).await.err().unwrap();
    assert!(started.elapsed().as_secs() >= 5, "{error}");
}
