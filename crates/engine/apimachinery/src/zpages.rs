//! Content negotiation and rendering of `/flagz` and `/statusz`, for the API server and the kubelet.

use std::collections::BTreeMap;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::time;

const GROUP: &str = "config.k8s.io";
const JSON: &str = "application/json";
const YAML: &str = "application/yaml";
const TEXT: &str = "text/plain; charset=utf-8";
const DISCLAIMER: &str = "Warning: This endpoint is not meant to be machine parseable, has no formatting \
                          compatibility guarantees and is for debugging purposes only.";

/// The content of `/statusz`.
#[derive(Debug, Clone, Copy, Default)]
pub struct ComponentStatus<'a> {
    pub start_unix_ms: u64,
    pub now_unix_ms: u64,
    /// Shown in place of upstream's Go version.
    pub compiler_version: &'a str,
    /// Such as `v1.36.3`.
    pub binary_version: &'a str,
    /// Such as `1.36`.
    pub emulation_version: &'a str,
    /// The component's debugging endpoints, sorted.
    pub paths: &'a [&'a str],
}

/// A page in its text and its structured form.
#[derive(Debug, Clone)]
pub struct Page {
    component: &'static str,
    kind: &'static str,
    text: String,
    object: Value,
}

/// The response to a request for a page.
#[derive(Debug, Clone)]
pub struct Rendered {
    /// HTTP status code.
    pub code: u16,
    pub content_type: &'static str,
    /// Text of a `Warning` header.
    pub warning: Option<String>,
    pub body: String,
}

impl Page {
    /// Returns the page of a component's flags.
    pub fn flagz<'a>(component: &'static str, flags: impl IntoIterator<Item = (&'a str, String)>) -> Self {
        let flags: BTreeMap<&str, String> = flags.into_iter().collect();
        let lines: Vec<String> = flags.iter().map(|(name, value)| format!("{name}={value}\n")).collect();
        Self {
            component,
            kind: "Flagz",
            text: lines.concat(),
            object: json!({"flags": flags}),
        }
    }

    /// Returns the page of a component's status.
    pub fn statusz(component: &'static str, status: &ComponentStatus<'_>) -> Self {
        let up_s = status.now_unix_ms.saturating_sub(status.start_unix_ms) / 1000;
        let started = Timestamp::from_millisecond(status.start_unix_ms.cast_signed()).unwrap_or(Timestamp::UNIX_EPOCH);
        let binary_version = status.binary_version.trim_start_matches('v');
        let lines = [
            format!("Started: {}", started.strftime("%a %b %e %H:%M:%S UTC %Y")),
            format!("Up: {} hr {:02} min {:02} sec", up_s / 3600, up_s / 60 % 60, up_s % 60),
            format!("Go version: {}", status.compiler_version),
            format!("Binary version: {binary_version}"),
            format!("Emulation version: {}", status.emulation_version),
            format!("Paths: {}", status.paths.join(" ")),
        ];
        let object = json!({
            "startTime": time::seconds(status.start_unix_ms),
            "uptimeSeconds": up_s,
            "goVersion": status.compiler_version,
            "binaryVersion": binary_version,
            "emulationVersion": status.emulation_version,
            "paths": status.paths,
        });
        Self {
            component,
            kind: "Statusz",
            text: format!("\n{}\n", lines.join("\n")),
            object,
        }
    }

    /// Renders the page in the form that an `Accept` header asks for. `yaml` encodes a value as YAML.
    pub fn render(mut self, accept: &str, yaml: impl FnOnce(&Value) -> String) -> Rendered {
        let Some((content_type, version)) = negotiate(accept, self.kind) else {
            return not_acceptable();
        };
        let name = self.kind.to_lowercase();
        self.object["kind"] = self.kind.into();
        self.object["apiVersion"] = format!("{GROUP}/{version}").into();
        self.object["metadata"] = json!({"name": self.component});
        let body = match content_type {
            JSON => format!("{}\n", self.object),
            YAML => yaml(&self.object),
            _ => format!("\n{} {name}\n{DISCLAIMER}\n{}", self.component, self.text),
        };
        let warning = (version == "v1alpha1")
            .then(|| format!("This version of the {name} endpoint is deprecated. Please use a newer version."));
        Rendered {
            code: 200,
            content_type,
            warning,
            body,
        }
    }
}

fn not_acceptable() -> Rendered {
    let status = json!({
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "message": "only the following media types are accepted: application/json, application/yaml, text/plain",
        "reason": "NotAcceptable",
        "code": 406,
    });
    Rendered {
        code: 406,
        content_type: JSON,
        warning: None,
        body: format!("{status}\n"),
    }
}

/// Returns the content type and the API version. A structured form must name its group, version and kind.
fn negotiate<'a>(accept: &'a str, kind: &str) -> Option<(&'static str, &'a str)> {
    if accept.trim().is_empty() {
        return Some((TEXT, ""));
    }
    let (mut best, mut best_rank) = (None, (0.0, true));
    for clause in accept.split(',') {
        let media = clause.split(';').next().unwrap_or_default().trim();
        let version = parameter(clause, "v");
        let target = (parameter(clause, "g"), version, parameter(clause, "as"));
        let is_page = matches!(target, (GROUP, "v1alpha1" | "v1beta1", named) if named == kind);
        let content_type = match media {
            JSON | "application/*" | "*/*" if is_page => JSON,
            YAML if is_page => YAML,
            "text/plain" | "text/*" | "*/*" if target == ("", "", "") => TEXT,
            _ => continue,
        };
        let rank = (
            parameter(clause, "q").parse::<f32>().unwrap_or(1.0),
            !media.contains('*'),
        );
        if rank > best_rank {
            (best, best_rank) = (Some((content_type, version)), rank);
        }
    }
    best
}

fn parameter<'a>(clause: &'a str, name: &str) -> &'a str {
    let mut pairs = clause.split(';').filter_map(|pair| pair.split_once('='));
    pairs
        .find(|(key, _)| key.trim() == name)
        .map_or("", |(_, value)| value.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn structured_forms_need_group_version_and_kind() {
        let page = Page::flagz("kubelet", [("port", "1".to_owned())]);
        for (accept, code, content_type, warns) in [
            ("", 200, TEXT, false),
            ("application/json, */*", 200, TEXT, false),
            ("application/json", 406, JSON, false),
            (
                "application/json;g=config.k8s.io;v=v1beta1;as=Statusz",
                406,
                JSON,
                false,
            ),
            (
                "*/*, application/json;g=config.k8s.io;v=v1beta1;as=Flagz",
                200,
                JSON,
                false,
            ),
            ("application/yaml;g=config.k8s.io;v=v1alpha1;as=Flagz", 200, YAML, true),
        ] {
            let rendered = page.clone().render(accept, Value::to_string);
            let found = (rendered.code, rendered.content_type, rendered.warning.is_some());
            assert_eq!(found, (code, content_type, warns), "{accept}");
        }
    }

    #[test]
    fn statusz_prints_start_and_uptime() {
        let status = ComponentStatus {
            now_unix_ms: 3_723_000,
            ..ComponentStatus::default()
        };
        let text = Page::statusz("kubelet", &status).render("", Value::to_string).body;
        assert!(text.starts_with("\nkubelet statusz\nWarning: "), "{text}");
        assert!(
            text.contains("Started: Thu Jan  1 00:00:00 UTC 1970\nUp: 1 hr 02 min 03 sec\n"),
            "{text}"
        );
    }

    proptest::proptest! {
        #[test]
        fn text_fallback_is_always_accepted(accept in "[a-z*/;=,. 0-9é]{0,60}") {
            let accept = format!("{accept},text/plain");
            proptest::prop_assert!(negotiate(&accept, "Flagz").is_some());
        }
    }
}
