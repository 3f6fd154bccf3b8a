//! Fuzzes the continue tokens of list requests. No token may expose objects outside the listed collection.
#![no_main]

use std::cell::OnceCell;

use bytes::Bytes;
use data_encoding::BASE64URL_NOPAD;
use engenho_fuzz::{Server, seed_corpus};
use libfuzzer_sys::fuzz_target;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

thread_local!(static SERVER: OnceCell<Server> = const { OnceCell::new() });

/// The low bit of the first byte selects the encoding of the rest: base64 if 0, only percent-encoding if 1.
const SEEDS: [&str; 7] = [
    r#"0{"v":"meta.k8s.io/v1","rv":7,"start":"verbs-configmap\u0000"}"#,
    r#"0{"v":"meta.k8s.io/v1","rv":-1,"start":"verbs-configmap"}"#,
    r#"0{"v":"meta.k8s.io/v1","rv":18446744073709551615,"start":"a"}"#,
    r#"0{"v":"meta.k8s.io/v1","rv":0,"start":"/../../core/secrets/"}"#,
    r#"0{"v":"meta.k8s.io/v1alpha1","start":"~"}"#,
    "1eyJ2IjoibWV0YS5rOHMuaW8vdjEiLCJydiI6LTEsInN0YXJ0IjoiYSJ9",
    "1%%%",
];

fuzz_target!(
    init: seed_corpus(SEEDS.iter().map(|seed| seed.as_bytes().to_vec())),
    |bytes: &[u8]| {
        let [how, text @ ..] = bytes else { return };
        let token = if how & 1 == 0 {
            BASE64URL_NOPAD.encode(text)
        } else {
            percent_encode(text, NON_ALPHANUMERIC).to_string()
        };
        SERVER.with(|server| {
            let server = server.get_or_init(Server::new);
            // Set a short timeout, because the server waits for a future revision.
            let uri = format!("/api/v1/namespaces/verbs/configmaps?timeout=50ms&limit=2&continue={token}");
            if let Some(response) = server.send("GET", &uri, &[], Bytes::new()) {
                assert!(matches!(response.code, 200 | 400 | 410 | 504), "{response:?}");
                let body = String::from_utf8_lossy(&response.body);
                assert!(response.code != 200 || !body.contains("verbs-secret"), "{body}");
            }
        });
    }
);
