//! Persistence of nftables rules across proxy restarts, and their repair after a flush.

use std::net::TcpStream;
use std::time::Duration;

use engenho_nft::testing::netns::talk;
use engenho_nft::{Batch, Chain, Expression, Field, Netlink, Register, Rule, Set, Table, steps};
use serde_json::json;

use crate::it::testbed::{Testbed, expect, service, slice};

fn deny_a() -> serde_json::Value {
    json!({"kind": "NetworkPolicy", "metadata": {"namespace": "default", "name": "deny"},
        "spec": {"podSelector": {"matchLabels": {"name": "a"}}, "policyTypes": ["Ingress"]}})
}

#[test]
fn rules_survive_a_restart_and_an_api_outage() {
    let Some(testbed) = Testbed::new() else { return };
    let one = testbed.start("one");
    testbed.api.put_all([
        service("web", &["10.96.0.1"], json!({})),
        slice("web", &[("two", "10.1.2.1")]),
        deny_a(),
    ]);
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "none");
    let mut stream = testbed
        .b
        .run(|| TcpStream::connect_timeout(&"10.96.0.1:80".parse().unwrap(), Duration::from_secs(2)).unwrap());
    // The counter is updated after the rules are in force.
    engenho_nft::testing::netns::eventually(&true, || one.proxy.stats().service_table.transactions > 0);
    one.stop();
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "none");

    // The daemon restarts while the API server is still down.
    testbed.api.set_unavailable(true);
    let one = testbed.start("one");
    std::thread::sleep(Duration::from_millis(500));
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "none");
    // Objects change during the outage.
    testbed.api.put_all([
        service(
            "new",
            &["10.96.0.2"],
            json!({"type": "ClusterIP", "ports": [{"name": "tcp", "port": 80}]}),
        ),
        slice("new", &[("one", "10.1.1.1")]),
    ]);
    testbed.api.remove("networkpolicies", "default/deny").unwrap();
    testbed.api.set_unavailable(false);
    expect(&testbed.b, "10.96.0.2:80", "a 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "a 10.1.1.2");
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    assert_eq!(talk(&mut stream).unwrap(), "c 10.1.1.2");

    // A restart without changes needs no transaction.
    one.stop();
    let one = testbed.start("one");
    engenho_nft::testing::netns::eventually(&2, || one.proxy.stats().services);
    assert_eq!(one.proxy.stats().service_table.transactions, 0);
}

#[test]
fn flushed_tables_are_restored() {
    let Some(testbed) = Testbed::new() else { return };
    let one = testbed.start("one");
    testbed.api.put_all([
        service("web", &["10.96.0.1"], json!({})),
        slice("web", &[("two", "10.1.2.1")]),
        deny_a(),
    ]);
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "none");
    // Simulate a firewall that flushes the ruleset when it starts.
    testbed.one.run(|| {
        let mut netlink = Netlink::open_as_other_process().unwrap();
        for table in ["engenho-services", "engenho-policies"] {
            let mut batch = Batch::new(&Table::inet(table));
            batch.delete_table();
            netlink.commit(batch).unwrap();
        }
    });
    // The commits prove the flush. A resync can undo it at any time, so traffic without rules is checked at the end.
    expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
    expect(&testbed.b, "10.1.1.1:80", "none");
    one.stop();

    testbed.one.run(|| {
        engenho_proxy::reset().unwrap();
        engenho_proxy::reset().unwrap();
        let mut netlink = Netlink::open().unwrap();
        for table in ["engenho-services", "engenho-policies", "engenho-hostports"] {
            assert!(netlink.chains(&Table::inet(table)).unwrap().is_empty());
        }
    });
    assert!(testbed.b.ask("10.1.1.1:80").is_ok());
}

#[test]
fn table_that_nft_loaded_from_a_listing_is_rebuilt() {
    let Some(testbed) = Testbed::new().filter(|_| engenho_nft::testing::listing::has_nft()) else {
        return;
    };
    let _one = testbed.start("one");
    testbed.api.put_all([
        service(
            "web",
            &["10.96.0.1"],
            json!({"type": "NodePort", "sessionAffinity": "ClientIP"}),
        ),
        slice("web", &[("two", "10.1.2.1")]),
    ]);
    expect(&testbed.client, "192.0.2.1:30080", "c 192.0.2.1");
    testbed.one.run(engenho_nft::testing::listing::reload);
    expect(&testbed.client, "192.0.2.1:30080", "c 192.0.2.1");
}

#[test]
fn chains_and_maps_of_an_earlier_release_are_removed() {
    // The first name is still in use, and the second is not.
    for name in ["cluster-1-of-service-4", "cluster-1-of-port-4-for-10800"] {
        let Some(testbed) = Testbed::new() else { return };
        testbed.one.run(move || {
            let at = Register::new(0);
            let map = Set::map(
                "outer-ports-4",
                &[Field::Protocol, Field::Port],
                &[Field::V4, Field::Protocol, Field::Port],
            );
            let find = Expression::Map {
                map: map.name.clone(),
                from: at,
                to: at,
            };
            let chain = Chain::new(name, [Rule::new(steps::load_port(at).into_iter().chain([find]))]);
            engenho_nft::replace("engenho-services", vec![(map, Vec::new())], vec![chain.stamped()]).unwrap();
        });
        testbed.api.put_all([
            service("web", &["10.96.0.1"], json!({})),
            slice("web", &[("two", "10.1.2.1")]),
        ]);
        let _one = testbed.start("one");
        expect(&testbed.b, "10.96.0.1:80", "c 10.1.1.2");
        let sets = || Netlink::open().unwrap().sets(&Table::inet("engenho-services")).unwrap();
        engenho_nft::testing::netns::eventually(&false, || {
            testbed.one.run(sets).iter().any(|set| &*set.name == "outer-ports-4")
        });
    }
}
