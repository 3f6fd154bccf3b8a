//! The URL of an OTLP/HTTP collector.

use std::fmt;
use std::str::FromStr;

use engenho_http::Url;

/// Path of the trace service, below the collector's base URL.
const TRACES_PATH: &str = "/v1/traces";

/// The URL that spans are posted to. Parsing appends `/v1/traces` unless the path already ends with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Endpoint(Url);

impl FromStr for Endpoint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let url = Url::parse(text)
            .ok()
            .filter(|url| matches!(url.scheme(), "http" | "https"));
        let mut url =
            url.ok_or("expected the http or https URL of an OTLP/HTTP collector, such as http://localhost:4318")?;
        // The URL appears in logs and in `engenho config show`.
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.fragment().is_some() {
            return Err(
                "the URL must not have credentials, a query or a fragment; pass credentials in OTEL_EXPORTER_OTLP_HEADERS"
                    .to_owned(),
            );
        }
        let base = url.path().trim_end_matches('/');
        let path = format!("{}{TRACES_PATH}", base.strip_suffix(TRACES_PATH).unwrap_or(base));
        url.set_path(&path);
        Ok(Self(url))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.as_str())
    }
}
