//! Hostname patterns.

use engenho_gateway_config::hostname::*;

#[test]
fn intersection_is_the_narrower_pattern() {
    for (one, other, expected) in [
        ("a.example", "a.example", Some("a.example")),
        ("*.example", "a.b.example", Some("a.b.example")),
        ("*.example", "*.b.example", Some("*.b.example")),
        ("*.example", "*.example", Some("*.example")),
        ("*.example", "example", None),
        ("*.example", "badexample", None),
        ("a.example", "b.example", None),
    ] {
        assert_eq!(intersection(one, other), expected, "{one} and {other}");
        assert_eq!(intersection(other, one), expected, "{other} and {one}");
    }
    assert_eq!(Vec::from_iter(wildcard_suffixes("a.b.c")), [".b.c", ".c"]);
}
