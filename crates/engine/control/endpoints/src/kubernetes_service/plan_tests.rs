//! Tests of the endpoints of the Service `kubernetes`.

use engenho_controller_testing::{health_with, member};
use revoada_core::health::Cause;
use serde_json::json;

use super::*;

#[test]
fn only_live_voters_and_standbys_are_endpoints() {
    let mut members = vec![
        member(1, Role::Voter),
        member(2, Role::Standby),
        member(3, Role::Worker),
        member(4, Role::Witness),
        member(5, Role::Voter),
        member(6, Role::Voter),
        member(7, Role::Voter),
    ];
    members[4].is_alive = false;
    members[5].report = None;
    let report = members[6].report.as_mut().unwrap();
    report.internal_addresses = ["127.0.0.1", "169.254.0.1", "fe80::1", "fd00::7", "10.0.0.7", "10.0.0.8"]
        .map(|address| address.parse().unwrap())
        .to_vec();
    let texts = |is_v6| -> Vec<String> {
        addresses(&members, is_v6)
            .unwrap()
            .1
            .iter()
            .map(IpAddr::to_string)
            .collect()
    };
    assert_eq!(texts(false), ["10.0.0.1", "10.0.0.2", "10.0.0.7"]);
    assert_eq!(texts(true), ["fd00::7"]);
}

#[test]
fn endpoints_use_listen_addresses_and_the_most_common_port() {
    let published = |apis: &[&str]| {
        let members = apis.iter().zip(1..).map(|(api, number)| {
            let mut member = member(number, Role::Voter);
            member.report.as_mut().unwrap().api = Some(api.parse().unwrap());
            member
        });
        addresses(&members.collect::<Vec<_>>(), false).map(|found| format!("{found:?}"))
    };
    let mixed = published(&["10.0.0.1:443", "10.0.0.2:6443", "10.9.9.3:443"]);
    assert_eq!(mixed.as_deref(), Some("(443, {10.0.0.1, 10.9.9.3})"));
    assert_eq!(published(&["127.0.0.1:6443"]), None);
}

#[test]
fn unhealthy_members_are_endpoints_only_as_a_last_resort() {
    let members = [1, 2, 3].map(|number| member(number, Role::Voter));
    let published = |faults: &[(&str, Cause)]| {
        let found = best_addresses(&members, &health_with(&members, faults).verdicts, false);
        format!("{:?}", found.unwrap().1)
    };
    let (disk, replica, network) = (Cause::DiskStalled, Cause::ReplicaStalled, Cause::NetworkLossy);
    assert_eq!(published(&[("n1", replica), ("n2", network)]), "{10.0.0.3}");
    assert_eq!(published(&[("n1", disk), ("n2", network), ("n3", disk)]), "{10.0.0.2}");
    let all = "{10.0.0.1, 10.0.0.2, 10.0.0.3}";
    assert_eq!(published(&[("n1", disk), ("n2", disk), ("n3", replica)]), all);
    assert_eq!(published(&[("n1", Cause::RuntimeFailed)]), all);
}

#[test]
fn both_objects_are_written_once() {
    let addresses: BTreeSet<IpAddr> = [[10, 0, 0, 1].into()].into();
    let slice = slice(&addresses, 6443, None).unwrap();
    let endpoints = endpoints(&addresses, 6443, None).unwrap();
    assert_eq!(super::slice(&addresses, 6443, Some(&slice)), None);
    assert_eq!(super::endpoints(&addresses, 6443, Some(&endpoints)), None);
    assert!(super::slice(&addresses, 6444, Some(&slice)).is_some());
    assert_eq!(
        serde_json::to_value(&endpoints).unwrap()["subsets"],
        json!([{"addresses": [{"ip": "10.0.0.1"}], "ports": [{"name": "https", "port": 6443, "protocol": "TCP"}]}])
    );
}
