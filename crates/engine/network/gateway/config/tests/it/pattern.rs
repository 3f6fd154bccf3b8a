//! Regular expressions with bounded memory.

use engenho_gateway_config::Pattern;
use proptest::prelude::*;

#[test]
fn costly_expressions_are_refused() {
    let (long, groups) = ("a".repeat(5_000), "(a)".repeat(65));
    for source in [
        "a)|(b",
        "(a{1000}){1000}",
        r"(?iu)[\x00-\x{10FFFF}]",
        r"(?x)( ?u:\w)",
        &long,
        &groups,
    ] {
        assert!(Pattern::new(source).is_err(), "{source:.40}");
    }
    let (small, large) = (
        Pattern::new("(?i:/app(/|$)(.*)).*").unwrap(),
        Pattern::new("[ab]{2000}").unwrap(),
    );
    assert!(
        small.bytes() < 32 * 1024 && large.bytes() > 64 * 1024,
        "{} {}",
        small.bytes(),
        large.bytes()
    );
    assert_eq!(small.groups(b"/App/a"), [&b"/App/a"[..], b"/", b"a"]);
    assert!(Pattern::new(r"/a\?user").is_ok());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn pattern_agrees_with_regex_within_bounded_memory(
        source in r"([ab./]|\[ab\]|\(a\|b\*\)|\(\.\{[1-9]0?\}\)|[*+?|()]|\{[1-9]0{0,3}\}){0,8}",
        value in "[ab/]{0,12}",
    ) {
        let mut compiled = None;
        let peak = allocation_counter::measure(|| compiled = Pattern::new(&source).ok()).bytes_max;
        prop_assert!(peak < 8 << 20, "{peak}");
        let expected = engenho_gateway_config::compile_regex(&source).ok().map(|regex| regex.is_match(value.as_bytes()));
        prop_assert_eq!(compiled.map(|pattern| pattern.is_match(value.as_bytes())), expected);
    }
}
