//! Answers under the settings that people put into `coredns-custom` and into their Corefile.
#![allow(clippy::disallowed_methods)]

use std::collections::HashSet;
use std::net::SocketAddr;
use std::sync::Arc;

use hickory_server::proto::op::{Message, MessageType};
use hickory_server::proto::rr::Record;
use proptest::prelude::*;
use serde_json::json;
use tokio::net::UdpSocket;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::custom::Custom;
use crate::resolve::Resolution;
use crate::zone::ResourceKind;
use crate::{Dns, DnsSetup};

fn data(entries: &[(&str, &str)]) -> Data {
    Data::from_iter(entries.iter().map(|(key, text)| (key.to_string(), text.to_string())))
}

/// Starts a server that answers every query with the address 198.51.100.`last`.
async fn upstream(last: u8) -> SocketAddr {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
            let mut message = Message::from_vec(&buffer[..length]).unwrap();
            message.metadata.message_type = MessageType::Response;
            let name = message.queries[0].name().clone();
            let address = std::net::IpAddr::from([198, 51, 100, last]);
            message.add_answer(Record::from_rdata(name, 300, address.into()));
            socket.send_to(&message.to_vec().unwrap(), client).await.unwrap();
        }
    });
    address
}

fn setup() -> DnsSetup {
    DnsSetup::new(
        "cluster.local",
        vec!["127.0.0.1:0".parse().unwrap()],
        CancellationToken::new(),
    )
}

/// Checks lines of `NAME TYPE = RESPONSE`. The cluster has the Service web.default and the Node n1. The host's resolver
/// answers 198.51.100.1, and the server 192.0.2.N of the settings answers 198.51.100.N.
async fn check(coredns: &[(&str, &str)], custom: &[(&str, &str)], kube_dns: &[(&str, &str)], expected: &str) {
    assert_eq!(answer(coredns, custom, kube_dns, expected).await, []);
}

/// [`check`] for settings with problems, which it returns.
async fn answer(
    coredns: &[(&str, &str)],
    custom: &[(&str, &str)],
    kube_dns: &[(&str, &str)],
    expected: &str,
) -> Vec<Problem> {
    let host = upstream(1).await;
    let dns = Dns::start(setup()).await.unwrap();
    let shared = &*dns.shared;
    let web = json!({"metadata": {"name": "web", "namespace": "default"}, "spec": {"clusterIP": "10.96.0.7"}});
    shared.zone.write().apply_service(&serde_json::from_value(web).unwrap());
    for kind in [
        ResourceKind::Namespaces,
        ResourceKind::Services,
        ResourceKind::EndpointSlices,
    ] {
        shared
            .zone
            .write()
            .keep(kind, &HashSet::from(["web.default".to_owned()]));
    }
    shared
        .nodes
        .write()
        .add([192, 0, 2, 11].into(), name("n1").unwrap(), true);
    let (domain, own) = (name("cluster.local").unwrap(), [[10, 96, 0, 10].into()]);
    let (mut corefile, problems) = load(&domain, &own, &data(coredns), &data(custom));
    for forward in &mut corefile.forwards {
        let server = match &forward.target {
            Target::Host => host,
            Target::Itself => continue,
            Target::Servers(servers) if servers.is_empty() => continue,
            Target::Servers(servers) => match servers[0] {
                SocketAddr::V4(server) => upstream(server.ip().octets()[3]).await,
                SocketAddr::V6(_) => unreachable!(),
            },
        };
        forward.target = Target::Servers(vec![server]);
    }
    shared.upstream.configure(corefile, Custom::parse(&data(kube_dns)).0);
    let resolution = Resolution {
        shared,
        routing: &shared.upstream.routing(),
        rotation: 0,
    };
    for line in expected.trim().lines() {
        let (question, expected) = line.trim().split_once(" = ").unwrap();
        let (asked, kind) = question.split_once(' ').unwrap();
        let reply = resolution
            .resolve(&name(asked).unwrap(), kind.parse().unwrap(), 0)
            .await;
        let records = reply.answers.iter().map(|it| format!("{} {}", it.name, it.data));
        let actual = match reply.answers.is_empty() {
            true => format!("{:?}", reply.code),
            false => Vec::from_iter(records).join(", "),
        };
        assert_eq!(actual, expected, "{question} with {custom:?} {kube_dns:?}");
    }
    problems
}

#[tokio::test]
async fn nodes_resolve_without_any_settings() {
    let expected = "
        n1 A = n1. 192.0.2.11
        n1 AAAA = NoError
        11.2.0.192.in-addr.arpa PTR = 11.2.0.192.in-addr.arpa. n1.
        7.0.96.10.in-addr.arpa PTR = 7.0.96.10.in-addr.arpa. web.default.svc.cluster.local.
        n2 A = n2. 198.51.100.1";
    check(
        &[],
        &[("empty.override", ""), ("empty.server", "# none\n")],
        &[],
        expected,
    )
    .await;
}

#[tokio::test]
async fn rewrites_return_the_name_that_was_asked() {
    let rules = r"
        rewrite name git.example web.default.svc.cluster.local
        rewrite name suffix .k8s.example .svc.cluster.local answer auto
        rewrite stop {
            name regex (.*)\.apps\.example\.$ {1}.default.svc.cluster.local
            answer name (.*)\.default\.svc\.cluster\.local\.$ {1}.apps.example
        }
        rewrite name regex ^.*\.any\.example web.default.svc.cluster.local
        rewrite continue name prefix old new
        rewrite name substring new.example n1
        rewrite name regex ^long\.(.*) {1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}{1}";
    let expected = "
        Git.Example A = git.example. 10.96.0.7
        git.example AAAA = NoError
        x.git.example A = x.git.example. 198.51.100.1
        web.default.k8s.example A = web.default.k8s.example. 10.96.0.7
        web.apps.example A = web.apps.example. 10.96.0.7
        none.apps.example A = NXDomain
        a.b.any.example A = a.b.any.example. 10.96.0.7
        old.example A = old.example. 192.0.2.11
        long.something.example A = ServFail";
    check(&[], &[("a.override", rules)], &[], expected).await;
}

#[tokio::test]
async fn query_goes_to_the_block_with_the_longest_zone() {
    let blocks = r"
        home.example:53 lan {
            errors
            cache 30
            forward . 192.0.2.2 {
                policy sequential
            }
            hosts {
                192.0.2.20 nas.home.example other.example
                192.0.2.21 *.wild.home.example
                fallthrough
            }
        }
        closed.home.example { hosts { 192.0.2.22 a.closed.home.example } }
        local, 192.168.2.0/23 {
            forward . dns://192.0.2.3:53
        }
        self.example {
            rewrite name regex (.*)\.self\.example web.default.svc.cluster.local answer auto
            forward . 127.0.0.1 10.96.0.10
        }";
    let forwards = "forward corp.example 192.0.2.4 {\nexcept www.corp.example\n}\r\nforward . 192.0.2.5\r\nlog";
    let expected = "
        nas.home.example A = nas.home.example. 192.0.2.20
        nas.home.example TXT = NoError
        a.wild.home.example A = a.wild.home.example. 192.0.2.21
        tv.lan A = tv.lan. 198.51.100.2
        a.closed.home.example A = a.closed.home.example. 192.0.2.22
        b.closed.home.example A = ServFail
        printer.local A = printer.local. 198.51.100.3
        web.default.svc.cluster.local A = web.default.svc.cluster.local. 10.96.0.7
        9.3.168.192.in-addr.arpa A = 9.3.168.192.in-addr.arpa. 198.51.100.3
        9.4.168.192.in-addr.arpa A = 9.4.168.192.in-addr.arpa. 198.51.100.5
        a.self.example A = a.self.example. 10.96.0.7
        self.example A = ServFail
        a.corp.example A = a.corp.example. 198.51.100.4
        www.corp.example A = www.corp.example. 198.51.100.5
        other.example A = other.example. 198.51.100.5";
    check(&[], &[("a.server", blocks), ("b.override", forwards)], &[], expected).await;
}

#[tokio::test]
async fn templates_answer_fail_or_fall_through() {
    let templates = r#"
        template ANY AAAA {
            rcode NOERROR
        }
        template IN A ip.example {
            match "^(?P<last>\d+)\.ip\.example\.$"
            answer "{{ .Name }} 60 IN A 192.0.2.{{ .Group.last }}"
        }
        template IN ANY alias.example {
            match ^(\w+)\.alias
            answer "{{.Name}} CNAME {{ index .Match 1 }}.default.svc.cluster.local"
            fallthrough
        }
        template ANY ANY ads.example {
            rcode NXDOMAIN
            authority "{{ .Zone }} 60 {{ .Class }} SOA ns.example. root.example. (1 60 60 60 60)"
        }"#;
    let expected = "
        a.example AAAA = NoError
        9.ip.example A = 9.ip.example. 192.0.2.9
        999.ip.example A = ServFail
        x.ip.example A = ServFail
        web.alias.example A = web.alias.example. web.default.svc.cluster.local., web.default.svc.cluster.local. 10.96.0.7
        alias.example A = alias.example. 198.51.100.1
        a.ads.example A = NXDomain";
    check(&[], &[("a.override", templates)], &[], expected).await;
}

#[tokio::test]
async fn hosts_of_all_sources_add_up() {
    let custom = [
        ("a.override", "hosts {\n192.0.2.20 a.example b.example\n}"),
        ("b.override", "hosts /etc/coredns/custom/lan.hosts"),
        ("lan.hosts", "192.0.2.21 c.example # the NAS"),
    ];
    let coredns = [("NodeHosts", "192.0.2.99 n1\n192.0.2.22 host.example")];
    let expected = "
        a.example A = a.example. 192.0.2.20
        b.example A = b.example. 192.0.2.30
        c.example A = c.example. 192.0.2.21
        host.example A = host.example. 192.0.2.22
        n1 A = n1. 192.0.2.11
        d.example A = d.example. 198.51.100.1";
    check(&coredns, &custom, &[("hosts", "192.0.2.30 b.example")], expected).await;
}

const KUBEADM: &str = ".:53 {
    errors
    health {
       lameduck 5s
    }
    log . {
       class error
    }
    kubernetes cluster.local in-addr.arpa ip6.arpa {
       pods insecure
       fallthrough in-addr.arpa ip6.arpa
       ttl 30
    }
    prometheus :9153
    forward . /etc/resolv.conf {
       max_concurrent 1000
    }
    cache 30 {
       disable success cluster.local
    }
    loop
}";

#[tokio::test]
async fn corefile_is_followed_only_if_it_serves_the_cluster() {
    let edited = KUBEADM.replace("/etc/resolv.conf", "192.0.2.8");
    check(
        &[("Corefile", &edited)],
        &[],
        &[],
        "a.example A = a.example. 198.51.100.8",
    )
    .await;
    let of_lan = ". {\nforward . 192.0.2.8\n}";
    check(
        &[("Corefile", of_lan)],
        &[],
        &[],
        "a.example A = a.example. 198.51.100.1",
    )
    .await;
    for (text, is_edited) in [(KUBEADM, false), (edited.as_str(), true), (of_lan, false)] {
        let review = review_coredns("cluster.local", &data(&[("Corefile", text)]), &Data::new());
        assert_eq!(review, (Vec::new(), is_edited), "{text}");
    }
}

#[test]
fn kubernetes_options_that_would_change_answers_are_reported() {
    let (pods, ttl, fallthrough) = ("pods insecure", "ttl 30", "fallthrough in-addr.arpa ip6.arpa");
    for (stock, option, is_reported) in [
        (pods, "pods verified", true),
        (pods, "pods disabled", true),
        (ttl, "ttl 0", true),
        (ttl, "ttl 5", false),
        (ttl, "ttl 3600", true),
        (fallthrough, "fallthrough", true),
        (fallthrough, "fallthrough in-addr.arpa cluster.local", true),
        (fallthrough, "fallthrough svc.cluster.local", true),
        (fallthrough, "fallthrough in-addr.arpa", false),
    ] {
        let text = KUBEADM.replace(stock, option);
        let problems = review_coredns("cluster.local", &data(&[("Corefile", text.as_str())]), &Data::new()).0;
        assert_eq!(problems.len(), usize::from(is_reported), "{option}: {problems:?}");
        let expected = format!("`{option}` is not supported");
        assert!(
            problems.iter().all(|problem| problem.ends_with(&expected)),
            "{problems:?}"
        );
    }
}

#[test]
fn each_setting_that_cannot_be_applied_is_reported() {
    for (key, text, expected) in [
        (
            "a.override",
            "log\nacl {\nblock\n}",
            "line 2: acl: this plugin is not supported",
        ),
        (
            "a.override",
            "forward . https://192.0.2.1",
            "https://192.0.2.1 is not supported",
        ),
        ("a.override", "forward . tls://192.0.2.1 192.0.2.2", "in plain text"),
        (
            "a.override",
            "forward . 192.0.2.1 {\ntls_servername a\n}",
            "in plain text",
        ),
        ("a.override", "forward . tls://127.0.0.1", "in CoreDNS's pod"),
        (
            "a.override",
            "forward . tls://192.0.2.1 {\ntls /ca.pem\n}",
            "is in neither",
        ),
        ("a.override", "forward . tls://192.0.2.1%a/b", "is not a server name"),
        (
            "a.override",
            "forward . 192.0.2.1 {\nnext NXDOMAIN\n}",
            "`next NXDOMAIN` is not",
        ),
        ("a.override", "forward . 127.0.0.1:5353", "in CoreDNS's pod"),
        (
            "a.override",
            "rewrite edns0 subnet set 24 56",
            "`edns0 subnet set 24 56` is not",
        ),
        ("a.override", "rewrite name regex ( a", "( is not a regular expression"),
        (
            "a.override",
            "template IN A {\nanswer \"{{ .Remote }}\"\n}",
            "`.Remote` is not",
        ),
        (
            "a.override",
            "template IN A {\nanswer \"{{ .Name }} A nas\"\n}",
            "is not a record",
        ),
        (
            "a.override",
            "hosts {\nnas 192.0.2.1\n}",
            "\"nas\" is not an IP address",
        ),
        ("a.override", "hosts /mnt/hosts", "/mnt/hosts is in neither"),
        (
            "a.override",
            "kubernetes other.local",
            "other.local. is not the cluster domain",
        ),
        ("a.override", "hosts {\n", "line 1: a block is not closed"),
        ("a.server", "forward . 192.0.2.1", "expected a server block"),
        ("a.server", ".:53 {\n}", "already has a server block"),
        ("a.server", "a.example:5353 {\n}", "not plain DNS on port 53"),
        ("a.server", "a.example {\nview lan {\n}\n}", "`view lan` is not"),
        ("a.conf", "log", "the Corefile does not import it"),
        ("a.override", "log\n".repeat(5_000).as_str(), "beyond the limit"),
    ] {
        let problems = review_coredns("cluster.local", &Data::new(), &data(&[(key, text)])).0;
        let start = format!("ConfigMap kube-system/coredns-custom, key {key}");
        assert!(
            problems.len() == 1 && problems[0].starts_with(&start) && problems[0].contains(expected),
            "{expected}: {problems:?}"
        );
    }
}

#[tokio::test]
async fn setting_that_cannot_be_applied_fails_its_queries() {
    const QUERIES: [(&str, &str, &str); 5] = [
        ("web", "web.default.svc.cluster.local", "10.96.0.7"),
        ("pod", "10-0-0-1.absent.pod.cluster.local", ""),
        ("a", "x.a.example", "198.51.100.1"),
        ("b", "x.b.example", "198.51.100.1"),
        ("lan", "x.lan", "198.51.100.2"),
    ];
    for (key, text, failing) in [
        ("a.override", "acl {\nblock net 10.0.0.0/8\n}", "web pod a b"),
        ("a.override", "acl a.example {\nblock type A\nallow\n}", "a"),
        ("a.override", "acl {\nfilter type AAAA net 10.0.0.0/8\n}", ""),
        ("a.override", "acl {\nfilter type AAAA\nblock type *\n}", "web pod a b"),
        ("a.override", "forward . https://192.0.2.1", "a b"),
        ("a.override", "forward . grpc://192.0.2.1 {\nexcept a.example\n}", "b"),
        ("a.override", "forward a.example tls://192.0.2.1 192.0.2.1", "a"),
        ("a.override", "file /db a.example", "a"),
        ("a.override", "hosts /mnt/hosts b.example", "b"),
        ("a.override", "hosts {\nnas 192.0.2.1\nfallthrough\n}", ""),
        ("a.override", "template IN A a.example {\nother\n}", "a"),
        ("a.override", "template IN TXT {\nother\n}", ""),
        ("a.override", "rewrite name regex ( a", "a b"),
        ("a.override", "kubernetes cluster.local {\npods verified\n}", "pod"),
        ("a.override", "kubernetes cluster.local {\nnamespaces a\n}", "web pod"),
        ("a.override", "kubernetes cluster.local {\nttl 0\n}", ""),
        ("a.override", "bind 0.0.0.0", ""),
        ("a.override", "forward . tls://192.0.2.1 {", "a b"),
        ("a.server", "a.example {", "a b"),
        ("a.server", "a.example {\nview x {\n}\n}", "a"),
        ("a.server", "lan {\nview x {\n}\n}", "lan"),
        ("a.server", "a.example {\nacl\nforward . 192.0.2.3\n}", "a"),
        ("a.server", ".:53 {\nforward . tls://192.0.2.1\n}", "a b"),
        ("a.server", ".:5353 {\n}", ""),
    ] {
        let line = |(label, name, address): (&str, &str, &str)| match failing.split(' ').any(|it| it == label) {
            true => format!("{name} A = ServFail\n"),
            false if address.is_empty() => format!("{name} A = NXDomain\n"),
            false => format!("{name} A = {name}. {address}\n"),
        };
        let custom = [(key, text), ("lan.server", "lan {\nforward . 192.0.2.2\n}")];
        let problems = answer(&[], &custom, &[], &QUERIES.map(line).concat()).await;
        assert_eq!(problems.len(), 1, "{text}");
    }
}

#[tokio::test]
async fn invalid_servers_of_kube_dns_fail_their_names() {
    let expected = "x.a.example A = ServFail\nb.example A = b.example. 198.51.100.1";
    check(&[], &[], &[("stubDomains", r#"{"a.example": ["ns"]}"#)], expected).await;
    for invalid in [("upstreamNameservers", r#"["tls://192.0.2.1"]"#), ("stubDomains", "{")] {
        check(&[], &[], &[invalid], "b.example A = ServFail").await;
    }
}

#[test]
fn tls_servers_get_their_names_and_outrank_the_default_forwarders() {
    let text = "forward . tls://192.0.2.1 tls://192.0.2.2%b.example:54 tls://[2001:db8::1%c.example]:55 {
        tls_servername a.example
    }";
    let custom = data(&[("a.override", text)]);
    let (mut corefile, problems) = load(&name("cluster.local").unwrap(), &[], &Data::new(), &custom);
    assert_eq!(problems, []);
    let plain = Target::Servers(vec![server("192.0.2.9").unwrap()]);
    corefile.prefer(Forward::new(Name::root(), plain));
    let index = corefile.forward(&corefile.servers[0], &name("x.example").unwrap());
    let servers = &corefile.forwards[index.unwrap()].tls.as_ref().unwrap().servers;
    assert_eq!(
        Vec::from_iter(
            servers
                .iter()
                .map(|(server, name)| format!("{server} {}", name.to_str()))
        ),
        [
            "192.0.2.1:853 a.example",
            "192.0.2.2:54 b.example",
            "[2001:db8::1]:55 c.example"
        ]
    );
}

#[tokio::test]
async fn upstream_that_forwards_back_is_reported() {
    let setup = setup();
    let findings = Arc::clone(&setup.findings);
    let (asking, other) = (
        Dns::start(setup).await.unwrap(),
        Dns::start(self::setup()).await.unwrap(),
    );
    let forwarders = json!([other.addresses()[0]]).to_string();
    let custom = Custom::parse(&data(&[("upstreamNameservers", &forwarders)])).0;
    let upstream = &asking.shared.upstream;
    upstream.configure(upstream.routing().corefile.clone(), custom);
    let routing = other.shared.upstream.routing();
    let mut corefile = routing.corefile.clone();
    corefile.forwards[0].target = Target::Servers(vec![asking.addresses()[0]]);
    other.shared.upstream.configure(corefile, Custom::default());

    let asked = name("a.example").unwrap();
    let reply = upstream.ask(&upstream.routing(), 1, &asked, RecordType::A).await;
    assert_eq!(reply.code, ResponseCode::ServFail);
    while findings.all().is_empty() {
        findings.changed().await;
    }
    let found = findings.all();
    assert!(found[0].message.starts_with("forwarding loop"), "{found:?}");
    assert!(asking.counters().read().forwarded < 100);
}

proptest! {
    #[test]
    fn any_text_loads_and_answers(
        words in prop::collection::vec(prop::sample::select(&[
            "{", "}", "\n", "\n", "\"", "#", "\\", ".", "a.example", "*", "10.0.0.0/9", "::/3", "192.0.2.1", "hosts",
            "rewrite", "name", "regex", "(.*)", "{1}", "answer", "auto", "template", "IN", "A", "{{", "}}", "forward",
            "fallthrough", "import", ",", "é",
        ][..]), 0..40),
    ) {
        let text = words.join(" ");
        let custom = data(&[("a.override", &text), ("a.server", &text)]);
        let (corefile, _) = load(&name("cluster.local").unwrap(), &[], &Data::new(), &custom);
        let asked = name("a.example").unwrap();
        let (_, server) = corefile.server(&asked);
        if let Some(query) = server.rewrite(&asked, RecordType::A) {
            server.reply(&query.name, query.kind, &HostTable::default());
        }
        prop_assert!(corefile.servers[0].has_kubernetes && !corefile.servers[0].forwards.is_empty());
    }

    #[test]
    fn quoted_words_are_read_whole(words in prop::collection::vec("[ -\\[\\]-~]{0,12}", 1..5)) {
        let quoted = words.iter().map(|word| format!("\"{}\" ", word.replace('"', "\\\"")));
        prop_assert_eq!(&syntax::parse(&String::from_iter(quoted)).unwrap()[0].words, &words);
    }
}
