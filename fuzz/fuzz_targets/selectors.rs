//! Fuzzes the label and field selectors of list requests. The response must be 200 or 400.
#![no_main]

use std::cell::OnceCell;

use bytes::Bytes;
use engenho_fuzz::{Server, seed_corpus};
use libfuzzer_sys::fuzz_target;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};

thread_local!(static SERVER: OnceCell<Server> = const { OnceCell::new() });

const SEEDS: [&str; 8] = [
    "\x0bverbs=test\nmetadata.name=verbs-pod",
    "\x0bverbs in (test, a,),!b,c!=d\nstatus.phase!=Running,spec.nodeName=",
    "\x0ba notin (b),n>5,m < 6\nspec.restartPolicy==Always",
    "\x0bexample.org/a-b_c.d\nmetadata.namespace=verbs,metadata.name=a\\,b\\=c\\\\",
    "\x03\ninvolvedObject.kind=ConfigMap,reason=Tested,source=",
    "\x04!verbs\nregarding.name=x,reportingController=example.org/tester",
    "\x00a==b,a=b\n",
    "\x00a in ()\nmetadata.name",
];

fuzz_target!(
    init: seed_corpus(SEEDS.iter().map(|seed| seed.as_bytes().to_vec())),
    |bytes: &[u8]| {
        let [kind, text @ ..] = bytes else { return };
        let end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
        let (labels, fields) = text.split_at(end);
        let encoded = |text| percent_encode(text, NON_ALPHANUMERIC).to_string();
        let (labels, fields) = (encoded(labels), encoded(fields.get(1..).unwrap_or_default()));
        SERVER.with(|server| {
            let server = server.get_or_init(Server::new);
            let path = &server.manifest(*kind).collection;
            let uri = format!("{path}?labelSelector={labels}&fieldSelector={fields}");
            if let Some(response) = server.send("GET", &uri, &[], Bytes::new()) {
                assert!(matches!(response.code, 200 | 400), "{response:?}");
            }
        });
    }
);
