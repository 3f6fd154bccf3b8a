//! Fuzzes the YAML decoder of request bodies. A decoded value must round-trip.
#![no_main]

use engenho_fuzz::{ignore_parser_panics, manifests, seed_corpus};
use libfuzzer_sys::fuzz_target;

const TEXTS: [&str; 9] = [
    "a: &a [1, 2]\nb: *a\nc: {<<: {d: 1}, e: 2}\n",
    "a: &a {b: 1}\nc:\n  <<: [*a, {d: 0x1F}]\n  <<: *a\n",
    "- !!int '5'\n- !!binary aGVsbG8=\n- !!float 1\n- ~\n- yes\n- 1e3\n- .inf\n- 0o7\n- 1_000\n- 190:20:30\n",
    "%YAML 1.1\n%TAG ! tag:yaml.org,2002:\n---\n!str 1\n...\n---\nb\n",
    "text: |+2\n    kept\n\n  \nfolded: >-\n  a\n  b\n\n  c\n",
    "? [a, b]\n: c\n? d\n",
    "\"a\\x41\\u263a\\U0001f600\\n\\\n  b\": 'it''s'\n# comment\n",
    "2001-12-14t21:59:43.10-05:00: 2002-12-14\n1.5: a\ntrue: b\nnull: c\n",
    "a: 1\na: 2\nb: {c: 1, c: 2}\n",
];

fuzz_target!(
    init: {
        ignore_parser_panics();
        let texts = TEXTS.iter().map(|text| text.as_bytes().to_vec());
        seed_corpus(manifests().into_iter().map(|manifest| manifest.yaml.into_bytes()).chain(texts));
    },
    |bytes: &[u8]| {
        let Ok(read) = engenho_yaml::decode(bytes) else { return };
        let _ = read.strict_error();
        let written = engenho_yaml::encode(&read.value);
        let again = engenho_yaml::decode(written.as_bytes()).expect("failed to decode the encoded YAML");
        assert_eq!(again.value, read.value, "{written}");
    }
);
