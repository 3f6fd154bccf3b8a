//! Fuzzes whole API requests: method, path, query, headers and body. Writes are dry runs.
#![no_main]

use std::cell::OnceCell;

use bytes::Bytes;
use engenho_fuzz::{Server, ignore_parser_panics, seed_corpus};
use libfuzzer_sys::fuzz_target;

thread_local!(static SERVER: OnceCell<Server> = const { OnceCell::new() });

/// Requests in HTTP/1 style: a line with method and path, headers, an empty line, and the body.
const SEEDS: [&str; 25] = [
    "GET /api/v1/namespaces/verbs/pods?limit=1\naccept: application/json;as=Table;v=v1;g=meta.k8s.io,application/json\n\n",
    "GET /api/v1/namespaces/verbs/configmaps/verbs-configmap\naccept: application/vnd.kubernetes.protobuf\n\n",
    "GET /apis/apps/v1/deployments?pretty=1\naccept: application/yaml\n\n",
    "GET /apis/apps/v1/namespaces/verbs/deployments/verbs-deployment/scale\n\n",
    "PUT /apis/apps/v1/namespaces/verbs/deployments/verbs-deployment/scale\ncontent-type: application/json\n\n{\"apiVersion\":\"autoscaling/v1\",\"kind\":\"Scale\",\"metadata\":{\"name\":\"verbs-deployment\"},\"spec\":{\"replicas\":2}}",
    "PATCH /api/v1/namespaces/verbs/pods/verbs-pod/status\ncontent-type: application/merge-patch+json\n\n{\"status\":{\"phase\":\"Running\",\"podIPs\":[{\"ip\":\"10.0.0.1\"}]}}",
    "POST /api/v1/namespaces/verbs/pods/verbs-pod/binding\ncontent-type: application/json\n\n{\"apiVersion\":\"v1\",\"kind\":\"Binding\",\"metadata\":{\"name\":\"verbs-pod\"},\"target\":{\"kind\":\"Node\",\"name\":\"verbs-node\"}}",
    "POST /api/v1/namespaces/verbs/pods/verbs-pod/eviction\ncontent-type: application/json\n\n{\"apiVersion\":\"policy/v1\",\"kind\":\"Eviction\",\"metadata\":{\"name\":\"verbs-pod\"},\"deleteOptions\":{\"gracePeriodSeconds\":5}}",
    "DELETE /api/v1/namespaces/verbs/pods/verbs-pod?propagationPolicy=Foreground\ncontent-type: application/json\n\n{\"preconditions\":{\"uid\":\"x\"},\"gracePeriodSeconds\":0}",
    "DELETE /api/v1/namespaces/verbs/configmaps?labelSelector=verbs%3Dtest\n\n",
    "GET /api/v1/namespaces/verbs/pods?watch=1&timeoutSeconds=1&allowWatchBookmarks=true&resourceVersion=1\n\n",
    "GET /api/v1/watch/namespaces/verbs/events/verbs-event\n\n",
    "POST /apis/authorization.k8s.io/v1/subjectaccessreviews\ncontent-type: application/json\n\n{\"apiVersion\":\"authorization.k8s.io/v1\",\"kind\":\"SubjectAccessReview\",\"spec\":{\"user\":\"a\",\"resourceAttributes\":{\"verb\":\"get\",\"resource\":\"pods\",\"labelSelector\":{\"requirements\":[{\"key\":\"a\",\"operator\":\"Exists\"}]}}}}",
    "POST /apis/authorization.k8s.io/v1/selfsubjectrulesreviews\ncontent-type: application/yaml\n\napiVersion: authorization.k8s.io/v1\nkind: SelfSubjectRulesReview\nspec: {namespace: verbs}\n",
    "POST /apis/authentication.k8s.io/v1/selfsubjectreviews\ncontent-type: application/json\n\n{\"apiVersion\":\"authentication.k8s.io/v1\",\"kind\":\"SelfSubjectReview\"}",
    "GET /openapi/v3/apis/apps/v1?hash=x\nif-none-match: \"a\"\n\n",
    "GET /openapi/v2\naccept: application/com.github.proto-openapi.spec.v2@v1.0+protobuf\n\n",
    "GET /apis\naccept: application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList\n\n",
    "GET /api/v1/nodes\nimpersonate-user: system:serviceaccount:verbs:default\nimpersonate-group: a\nimpersonate-extra-b%2fc: d\n\n",
    "GET /metrics\n\n",
    "GET /readyz?verbose&exclude=ping\n\n",
    "GET /debug/api_priority_and_fairness/dump_queues\n\n",
    "GET /version?timeout=1m30s\n\n",
    "PUT /apis/certificates.k8s.io/v1/certificatesigningrequests/verbs-certificatesigningrequest/approval\ncontent-type: application/json\n\n{\"metadata\":{\"name\":\"verbs-certificatesigningrequest\"},\"status\":{\"conditions\":[{\"type\":\"Approved\",\"status\":\"True\"}]}}",
    "POST /api/v1/namespaces/verbs/serviceaccounts/verbs-serviceaccount/token\ncontent-type: application/json\n\n{\"apiVersion\":\"authentication.k8s.io/v1\",\"kind\":\"TokenRequest\",\"spec\":{\"expirationSeconds\":600}}",
];

fn is_read(method: &str) -> bool {
    matches!(method, "GET" | "HEAD")
}

fuzz_target!(
    init: {
        ignore_parser_panics();
        seed_corpus(SEEDS.iter().map(|seed| seed.as_bytes().to_vec()));
    },
    |bytes: &[u8]| {
        let split = bytes.windows(2).position(|pair| pair == b"\n\n").unwrap_or(bytes.len());
        let Ok(head) = std::str::from_utf8(&bytes[..split]) else { return };
        let body = Bytes::copy_from_slice(bytes.get(split + 2..).unwrap_or_default());
        let mut lines = head.lines();
        let Some((method, uri)) = lines.next().and_then(|line| line.split_once(' ')) else { return };
        let uri = match uri.split_once('?') {
            _ if is_read(method) => uri.to_owned(),
            Some((path, query)) => format!("{path}?dryRun=All&{query}"),
            None => format!("{uri}?dryRun=All"),
        };
        let headers: Vec<(&str, &str)> = lines.filter_map(|line| line.split_once(": ")).collect();
        SERVER.with(|server| {
            server.get_or_init(Server::new).send(method, &uri, &headers, body);
        });
    }
);
