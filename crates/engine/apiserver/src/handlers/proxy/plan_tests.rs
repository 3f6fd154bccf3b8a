//! Tests of proxy backend selection.

use http::Method;
use serde_json::json;

use super::*;

fn wanted(id: &str) -> ProxyTarget<'_> {
    ProxyTarget::read(id, "pod").expect("a request")
}

fn info(path: &str) -> RequestInfo {
    RequestInfo::decode(&Method::GET, &path.parse().expect("a path"))
}

fn message<T: std::fmt::Debug>(refused: Result<T, Status>) -> (u16, String) {
    let status = refused.expect_err("an error");
    (status.code, status.message)
}

#[test]
fn scheme_name_and_port_are_parsed() {
    let read = |id| ProxyTarget::read(id, "service").map(|w| (w.tls, w.name, w.port)).ok();
    assert_eq!(read("a"), Some((false, "a", "")));
    assert_eq!(read("a:web"), Some((false, "a", "web")));
    assert_eq!(read("https:a:"), Some((true, "a", "")));
    assert_eq!(read("http:a:1"), Some((false, "a", "1")));
    for id in ["", ":1", "ftp:a:1", "a:b:c:d"] {
        let (code, text) = message(ProxyTarget::read(id, "service"));
        assert_eq!((code, text), (400, format!("invalid service request {id:?}")));
    }
}

#[test]
fn pod_backend_is_the_pod_ip() {
    let of = |ip: &str| {
        json!({"spec": {"containers": [{}, {"ports": [{"containerPort": 8080}, {"containerPort": 1}]}]},
               "status": {"podIPs": [{"ip": ip}, {"ip": "fd00::1"}]}})
    };
    let backend = |id, ip: &str| pod(&of(ip), &wanted(id)).map(|backend| (backend.host, backend.port, backend.tls));
    assert_eq!(backend("a", "10.0.0.1"), Ok(("10.0.0.1".into(), 8080, false)));
    assert_eq!(backend("a:90", "10.0.0.1"), Ok(("10.0.0.1".into(), 90, false)));
    assert_eq!(backend("https:a:", "fd00::2"), Ok(("fd00::2".into(), 8080, true)));
    for ip in [
        "127.0.0.1",
        "::1",
        "169.254.169.254",
        "fe80::1",
        "0.0.0.0",
        "224.0.0.1",
        "::ffff:127.0.0.1",
    ] {
        assert_eq!(message(backend("a", ip)), (400, "address not allowed".into()), "{ip}");
    }
    let (code, text) = message(backend("a:metrics", "10.0.0.1"));
    assert_eq!(code, 503);
    assert!(text.ends_with("lookup tcp/metrics: unknown port"), "{text}");
    assert_eq!(
        message(pod(&json!({}), &wanted("a"))),
        (400, "address not allowed".into())
    );
    let bare = json!({"status": {"podIP": "10.0.0.1"}});
    assert_eq!(pod(&bare, &wanted("https:a:")).map(|backend| backend.port), Ok(443));
}

#[test]
fn node_backend_defaults_to_the_kubelet() {
    let of = |port: i64| {
        json!({"status": {"addresses": [{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.1.0.1"}],
               "daemonEndpoints": {"kubeletEndpoint": {"Port": port}}}})
    };
    let backend = |id, port| node(&of(port), &wanted(id)).map(|p| (p.host, p.port, p.tls, p.kubelet));
    let kubelet = |port| Ok(("10.1.0.1".to_owned(), port, true, Some("n1".to_owned())));
    assert_eq!(backend("n1", 1234), kubelet(1234));
    assert_eq!(backend("n1:1234", 1234), kubelet(1234));
    assert_eq!(backend("http:n1:", 0), kubelet(10_250));
    assert_eq!(backend("n1:9100", 1234), Ok(("10.1.0.1".into(), 9100, false, None)));
    assert_eq!(message(node(&json!({}), &wanted("n1"))).0, 500);
}

#[test]
fn simulated_node_is_never_dialled() {
    let fake = json!({"metadata": {"labels": {"engenho.io/fake": "true"}},
                      "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.1"}]}});
    for id in ["fake-00000", "fake-00000:9100"] {
        let (code, text) = message(node(&fake, &wanted(id)));
        assert!(code == 400 && text.contains("is simulated"), "{text}");
    }
}

#[test]
fn service_backends_are_its_ready_pods() {
    let service = json!({"spec": {"ports": [{"port": 80, "name": "web"}, {"port": 81}]}});
    let name = |id| port_name(Some(&service), &wanted(id)).map(str::to_owned);
    assert_eq!(name("s:80"), Ok("web".into()));
    assert_eq!(name("s:81"), Ok(String::new()));
    assert_eq!(name("s:web"), Ok("web".into()));
    assert_eq!(name("s"), Ok(String::new()));
    let missing = (503, "no service port 9 found for service \"s\"".to_owned());
    assert_eq!(message(name("s:9")), missing);

    let target = |pod: &str, namespace: &str| json!({"kind": "Pod", "name": pod, "namespace": namespace});
    let slice = json!({"ports": [{"name": "web", "port": 8080}], "endpoints": [
        {"addresses": ["10.0.0.1"], "conditions": {}, "targetRef": target("a", "n")},
        {"addresses": ["10.0.0.2"], "conditions": {"ready": false}, "targetRef": target("b", "n")},
        {"addresses": ["10.0.0.3"], "conditions": {"ready": true}, "targetRef": target("c", "other")},
        {"addresses": ["10.0.0.4"], "conditions": {"ready": true}},
        {"addresses": ["127.0.0.1"], "conditions": {"ready": true}, "targetRef": target("d", "n")}]});
    let found = endpoints(std::slice::from_ref(&slice), None, "n", "web");
    let only = Endpoint {
        ip: "10.0.0.1".into(),
        port: 8080,
        pod: "a".into(),
    };
    assert_eq!(found, std::slice::from_ref(&only));
    assert!(only.is_of(&json!({"status": {"podIP": "10.0.0.1"}})));
    assert!(!only.is_of(&json!({"status": {"podIP": "10.0.0.9"}})));
    assert!(endpoints(&[slice], None, "n", "").is_empty());
    let old = json!({"subsets": [{"ports": [{"port": 8080, "name": "web"}],
        "addresses": [{"ip": "10.0.0.1", "targetRef": target("a", "n")}],
        "notReadyAddresses": [{"ip": "10.0.0.2", "targetRef": target("b", "n")}]}]});
    assert_eq!(endpoints(&[], Some(&old), "n", "web"), [only]);
}

#[test]
fn backend_path_is_the_part_after_proxy() {
    let below = |path: &str| (path_below(&info(path)), prefix(&info(path)));
    let proxy = "/api/v1/namespaces/n/pods/p/proxy";
    assert!(is_proxied(&info(proxy)) && is_proxied(&info("/api/v1/nodes/n:1/proxy/x")));
    assert!(!is_proxied(&info("/api/v1/namespaces/n/pods/p/exec")) && !is_proxied(&info("/apis/a/v1/nodes/n/proxy")));
    let cases = [
        ("", "", ""),
        ("/", "/", ""),
        ("/a/b?c=d", "/a/b", ""),
        ("/a/b/", "/a/b/", ""),
        ("/a%20b", "/a b", ""),
    ];
    for (rest, path, after) in cases {
        assert_eq!(
            below(&format!("{proxy}{rest}")),
            (path.into(), format!("{proxy}{after}")),
            "{rest}"
        );
    }
    assert_eq!(path_below(&info(&format!("{proxy}/a/../../x"))), "/x");
    assert_eq!((escape(""), escape("/a b?é")), ("/".into(), "/a%20b%3F%C3%A9".into()));
}
