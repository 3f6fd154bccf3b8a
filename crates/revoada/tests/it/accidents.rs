//! Faults that must not lose data: a lost log, a diverged replica, an unknown entry and a mistaken recovery.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use revoada::Status;
use revoada_mesh::Trust;
use tokio::test;

use crate::it::cluster::{alone, voters};
use crate::it::harness::{FUTURE, Node, wait};
use crate::it::muted_gossip::MUTED;

async fn three(root: &Path) -> [Node; 3] {
    let first = Node::found(root, 1).await;
    let ticket = first.ticket().await;
    let second = Node::join(root, 2, &ticket).await.unwrap();
    let third = Node::join(root, 3, &ticket).await.unwrap();
    for node in [&first, &second, &third] {
        wait(node, "three voters", |status| {
            voters(status) == 3 && status.transitions.is_empty()
        })
        .await;
        node.save();
    }
    [first, second, third]
}

fn has_alarm(node: &Node, code: &str) -> bool {
    node.member.findings().iter().any(|finding| finding.code == code)
}

async fn restart(root: &Path, n: u8, peers: &[&Node]) -> Node {
    Node::restart(
        root,
        n,
        "127.0.0.1:0",
        peers.iter().map(|peer| peer.address()).collect(),
    )
    .await
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn voter_without_its_log_does_not_vote_until_it_is_rebuilt() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let [first, second, third] = three(root.path()).await;
    third.kill().await;
    first.put("only on two").await.unwrap();
    first.kill().await;
    second.kill().await;
    std::fs::remove_dir_all(root.path().join("n2/raft")).unwrap();

    let third = restart(root.path(), 3, &[]).await;
    let second = restart(root.path(), 2, &[&third]).await;
    wait(&third, "the loss is known", |_| has_alarm(&third, "ReplicaRebuilding")).await;
    assert!(third.put("no majority").await.is_err());

    let first = restart(root.path(), 1, &[&second, &third]).await;
    wait(&second, "rebuilt", |status| {
        status.quorum && second.member.findings().is_empty()
    })
    .await;
    assert_eq!(second.list().await, ["only on two"]);
    first.kill().await;
    wait(&second, "it votes again", |status| {
        status.quorum && status.leader != Some(crate::it::harness::key(1).member_id())
    })
    .await;
    assert_eq!(second.put("after").await.unwrap(), "2");
    second.kill().await;
    third.kill().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn diverged_replica_is_rebuilt_and_an_unknown_entry_stops_one() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let [first, second, third] = three(root.path()).await;
    third.corrupt();
    first.put("a").await.unwrap();
    wait(&third, "rebuilt", |_| third.local_list() == Some(vec!["a".into()])).await;
    wait(&first, "equal hashes", |status| {
        let hash = status.members[0].state_hash;
        hash.is_some()
            && status.members.iter().all(|member| member.state_hash == hash)
            && first.member.findings().is_empty()
    })
    .await;

    let leader = first.member.status().leader;
    let older = if leader == Some(second.member.id()) {
        &third
    } else {
        &second
    };
    older.forget_future();
    first.put(FUTURE).await.unwrap();
    let mut halted = older.member.watch_halted();
    let reason = tokio::time::timeout(Duration::from_secs(30), halted.wait_for(Option::is_some)).await;
    let reason = reason.unwrap().unwrap().clone().unwrap();
    assert!(reason.contains("cannot be decoded"), "{reason}");
    for node in [first, second, third] {
        node.kill().await;
    }
}

/// Recovers the third of three voters alone, stops all, and returns the survivor with its proof.
async fn recovered_alone(root: &Path) -> (revoada_core::MemberId, bytes::Bytes) {
    let [first, second, third] = three(root).await;
    first.kill().await;
    second.kill().await;
    wait(&third, "the others are dead", |status| {
        status.members.iter().filter(|member| member.state == "dead").count() == 2
    })
    .await;
    third.member.recover(false).await.unwrap();
    wait(&third, "the new epoch", |status| status.epoch == 2).await;
    let (survivor, proof) = (third.member.id(), third.trust.evidence());
    assert!(!proof.is_empty());
    third.kill().await;
    (survivor, proof)
}

/// Waits until `node`, whose API is not ready, has run a whole round of gossip. Each round starts by publishing the
/// readiness, so one lies between two changes that `observer` sees.
async fn wait_for_gossip_round(node: &Node, observer: &Node) {
    for ready in [true, false] {
        node.member.set_api_ready(ready);
        wait(observer, "the readiness is gossiped", |status| {
            let mut members = status.members.iter();
            members.any(|member| member.name == node.name && member.state == "alive" && member.api_ready == ready)
        })
        .await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_is_not_refused_on_a_quorum_with_a_voter_that_has_followed() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let (_, proof) = recovered_alone(root.path()).await;
    let first = restart(root.path(), 1, &[]).await;
    let second = restart(root.path(), 2, &[&first]).await;
    let sees_both = |status: &Status| status.members.iter().filter(|member| member.state == "alive").count() == 2;
    wait(&second, "a quorum", |status| status.quorum && sees_both(status)).await;
    // The guard learns of the quorum in the next round of gossip.
    wait_for_gossip_round(&second, &first).await;

    let (follower, claim) = (first.member.id(), second.trust.watch_claim());
    second.trust.on_evidence(follower, 2, proof.clone());
    assert!(!root.path().join(&second.name).join("refused-recovery").exists());
    first.kill().await;
    wait(&second, "the proof is accepted", |_| {
        second.trust.on_evidence(follower, 2, proof.clone());
        claim.has_changed().unwrap()
    })
    .await;
    second.kill().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_refuses_a_recovery_also_after_a_restart() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let (survivor, proof) = recovered_alone(root.path()).await;

    // The proof first arrives when Raft has a quorum and gossip does not see one yet.
    let muted = Arc::new(AtomicBool::new(true));
    let first = MUTED.scope(muted.clone(), restart(root.path(), 1, &[])).await;
    let second = MUTED.scope(muted.clone(), restart(root.path(), 2, &[&first])).await;
    // Without gossip, a write does not wait for a slow election.
    let mut attempt = 0;
    while let Err(error) = [&first, &second][attempt % 2].put(&attempt.to_string()).await {
        attempt += 1;
        assert!(attempt < 10, "{error}");
    }
    for node in [&first, &second] {
        let claim = node.trust.watch_claim();
        node.trust.on_evidence(survivor, 2, proof.clone());
        assert!(!claim.has_changed().unwrap(), "{}: {:?}", node.name, *claim.borrow());
    }
    muted.store(false, Ordering::Relaxed);

    let third = restart(root.path(), 3, &[]).await;
    for node in [&first, &second] {
        let (id, addresses) = third.address();
        revoada_mesh::Mesh::update_addresses(node.mesh.as_ref(), id, addresses);
        let refusal = root.path().join(&node.name).join("refused-recovery");
        wait(node, "refused", |_| {
            has_alarm(node, "RecoveryRefused") && refusal.exists()
        })
        .await;
    }

    second.kill().await;
    let second = restart(root.path(), 2, &[&third, &first]).await;
    wait(&second, "a quorum again", |status| status.quorum).await;
    // A write that failed may still have been applied.
    let mut list = second.list().await;
    list.retain(|value| (0..attempt).all(|failed| *value != failed.to_string()));
    assert_eq!(list, [attempt.to_string()]);
    for node in [first, second, third] {
        assert_eq!(*node.member.watch_halted().borrow(), None);
        node.kill().await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn panic_of_a_supervised_task_halts_the_member() {
    let root = tempfile::tempdir().unwrap();
    let node = Node::found(root.path(), 7).await;
    let mut halted = node.member.watch_halted();
    let (alive, ended) = tokio::sync::oneshot::channel::<()>();
    node.member.run(foundation::task::isolated("connection", async move {
        let _alive = alive;
        panic!("on purpose")
    }));
    ended.await.unwrap_err();
    // The first reason is kept, so it would name the isolated task if that had halted the member.
    node.member.supervise("example", async { panic!("on purpose") });
    let reason = halted.wait_for(Option::is_some).await.unwrap().clone().unwrap();
    assert!(reason.contains("\"example\" panicked"), "{reason}");
    node.kill().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn only_voter_falls_back_to_its_previous_snapshot() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("n8/raft/epoch-1/snapshots");
    let snapshots = || revoada_log::SnapshotStore::positions(&revoada_log::OsDisk, &dir).unwrap();
    let mut node = Node::found(root.path(), 8).await;
    let mut written = Vec::new();
    // In the first round there is no previous snapshot, but the log is complete.
    for (rounds, kept) in [(1, 1), (3, 2)] {
        for _ in 0..rounds {
            written.push(format!("write {}", written.len()));
            node.put(&written[written.len() - 1]).await.unwrap();
            node.member.compact_log().await.unwrap();
        }
        node.save();
        node.kill().await;
        assert_eq!(snapshots().len(), kept);
        let newest = dir.join(format!("snap-{:016x}", snapshots()[kept - 1]));
        let mut content = std::fs::read(&newest).unwrap();
        let middle = content.len() / 2;
        content[middle] ^= 1;
        std::fs::write(&newest, content).unwrap();

        node = restart(root.path(), 8, &[]).await;
        wait(&node, "a quorum", |status| status.quorum).await;
        assert_eq!(node.list().await, written);
        assert!(newest.with_extension("damaged").exists());
    }
    node.kill().await;
}
