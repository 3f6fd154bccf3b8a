//! Flags of OpenTelemetry span export.

use clap::Args;
use engenho_cli::output::CommandError;
use engenho_otlp::{Endpoint, Exporter, Options};

/// The configuration key of the sampling ratio, the only key that takes a TOML float.
pub const SAMPLE_RATIO_KEY: &str = "otlp-sample-ratio";

fn ratio(text: &str) -> Result<f64, String> {
    let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
    ratio.ok_or_else(|| "expected a number from 0 to 1, such as 0.01".to_owned())
}

/// Settings of span export.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Tracing")]
pub struct OtlpFlags {
    /// Export tracing spans to this OpenTelemetry collector over OTLP/HTTP, such as http://localhost:4318 [default: off]
    #[arg(long, value_name = "URL")]
    pub otlp_endpoint: Option<Endpoint>,

    /// Fraction of traces to export, from 0 to 1
    #[arg(long, value_name = "RATIO", value_parser = ratio, default_value = "1")]
    pub otlp_sample_ratio: f64,
}

impl OtlpFlags {
    /// Starts the exporter for the member called `name`, or returns `None` if export is off.
    pub fn start_exporter(&self, name: String) -> Result<Option<Exporter>, CommandError> {
        let Some(endpoint) = self.otlp_endpoint.clone() else {
            return Ok(None);
        };
        let options = Options {
            endpoint,
            sample_ratio: self.otlp_sample_ratio,
            instance: name,
        };
        Exporter::start(options).map(Some).map_err(|error| {
            CommandError::failed(
                format!("failed to start the OTLP exporter: {error:#}"),
                "check the OTEL_* environment variables, or remove --otlp-endpoint",
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratio_must_be_between_zero_and_one() {
        assert_eq!(["0", "0.25", "1"].map(ratio), [Ok(0.0), Ok(0.25), Ok(1.0)]);
        for text in ["", "-0.1", "1.5", "NaN", "inf", "10%"] {
            assert!(ratio(text).is_err(), "{text}");
        }
    }
}
