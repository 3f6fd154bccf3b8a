//! Tests of host port planning.

use proptest::prelude::*;

use super::plan::{Changes, OwnedPort, add, keep};
use super::{HostPort, HostPortError};
use crate::Protocol;

fn port(host: u16, pod: &str) -> HostPort {
    HostPort {
        host_ip: None,
        host_port: host,
        protocol: Protocol::Tcp,
        pod_ip: pod.parse().unwrap(),
        pod_port: 80,
    }
}

fn held(owner: &str, port: HostPort) -> OwnedPort {
    OwnedPort {
        owner: owner.to_owned(),
        port,
    }
}

#[test]
fn add_replaces_the_ports_of_an_owner() {
    let before = [held("a", port(1, "10.0.0.1")), held("a", port(2, "10.0.0.1"))];
    let changes = add(&before, "a", &[port(2, "10.0.0.1"), port(3, "10.0.0.1")]).unwrap();
    assert_eq!(changes.remove, [before[0].clone()]);
    assert_eq!(changes.add, [held("a", port(3, "10.0.0.1"))]);
    assert!(
        add(
            &changes.apply(&before),
            "a",
            &[port(2, "10.0.0.1"), port(3, "10.0.0.1")]
        )
        .unwrap()
        .is_empty()
    );
}

#[test]
fn conflict_error_names_the_owner() {
    let before = [held("a", port(1, "10.0.0.1"))];
    let error = add(&before, "b", &[port(1, "10.0.0.2")]).unwrap_err();
    assert_eq!(error.to_string(), "host port 1/TCP is already in use by a");
    // The same port in another IP family does not conflict.
    assert!(add(&before, "b", &[port(1, "fd00::2")]).is_ok());
}

#[test]
fn invalid_ports_are_rejected() {
    let twice = [port(1, "10.0.0.1"), port(1, "10.0.0.2")];
    assert!(matches!(
        add(&[], "a", &twice),
        Err(HostPortError::Twice { port: 1, .. })
    ));
    assert!(matches!(
        add(&[], "a", &[port(0, "10.0.0.1")]),
        Err(HostPortError::Zero(_))
    ));
    let mixed = HostPort {
        host_ip: Some("10.0.0.9".parse().unwrap()),
        ..port(1, "fd00::1")
    };
    assert!(matches!(add(&[], "a", &[mixed]), Err(HostPortError::Versions { .. })));
}

fn some_port() -> impl Strategy<Value = HostPort> {
    (1_u16..5, 1_u8..4, any::<bool>()).prop_map(|(host, pod, addressed)| HostPort {
        host_ip: addressed.then(|| "192.0.2.1".parse().unwrap()),
        ..port(host, &format!("10.0.0.{pod}"))
    })
}

proptest! {
    /// From any state, the owner ends up with exactly the requested ports, other owners keep theirs, and no port is
    /// shared.
    #[test]
    fn add_changes_only_the_ports_of_its_owner(steps in prop::collection::vec((0_u8..4, prop::collection::vec(some_port(), 0..4)), 1..12)) {
        let mut state: Vec<OwnedPort> = Vec::new();
        for (owner, ports) in steps {
            let owner = owner.to_string();
            let Ok(changes) = add(&state, &owner, &ports) else { continue };
            let others = |state: &[OwnedPort]| {
                let mut others: Vec<_> = state.iter().filter(|held| held.owner != owner).map(|held| held.port).collect();
                others.sort();
                others
            };
            let after = changes.apply(&state);
            prop_assert_eq!(others(&state), others(&after));
            let mut mine: Vec<_> = after.iter().filter(|held| held.owner == owner).map(|held| held.port).collect();
            let mut wanted = ports.clone();
            mine.sort();
            wanted.sort();
            wanted.dedup();
            prop_assert_eq!(mine, wanted);
            state = after;
        }
        let all_gone = keep(&state, |_| false).apply(&state);
        prop_assert!(all_gone.is_empty());
        prop_assert_eq!(keep(&state, |_| true), Changes::default());
    }
}
