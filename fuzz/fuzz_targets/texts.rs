//! Fuzzes the parsers of quantities, JSONPath, durations, timestamps, semantic versions and URLs.
#![no_main]

use engenho_apimachinery::quantity::Quantity;
use engenho_crd::jsonpath::JsonPath;
use engenho_fuzz::seed_corpus;
use libfuzzer_sys::fuzz_target;
use serde_json::{Value, json};

const SEEDS: [&str; 16] = [
    "100m",
    "-1.5Gi",
    "12e-3",
    "9223372036854775807Ei",
    "0.000000001n",
    ".spec.list[0].name",
    "{.spec.list[?(@.name==\"a\")].value}",
    ".spec.list[-1:0:2]['a','b']..name",
    ".metadata.annotations['example\\.org/a']",
    "1h2m3.5s",
    "2024-02-29T23:59:60.123456789+14:00",
    "fe80::1%eth0",
    "10.0.0.0/8",
    "::ffff:1.2.3.4/128",
    "1.2.3-rc.1+build.5",
    "https://user:pw@[::1]:80/a%20b?c=d&c=e#f",
];

fn object() -> Value {
    json!({"metadata": {"annotations": {"example.org/a": "b"}},
        "spec": {"list": [{"name": "a", "value": 1}, {"name": "b", "value": [1, 2, 3]}]}})
}

fuzz_target!(
    init: seed_corpus(SEEDS.iter().map(|seed| seed.as_bytes().to_vec())),
    |bytes: &[u8]| {
        let Ok(text) = std::str::from_utf8(bytes) else { return };
        if let Ok(amount) = Quantity::parse(text) {
            let written = amount.to_string();
            let again = Quantity::parse(&written).expect("failed to parse a formatted quantity");
            assert!(again == amount, "{text} became {written}");
            let _ = (amount.value(), amount.milli_value(), amount.plus(amount).is_multiple_of(again));
        }
        if let Ok(path) = JsonPath::parse(text) {
            let _ = path.find(&object());
        }
        let _ = engenho_cel::Duration::parse(text);
        let _ = engenho_cel::Timestamp::parse(text);
        let _ = engenho_cel::Version::parse(text);
        let _ = engenho_cel::Url::parse(text);
    }
);
