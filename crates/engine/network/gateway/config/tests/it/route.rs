//! Regular expressions in route matches.

use engenho_gateway_config::compile_regex;

#[test]
fn regex_matches_whole_values_and_cannot_escape_its_anchors() {
    let regex = compile_regex("a|b+").unwrap();
    assert_eq!(
        ["a", "bb", "ab", "xa"].map(|text| regex.is_match(text.as_bytes())),
        [true, true, false, false]
    );
    assert!(compile_regex("a)|(b").is_err());
    assert!(compile_regex("(a{1000}){1000}").is_err());
}
