//! Records, probes of servers on loopback, and comparisons.

#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::net::SocketAddr;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, UdpSocket};

use super::answer::Response;
use super::*;
use crate::inventory::{Need, Readiness};

const OLD: &str = "192.0.2.1:80";

fn http(status: u16) -> Answer {
    Answer::Http(Response {
        status,
        ..Response::default()
    })
}

fn check(address: &str, answer: Option<Answer>) -> Check {
    let probe = Probe::Http {
        is_tls: false,
        host: "x.test".into(),
        path: "/a".into(),
    };
    let mut check = Check::new("Ingress a/site".into(), "http://x.test/a".into(), probe);
    let address: SocketAddr = address.parse().unwrap();
    check
        .endpoints
        .insert(Endpoint(address.ip().to_string(), address.port()));
    check.answers.extend(answer.map(|answer| (address, Some(answer))));
    check
}

fn baseline(check: Check) -> Baseline {
    Baseline {
        checks: vec![check],
        ..Baseline::default()
    }
}

fn verify(before: &Baseline, now: Check, evidence: Evidence) -> Verification {
    let observed = Observed {
        checks: vec![now],
        workloads: BTreeMap::new(),
        has_probed: true,
        evidence,
    };
    Verification::new(before, &observed)
}

#[test]
fn answer_is_the_same_only_if_it_was_checked_both_times() {
    for (before, now, result) in [
        (Some(http(200)), Some(http(200)), Verdict::Same),
        (Some(http(200)), Some(http(502)), Verdict::Different),
        (Some(http(200)), Some(Answer::Silent), Verdict::Different),
        (Some(http(200)), None, Verdict::Unchecked),
        (None, Some(http(200)), Verdict::Unchecked),
        (Some(Answer::Silent), Some(Answer::Silent), Verdict::Unchecked),
        (Some(Answer::Refused), Some(Answer::Refused), Verdict::Unchecked),
    ] {
        let found = verify(&baseline(check(OLD, before)), check(OLD, now), Evidence::User);
        assert_eq!(
            (found.checks[0].result, found.verified),
            (result, result == Verdict::Same),
            "{found}"
        );
    }
    assert!(!verify(&Baseline::default(), check(OLD, Some(http(200))), Evidence::User).verified);
}

#[test]
fn answer_that_may_be_the_sources_is_unchecked() {
    let good = || check(OLD, Some(http(200)));
    for (at_finish, result) in [
        (Some(Answer::Refused), Verdict::Same),
        (Some(http(503)), Verdict::Same),
        (Some(http(200)), Verdict::Unchecked),
        (None, Verdict::Unchecked),
    ] {
        let (mut before, is_answering) = (baseline(good()), at_finish == Some(http(200)));
        assert_eq!(
            mark_released(&mut before.checks, &[check(OLD, at_finish)]).len(),
            usize::from(is_answering)
        );
        assert_eq!(verify(&before, good(), Evidence::Finish).checks[0].result, result);
        assert!(!verify(&before, good(), Evidence::None).verified);
    }
    let idle = Check {
        idle: ["a/web".to_owned()].into(),
        ..good()
    };
    assert_eq!(
        verify(&baseline(good()), idle, Evidence::User).checks[0].result,
        Verdict::Unchecked
    );
}

#[test]
fn each_difference_is_listed() {
    let guarded = Response {
        status: 401,
        challenge: "basic r".into(),
        ..Response::default()
    };
    let before = baseline(check(OLD, Some(Answer::Http(guarded))));
    let found = verify(&before, check("192.0.2.2:80", Some(http(200))), Evidence::Finish);
    assert_eq!(
        found.checks[0].to_string(),
        "different: Ingress a/site http://x.test/a\n  address: 192.0.2.1:80 -> 192.0.2.2:80\n  status: 401 -> 200\n  \
         challenge: basic r -> none"
    );
}

#[test]
fn pass_after_a_stop_keeps_the_earlier_record() {
    let record = |answer: Option<Answer>, ready: i64| {
        let mut record = baseline(check(OLD, answer));
        record
            .workloads
            .insert("Deployment a/web".into(), Readiness { ready, desired: ready });
        if ready > 0 {
            record
                .workloads
                .insert("Cluster a/db".into(), Readiness { ready, desired: ready });
            let need = Need {
                workloads: ["Cluster a/db".to_owned()].into(),
                ..Need::default()
            };
            record.images.insert("x.test/db:1".into(), need);
        }
        record
    };
    let good = record(Some(http(200)), 3);
    for answer in [None, Some(Answer::Refused), Some(http(503)), Some(http(404))] {
        let mut stopped = record(answer, 0);
        assert_eq!(stopped.keep_better(good.clone()).len(), 3);
        assert_eq!(stopped, good);
    }
    assert!(record(Some(http(401)), 2).keep_better(good).is_empty());
}

#[test]
fn entries_that_do_not_fit_are_unchecked() {
    let mut large = Baseline {
        checks: vec![check(OLD, Some(http(200))); 5_000],
        ..Baseline::default()
    };
    large.fit();
    assert!(baseline::FORMAT.encode(&large).unwrap().len() < 1_000_000);
    assert_eq!(large.checks.len() + large.omitted, 5_000);
    assert_eq!(
        verify(&large, check(OLD, Some(http(200))), Evidence::User).count(Verdict::Unchecked),
        1
    );
}

#[test]
fn version_1_is_read_and_written_back() {
    baseline::FORMAT.assert_fixture::<Baseline>(
        r#"{"version": 1, "source": "u", "recordedAt": "2027-01-02T03:04:05Z", "omitted": 0, "isReleasedOnMember": true,
            "workloads": {"Pod a/b": {"ready": 0, "desired": 1}},
            "images": {"x.test/a:1": {"workloads": ["Pod a/b"], "isAlwaysPulled": true, "isNeverPulled": false}},
            "checks": [
              {"object": "Ingress a/b", "target": "https://x.test/", "endpoints": [["lb.test", 443]], "idle": ["a/b"],
               "probe": {"http": {"isTls": true, "host": "x.test", "path": "/"}}, "released": ["192.0.2.1:443"],
               "answers": {"192.0.2.1:443": {"http": {"status": 302, "redirect": "/a", "challenge": "b", "certificate": "c"}},
                 "192.0.2.2:443": "silent", "192.0.2.3:443": "refused", "192.0.2.4:443": "broken", "[2001:db8::1]:443": null}},
              {"object": "Service a/b", "target": "53/TCP", "endpoints": [], "idle": [], "probe": "tcp", "released": [],
               "answers": {"192.0.2.1:53": "connected"}},
              {"object": "Service a/b", "target": "53/UDP", "endpoints": [], "idle": [], "probe": "dns", "released": [],
               "answers": {"192.0.2.1:53": {"dns": 5}}},
              {"object": "Service a/b", "target": "9/UDP", "endpoints": [], "idle": [], "probe": {"none": "why"},
               "released": [], "answers": {}}]}"#,
    );
}

#[test]
fn special_addresses_are_not_allowed() {
    for ip in [
        "127.0.0.1",
        "::1",
        "0.0.0.0",
        "169.254.0.1",
        "::ffff:169.254.0.1",
        "fe80::1",
        "224.0.0.1",
    ] {
        assert!(!probe::is_allowed(ip.parse().unwrap()), "{ip}");
    }
    for ip in ["192.168.1.2", "100.64.0.1", "fd12::1"] {
        assert!(probe::is_allowed(ip.parse().unwrap()), "{ip}");
    }
}

async fn probed(mut check: Check, is_allowed: fn(std::net::IpAddr) -> bool) -> Option<Answer> {
    probe::run(std::slice::from_mut(&mut check), PROBES_TIMEOUT, is_allowed)
        .await
        .unwrap();
    check.best().cloned()
}

#[tokio::test]
async fn site_gets_one_plain_get() {
    let redirect =
        b"HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 302 Found\r\nlocation: /login?s=1\r\nSet-Cookie: s\r\n\r\n";
    let endless = [&b"HTTP/1.1 200 OK\r\nA: "[..], &[b'a'; 70_000]].concat();
    let found = Answer::Http(Response {
        status: 302,
        redirect: "/login".into(),
        ..Response::default()
    });
    for (response, expected) in [
        (redirect.to_vec(), found),
        (endless, Answer::Broken),
        (b"SSH-2.0\r\n".to_vec(), Answer::Broken),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let server = tokio::spawn(async move {
            let (mut request, mut stream) = (Vec::new(), None);
            while !request.ends_with(b"\r\n\r\n") {
                let stream = stream.insert(listener.accept().await.unwrap().0);
                while !request.ends_with(b"\r\n\r\n") && stream.read_buf(&mut request).await.unwrap() > 0 {}
            }
            // The probe may hang up first.
            let _ = stream.unwrap().write_all(&response).await;
            String::from_utf8(request).unwrap()
        });
        let site = check(&address.to_string(), None);
        assert_eq!(probed(site.clone(), |_| false).await, None);
        assert_eq!(probed(site, |_| true).await, Some(expected));
        let request = server.await.unwrap();
        assert!(
            request.starts_with(&format!("GET /a HTTP/1.1\r\nHost: x.test:{}\r\n", address.port())),
            "{request}"
        );
    }
}

#[tokio::test]
async fn dns_server_is_asked_over_udp() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let server = Check {
        probe: Probe::Dns,
        ..check(&socket.local_addr().unwrap().to_string(), None)
    };
    tokio::spawn(async move {
        let mut message = [0; 17];
        while let Ok((_, from)) = socket.recv_from(&mut message).await {
            (message[2], message[3]) = (0x81, 0x85);
            socket.send_to(&message, from).await.unwrap();
        }
    });
    assert_eq!(probed(server, |_| true).await, Some(Answer::Dns(5)));
}
