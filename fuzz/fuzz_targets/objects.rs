//! Fuzzes dry-run create and update of every kind, in JSON, YAML and protobuf, through the whole API server.
#![no_main]

use std::cell::OnceCell;

use bytes::Bytes;
use engenho_features::KubernetesVersion;
use engenho_fuzz::{Server, ignore_parser_panics, manifests, seed_corpus};
use libfuzzer_sys::fuzz_target;

thread_local!(static SERVER: OnceCell<Server> = const { OnceCell::new() });

const FORMS: [&str; 3] = [
    "application/json",
    "application/yaml",
    "application/vnd.kubernetes.protobuf",
];

/// Returns the seeds: a byte for the kind, a byte for the media type, `fieldValidation` and method, then the body.
fn seeds() -> impl Iterator<Item = Vec<u8>> {
    manifests().into_iter().enumerate().flat_map(|(kind, manifest)| {
        let bodies = [
            Some(manifest.object.to_string().into_bytes()),
            Some(manifest.yaml.into_bytes()),
            engenho_protobuf::Codec::for_version(KubernetesVersion::V1_34)
                .encode(&manifest.object)
                .ok(),
        ];
        let seed = move |(form, body): (usize, Option<Vec<u8>>)| {
            let mut seed = vec![kind as u8, form as u8 | ((kind as u8 & 3) << 4)];
            seed.extend(body?);
            Some(seed)
        };
        bodies.into_iter().enumerate().filter_map(seed)
    })
}

fuzz_target!(
    init: {
        ignore_parser_panics();
        seed_corpus(seeds());
    },
    |bytes: &[u8]| {
        let [kind, how, body @ ..] = bytes else { return };
        SERVER.with(|server| {
            let server = server.get_or_init(Server::new);
            let manifest = server.manifest(*kind);
            let form = FORMS[usize::from(how & 15) % FORMS.len()];
            let strict = if how & 16 == 0 { "Warn" } else { "Strict" };
            let (method, path) = match how & 32 {
                0 => ("POST", manifest.collection.clone()),
                _ => ("PUT", manifest.path()),
            };
            let uri = format!("{path}?dryRun=All&fieldValidation={strict}");
            let body = Bytes::copy_from_slice(body);
            server.send(method, &uri, &[("content-type", form)], body).expect("failed to send the request");
        });
    }
);
