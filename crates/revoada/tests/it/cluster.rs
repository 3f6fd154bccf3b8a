//! Cluster lifecycle tests: join, promotion, failure, replacement and recovery.

use foundation::Wait;
use futures_util::FutureExt as _;
use revoada::member::Departure;
use revoada_core::Role;
use revoada_core::chain::verify_bundle;
use revoada_core::consensus::Consensus;
use tokio::test;

use crate::it::harness::{Node, key, wait};

const READ_DEADLINE: std::time::Duration = std::time::Duration::from_secs(20);

pub(crate) fn voters(status: &revoada::Status) -> usize {
    status
        .members
        .iter()
        .filter(|member| member.role == Role::Voter)
        .count()
}

/// Runs one cluster at a time. With five clusters on two cores, the failure detectors would time out.
pub(crate) async fn alone() -> tokio::sync::MutexGuard<'static, ()> {
    static ALONE: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let filter = std::env::var("RUST_LOG").unwrap_or_else(|_| "warn,openraft=off".into());
    // The first test's subscriber is used by all tests.
    let _ = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_test_writer()
        .try_init();
    ALONE.lock().await
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn single_member_serves_writes_across_a_restart() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let node = Node::found(root.path(), 1).await;
    assert_eq!(node.put("a").await.unwrap(), "1");
    assert_eq!(node.list().await, ["a"]);
    let status = wait(&node, "sealed and quorum", |status| {
        status.quorum && status.leader.is_some()
    })
    .await;
    assert_eq!(status.members.len(), 1);
    let consensus = node.member.consensus();
    let is_immediate = || matches!(consensus.read_index(READ_DEADLINE).now_or_never(), Some(Ok(_)));
    let reading = Wait::new("a read without the Raft task", READ_DEADLINE);
    reading.until_true(is_immediate).await.unwrap();
    drop(consensus);
    node.member.shutdown().await;
    node.mesh.shutdown().await;
    let again = Node::restart(root.path(), 1, "127.0.0.1:0", Vec::new()).await;
    assert_eq!(again.put("b").await.unwrap(), "2");
    assert_eq!(again.list().await, ["a", "b"]);
    again.kill().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn cluster_keeps_serving_after_the_leader_fails() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let first = Node::found(root.path(), 1).await;
    let ticket = first.ticket().await;
    let second = Node::join(root.path(), 2, &ticket).await.unwrap();
    let third = Node::join(root.path(), 3, &ticket).await.unwrap();
    let fourth = Node::join(root.path(), 4, &ticket).await.unwrap();
    let status = wait(&first, "three voters and a standby", |status| {
        voters(status) == 3
            && status.transitions.is_empty()
            && status.members.iter().any(|member| member.role == Role::Standby)
    })
    .await;
    assert_eq!(status.leader, Some(key(1).member_id()));
    assert_eq!(second.put("via two").await.unwrap(), "1");
    assert_eq!(fourth.put("via four").await.unwrap(), "2");
    assert_eq!(third.list().await, ["via two", "via four"]);
    wait(&fourth, "every block is sealed", |status| {
        status.chain.sealed == status.chain.height && status.chain.height >= 6
    })
    .await;
    verify_bundle(&fourth.member.bundle(), Some(fourth.member.cluster())).unwrap();

    first.kill().await;
    assert_eq!(second.put("after the death").await.unwrap(), "3");
    let one = key(1).member_id();
    wait(&third, "the dead voter is replaced", |status| {
        voters(status) == 3
            && status
                .members
                .iter()
                .all(|member| member.id != one || member.role == Role::Worker)
    })
    .await;
    assert_eq!(fourth.list().await, ["via two", "via four", "after the death"]);

    let back = Node::restart(root.path(), 1, "127.0.0.1:0", vec![second.address(), third.address()]).await;
    wait(&back, "the returned member is a standby", |status| {
        status
            .members
            .iter()
            .any(|member| member.id == one && member.role == Role::Standby)
    })
    .await;
    assert_eq!(back.put("from the returned").await.unwrap(), "4");
    for node in [back, second, third, fourth] {
        node.kill().await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn recovery_from_quorum_loss_fences_the_old_voters() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let first = Node::found(root.path(), 1).await;
    let ticket = first.ticket().await;
    let second = Node::join(root.path(), 2, &ticket).await.unwrap();
    let third = Node::join(root.path(), 3, &ticket).await.unwrap();
    let fourth = Node::join(root.path(), 4, &ticket).await.unwrap();
    first
        .member
        .set_formation(
            revoada_core::formation::Formation {
                voters: Some(3),
                standbys: Some(0),
                ..Default::default()
            },
            "",
        )
        .await
        .unwrap();
    wait(&first, "three voters", |status| {
        voters(status) == 3 && status.transitions.is_empty()
    })
    .await;
    second.put("before").await.unwrap();

    // Lose the quorum: two voters die permanently. One voter and one worker remain.
    let mut nodes = vec![first, second, third, fourth];
    // The other members may not have learned of their promotion yet.
    let view = nodes[0].member.membership_view();
    let is_voter = |node: &Node| view.role(&node.key.member_id()) == Some(Role::Voter);
    let survivor = nodes.iter().position(is_voter).unwrap();
    let survivor = nodes.remove(survivor);
    let worker = nodes.iter().position(|node| !is_voter(node)).unwrap();
    let worker = nodes.remove(worker);
    let dead: Vec<u8> = nodes.iter().map(|node| node.name[1..].parse().unwrap()).collect();
    for node in nodes {
        node.kill().await;
    }
    wait(&survivor, "the loss is noticed", |status| {
        !status.quorum && status.members.iter().filter(|member| member.state == "dead").count() == 2
    })
    .await;
    wait(&worker, "the worker notices it too", |status| !status.quorum).await;
    let refused = survivor.member.consensus().status();
    assert_eq!(refused.missing.len(), 2);
    assert!(matches!(
        survivor.put("lost").await,
        Err(revoada_core::consensus::ProposeError::NoQuorum { .. })
    ));
    // The survivor was once the only voter, and then read without a confirmation.
    assert!(survivor.member.consensus().read_index(READ_DEADLINE).await.is_err());
    assert_eq!(survivor.local_list().unwrap(), ["before"]);

    let epoch = survivor.member.recover(false).await.unwrap();
    assert_eq!(epoch, 2);
    let status = wait(&survivor, "a new epoch with a quorum", |status| {
        status.epoch == 2 && status.quorum
    })
    .await;
    assert_eq!(status.members.len(), 2);
    survivor.put("after").await.unwrap();
    let list = survivor.list().await;
    assert_eq!(list.first().map(String::as_str), Some("before"));
    assert_eq!(list.last().map(String::as_str), Some("after"));
    wait(&worker, "the worker follows into the new epoch", |status| {
        status.epoch == 2
    })
    .await;
    assert!(worker.put("from the worker").await.is_ok());
    verify_bundle(&survivor.member.bundle(), Some(survivor.member.cluster())).unwrap();

    // An old voter returns, learns that it is fenced, and stays out.
    let back = Node::restart(root.path(), dead[0], "127.0.0.1:0", vec![survivor.address()]).await;
    let mut halted = back.member.watch_halted();
    let reason = tokio::time::timeout(std::time::Duration::from_secs(20), halted.wait_for(Option::is_some)).await;
    let reason = reason
        .expect("the returned member is told in time")
        .unwrap()
        .clone()
        .unwrap();
    assert!(reason.contains("fenced") && reason.contains("epoch 2"), "{reason}");
    assert!(back.put("from the past").await.is_err());
    back.kill().await;
    let (_, fenced) = revoada::MemberTrust::load(
        &revoada_log::OsDisk,
        &root.path().join(format!("n{}/member.bin", dead[0])),
    )
    .unwrap()
    .unwrap();
    assert!(fenced.unwrap().contains("join with a new ticket"));
    for node in [survivor, worker] {
        node.kill().await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn departed_and_expelled_members_are_refused() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let first = Node::found(root.path(), 1).await;
    let ticket = first.ticket().await;
    let second = Node::join(root.path(), 2, &ticket).await.unwrap();
    let third = Node::join(root.path(), 3, &ticket).await.unwrap();
    let fourth = Node::join(root.path(), 4, &ticket).await.unwrap();
    wait(&first, "three voters", |status| {
        voters(status) == 3 && status.transitions.is_empty()
    })
    .await;
    // The leader leaves. Its leadership and its vote move to other members first.
    first.put("a").await.unwrap();
    first.member.leave().await.unwrap();
    let reason = {
        let mut halted = first.member.watch_halted();
        halted.wait_for(Option::is_some).await.unwrap().clone().unwrap()
    };
    assert!(reason.contains("left"), "{reason}");
    assert!(first.member.is_removed());
    let (one, view) = (first.member.id(), first.member.membership_view());
    first.kill().await;
    let stored = Departure::load(&revoada_log::OsDisk, &root.path().join("n1"), one, &view);
    assert_eq!(stored, Some(Departure::Left));
    let status = wait(&second, "three voters without it", |status| {
        voters(status) == 3 && status.members.len() == 3
    })
    .await;
    assert!(status.members.iter().all(|member| member.name != "n1"));
    assert_eq!(fourth.list().await, ["a"]);

    let three = key(3).member_id();
    second.member.expel(three, "test").await.unwrap();
    let mut halted = third.member.watch_halted();
    let told = tokio::time::timeout(std::time::Duration::from_secs(20), halted.wait_for(Option::is_some)).await;
    assert!(told.unwrap().unwrap().clone().unwrap().contains("expelled"));
    assert!(third.put("no").await.is_err());
    let ticket = second.ticket().await;
    let again = Node::join(root.path(), 3, &ticket).await;
    assert!(
        matches!(again, Err(revoada::JoinError::Refused { .. })),
        "an expelled key does not come back"
    );
    let other = Node::join_as(root.path(), 9, &second.ticket().await, "0.9.0").await;
    other.expect("the format level decides, not the version").kill().await;
    for node in [second, third, fourth] {
        node.kill().await;
    }
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn another_survivor_follows_into_the_new_epoch() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let first = Node::found(root.path(), 1).await;
    let ticket = first.ticket().await;
    let mut nodes = vec![first];
    for n in 2..=5 {
        nodes.push(Node::join(root.path(), n, &ticket).await.unwrap());
    }
    wait(&nodes[0], "five voters", |status| {
        voters(status) == 5 && status.transitions.is_empty()
    })
    .await;
    nodes[3].put("before").await.unwrap();
    // The three voters that die are a quorum, so the write can commit before it reaches the survivor.
    assert_eq!(nodes[3].list().await, ["before"]);
    let (second, survivor) = (nodes.pop().unwrap(), nodes.pop().unwrap());
    futures_util::future::join_all(nodes.into_iter().map(Node::kill)).await;
    wait(&survivor, "the loss is noticed", |status| {
        status.members.iter().filter(|member| member.state == "dead").count() == 3
    })
    .await;
    // Forced, because the other survivor may be one entry ahead.
    survivor.member.recover(true).await.unwrap();
    survivor.put("after").await.unwrap();
    let id = second.key.member_id();
    wait(&second, "the other survivor has a replica of the new epoch", |status| {
        status.epoch == 2
            && status
                .members
                .iter()
                .any(|member| member.id == id && member.role == Role::Standby)
    })
    .await;
    let list = second.list().await;
    assert_eq!(list.first().map(String::as_str), Some("before"));
    assert_eq!(list.last().map(String::as_str), Some("after"));
    assert!(second.dir_of_epoch(1).exists() && second.dir_of_epoch(2).exists());
    for node in [survivor, second] {
        node.kill().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slow_write_is_appended_once() {
    use revoada_core::consensus::Consensus;
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let node = Node::found(root.path(), 1).await;
    let consensus = node.member.consensus();
    let propose = async |text: &'static str| {
        let deadline = std::time::Duration::from_secs(60);
        consensus.propose(text.into(), None, deadline).await.unwrap().index
    };
    // The entries of a new cluster are appended during the first write.
    propose(crate::it::harness::SLOW).await;
    propose("first").await;
    let slow = propose(crate::it::harness::SLOW).await;
    assert_eq!(propose("next").await, slow + 1);
    node.kill().await;
}

#[test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_does_not_wait_for_a_successor_that_has_stopped() {
    let _alone = alone().await;
    let root = tempfile::tempdir().unwrap();
    let first = Node::found(root.path(), 1).await;
    let ticket = first.ticket().await;
    let second = Node::join(root.path(), 2, &ticket).await.unwrap();
    let third = Node::join(root.path(), 3, &ticket).await.unwrap();
    let is_settled = |status: &revoada::Status| voters(status) == 3 && status.transitions.is_empty();
    let leader = wait(&first, "three voters", is_settled).await.leader;
    let mut nodes = [first, second, third];
    nodes.sort_by_key(|node| Some(node.member.id()) != leader);
    let [leader, second, third] = nodes;
    tokio::join!(second.kill(), third.kill());
    // Gossip still shows both as alive.
    let handed = leader
        .member
        .hand_over_leadership(std::time::Duration::from_secs(20))
        .await;
    assert!(!format!("{handed:?}").contains("no new leader within"), "{handed:?}");
    leader.kill().await;
}
