//! Fuzzes dry-run JSON, merge, strategic merge and apply patches of every kind, through the whole API server.
#![no_main]

use std::cell::OnceCell;

use bytes::Bytes;
use engenho_fuzz::{Server, ignore_parser_panics, manifests, seed_corpus};
use libfuzzer_sys::fuzz_target;

thread_local!(static SERVER: OnceCell<Server> = const { OnceCell::new() });

const TYPES: [&str; 4] = [
    "application/json-patch+json",
    "application/merge-patch+json",
    "application/strategic-merge-patch+json",
    "application/apply-patch+yaml",
];

const JSON_PATCHES: [&str; 4] = [
    r#"[{"op":"test","path":"/kind","value":"Pod"},{"op":"add","path":"/metadata/labels/a","value":"b"}]"#,
    r#"[{"op":"copy","from":"/metadata/labels","path":"/metadata/annotations"},{"op":"remove","path":"/metadata/labels"}]"#,
    r#"[{"op":"add","path":"/spec/containers/-","value":{"name":"b","image":"c"}},{"op":"move","from":"/spec/containers/0","path":"/spec/containers/-1"}]"#,
    r#"[{"op":"replace","path":"/spec","value":{}},{"op":"add","path":"/metadata/finalizers","value":["a/b"]}]"#,
];
const STRATEGIC_PATCHES: [&str; 4] = [
    r#"{"spec":{"containers":[{"name":"main","$patch":"delete"},{"name":"b","image":"c"}],"$setElementOrder/containers":[{"name":"b"}]}}"#,
    r#"{"metadata":{"labels":{"$patch":"replace","a":"b"},"$deleteFromPrimitiveList/finalizers":["a/b"],"finalizers":["c/d"]}}"#,
    r#"{"spec":{"$retainKeys":["type"],"template":{"spec":{"containers":[{"name":"main","ports":[{"containerPort":80}]}]}}}}"#,
    r#"{"spec":{"ports":[{"port":80,"protocol":"UDP"},{"port":81,"$patch":"delete"}]}}"#,
];

/// Returns the seeds: a byte for the kind, a byte for the patch type, then the patch.
fn seeds() -> impl Iterator<Item = Vec<u8>> {
    manifests().into_iter().enumerate().flat_map(|(kind, manifest)| {
        let texts = [
            JSON_PATCHES[kind % JSON_PATCHES.len()].to_owned(),
            manifest.object.to_string(),
            STRATEGIC_PATCHES[kind % STRATEGIC_PATCHES.len()].to_owned(),
            manifest.yaml,
        ];
        texts.into_iter().enumerate().map(move |(of, text)| {
            let mut seed = vec![kind as u8, of as u8];
            seed.extend(text.into_bytes());
            seed
        })
    })
}

fuzz_target!(
    init: {
        ignore_parser_panics();
        seed_corpus(seeds());
    },
    |bytes: &[u8]| {
        let [kind, how, patch @ ..] = bytes else { return };
        SERVER.with(|server| {
            let server = server.get_or_init(Server::new);
            let of = usize::from(how & 3);
            let strict = if how & 16 == 0 { "Warn" } else { "Strict" };
            let force = if of == 3 { "&force=true&fieldManager=fuzz" } else { "" };
            let path = server.manifest(*kind).path();
            let uri = format!("{path}?dryRun=All&fieldValidation={strict}{force}");
            let patch = Bytes::copy_from_slice(patch);
            server.send("PATCH", &uri, &[("content-type", TYPES[of])], patch).expect("failed to send the request");
        });
    }
);
