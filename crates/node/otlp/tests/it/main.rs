//! Tests of collector URLs.

use engenho_otlp::Endpoint;

#[test]
fn traces_path_is_appended_once() {
    for (given, expected) in [
        ("http://localhost:4318", "http://localhost:4318/v1/traces"),
        ("http://[::1]:4318/v1/traces/", "http://[::1]:4318/v1/traces"),
        ("https://localhost/otlp/", "https://localhost/otlp/v1/traces"),
    ] {
        assert_eq!(given.parse::<Endpoint>().unwrap().to_string(), expected);
    }
}

#[test]
fn invalid_urls_are_rejected() {
    for given in [
        "",
        "localhost:4318",
        "grpc://localhost:4317",
        "http://",
        "http://localhost:99999",
        "http://user:secret@localhost",
        "http://localhost/?token=secret",
    ] {
        assert!(given.parse::<Endpoint>().is_err(), "{given}");
    }
}
