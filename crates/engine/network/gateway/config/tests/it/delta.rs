//! Deltas of the configuration.

use std::sync::Arc;

use engenho_gateway_config::{Backend, Delta, Entries, Entry};
use proptest::prelude::*;

fn entries(all: &[(&str, bool)]) -> Entries {
    let backend = |http2| {
        Arc::new(Entry::Backend(Backend {
            http2,
            ..Backend::default()
        }))
    };
    all.iter()
        .map(|(key, http2)| ((*key).into(), backend(*http2)))
        .collect()
}

const SAMPLE: &str = r#"{"isComplete":true,"changes":{"gone":null,
        "f":{"frontend":{"port":443,"addresses":["::1"],"listeners":[{"id":"l","mode":"https","certificates":[{"key":"c"}]}]}},
        "b":{"backend":{"endpoints":["10.0.0.1:80"],"tls":{"hostname":"a"}}},
        "r":{"route":{"attachments":[{"listener":"l"}],"rules":[{"matches":[{"path":{"prefix":"/a"}},{}],"filters":["requireTls",{"respond":503}]}]}}}}"#;

proptest! {
    #[test]
    fn damaged_delta_fails_or_round_trips_in_proportion(
        at in 0..SAMPLE.len(),
        removed in 0..4_usize,
        inserted in r#"(\{\},|[0-9a-z",:\[\]])?"#,
        times in 0..300_usize,
    ) {
        let text = [&SAMPLE[..at], &inserted.repeat(times), &SAMPLE[(at + removed).min(SAMPLE.len())..]].concat();
        let mut decoded = None;
        let peak = allocation_counter::measure(|| decoded = serde_json::from_str::<Delta>(&text).ok()).bytes_max;
        prop_assert!(peak <= 256 * text.len() as u64, "{peak}");
        if let Some(delta) = decoded {
            let again: Delta = serde_json::from_str(&serde_json::to_string(&delta).unwrap()).unwrap();
            prop_assert_eq!(again, delta);
        }
    }
}

#[test]
fn complete_delta_reduces_to_the_differences() {
    let before = entries(&[("kept", true), ("changed", true), ("removed", true)]);
    let after = entries(&[("kept", true), ("changed", false), ("added", true)]);
    let (mut first, mut second) = (before.clone(), before);
    let reduced = Delta::complete(&after).apply(&mut first);
    assert_eq!(
        Vec::from_iter(reduced.changes.keys().map(|key| &**key)),
        ["added", "changed", "removed"]
    );
    let sent: Delta = serde_json::from_str(&serde_json::to_string(&reduced).unwrap()).unwrap();
    sent.apply(&mut second);
    assert_eq!((&first, &second), (&after, &after));
}
