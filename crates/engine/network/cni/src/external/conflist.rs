//! CNI network configuration list (`.conflist`): parsing, and the request for each plugin.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// Supported versions of the CNI specification.
const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];

/// A network configuration list: a name and a chain of plugins.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct ConfList {
    /// Name of the network.
    pub name: String,
    /// Negotiated version of the CNI specification.
    pub version: String,
    /// True unless `disableGC` is set.
    pub collects: bool,
    /// Plugin configurations, in execution order.
    pub plugins: Vec<Map<String, Value>>,
    /// True if more plugins may be loaded from separate files (`loadOnlyInlinedPlugins` is not set).
    pub open: bool,
}

impl ConfList {
    /// Parses a `.conflist`, or the configuration of a single plugin.
    pub(crate) fn parse(text: &[u8]) -> Result<Self, String> {
        let mut all: Map<String, Value> = serde_json::from_slice(text).map_err(|error| error.to_string())?;
        let name = all.get("name").and_then(Value::as_str).unwrap_or_default().to_owned();
        if name.is_empty() || name.contains('/') {
            return Err("missing or invalid network `name`".to_owned());
        }
        let version = version(&all)?;
        let is_set = |key: &str| match all.get(key) {
            Some(Value::String(text)) => text.eq_ignore_ascii_case("true"),
            Some(value) => value.as_bool().unwrap_or_default(),
            None => false,
        };
        let (collects, inlined) = (!is_set("disableGC"), is_set("loadOnlyInlinedPlugins"));
        let is_list = all.contains_key("plugins") || !all.contains_key("type");
        let plugins = match all.remove("plugins") {
            Some(Value::Array(plugins)) => plugins,
            Some(_) => return Err("`plugins` is not a list".to_owned()),
            None if is_list => Vec::new(),
            None => vec![Value::Object(all)],
        };
        let mut list = Self {
            name,
            version,
            collects,
            plugins: Vec::with_capacity(plugins.len()),
            open: is_list && !inlined,
        };
        for plugin in plugins {
            list.add(plugin)?;
        }
        Ok(list)
    }

    /// Appends a plugin to the chain.
    pub(crate) fn add(&mut self, plugin: Value) -> Result<(), String> {
        let Value::Object(plugin) = plugin else {
            return Err("a plugin is not a JSON object".to_owned());
        };
        match kind(&plugin) {
            "" => Err("a plugin has no `type`".to_owned()),
            kind if kind.contains('/') || kind.starts_with('.') => Err(format!("invalid plugin type `{kind}`")),
            _ => {
                self.plugins.push(plugin);
                Ok(())
            }
        }
    }

    /// Returns whether the negotiated version is at least `since`.
    pub(crate) fn supports(&self, since: &str) -> bool {
        let position = |version: &str| VERSIONS.iter().position(|known| *known == version);
        position(&self.version) >= position(since)
    }

    /// Builds a plugin's request, with the previous plugin's result and those `capabilities` that the plugin declares.
    pub(crate) fn request(&self, plugin: &Map<String, Value>, capabilities: &Value, previous: Option<&Value>) -> Value {
        let mut request = plugin.clone();
        let asked = request.remove("capabilities");
        let asked = asked.as_ref().and_then(Value::as_object).into_iter().flatten();
        let wanted = asked.filter(|(_, wanted)| **wanted == Value::Bool(true));
        let given = wanted.filter_map(|(name, _)| Some((name.clone(), capabilities.get(name)?.clone())));
        let given: Map<String, Value> = given.collect();
        if !given.is_empty() {
            request.insert("runtimeConfig".to_owned(), Value::Object(given));
        }
        request.insert("name".to_owned(), json!(self.name));
        request.insert("cniVersion".to_owned(), json!(self.version));
        if let Some(previous) = previous {
            request.insert("prevResult".to_owned(), previous.clone());
        }
        Value::Object(request)
    }
}

/// Returns a plugin's `type`, which is the name of its executable.
pub(super) fn kind(plugin: &Map<String, Value>) -> &str {
    plugin.get("type").and_then(Value::as_str).unwrap_or_default()
}

/// Returns the latest version that both the configuration and engenho support.
fn version(all: &Map<String, Value>) -> Result<String, String> {
    let several = all.get("cniVersions").and_then(Value::as_array).into_iter().flatten();
    let offered: Vec<&str> = several.chain(all.get("cniVersion")).filter_map(Value::as_str).collect();
    let known = VERSIONS.iter().rev().find(|version| offered.contains(*version));
    known.map(|version| (*version).to_owned()).ok_or_else(|| {
        let known = VERSIONS.join(", ");
        format!("unsupported cniVersion {offered:?}; supported versions are {known}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugin_requests_follow_the_specification() {
        let text = json!({
            "cniVersion": "0.4.0",
            "cniVersions": ["1.0.0", "9.0.0"],
            "name": "dbnet",
            "plugins": [
                {"type": "bridge", "keyA": ["x"], "ipam": {"type": "host-local"}},
                {"type": "portmap", "capabilities": {"portMappings": true, "mac": false, "other": true}},
            ],
        });
        let list = ConfList::parse(text.to_string().as_bytes()).unwrap();
        assert!(list.supports("1.0.0") && !list.supports("1.1.0") && list.open && list.collects);
        let capabilities = json!({"portMappings": [{"hostPort": 1}], "mac": "x"});
        let first = list.request(&list.plugins[0], &capabilities, None);
        let expected = json!({
            "cniVersion": "1.0.0", "name": "dbnet", "type": "bridge", "keyA": ["x"], "ipam": {"type": "host-local"},
        });
        assert_eq!(first, expected);
        let previous = json!({"ips": []});
        let second = list.request(&list.plugins[1], &capabilities, Some(&previous));
        let expected = json!({
            "cniVersion": "1.0.0", "name": "dbnet", "type": "portmap", "prevResult": {"ips": []},
            "runtimeConfig": {"portMappings": [{"hostPort": 1}]},
        });
        assert_eq!(second, expected);
    }

    #[test]
    fn single_plugin_configuration_is_parsed_as_a_list() {
        let list = ConfList::parse(br#"{"cniVersion": "0.3.1", "name": "n", "type": "macvlan", "mode": "x"}"#).unwrap();
        assert_eq!(
            (list.plugins.len(), list.open, kind(&list.plugins[0])),
            (1, false, "macvlan")
        );
    }

    #[test]
    fn invalid_configuration_is_rejected_with_a_reason() {
        let table = [
            ("[]", "map"),
            (r#"{"cniVersion": "1.0.0", "plugins": []}"#, "network `name`"),
            (r#"{"cniVersion": "0.1.0", "name": "n", "plugins": []}"#, "0.1.0"),
            (r#"{"cniVersion": "1.0.0", "name": "n", "plugins": {}}"#, "not a list"),
            (r#"{"cniVersion": "1.0.0", "name": "n", "plugins": [{}]}"#, "`type`"),
            (
                r#"{"cniVersion": "1.0.0", "name": "n", "plugins": [{"type": "../sh"}]}"#,
                "../sh",
            ),
        ];
        for (text, why) in table {
            let error = ConfList::parse(text.as_bytes()).unwrap_err();
            assert!(error.contains(why), "{text}: {error}");
        }
    }
}
