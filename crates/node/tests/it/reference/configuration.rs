//! docs/reference/configuration.md, generated from the same keys as `engenho config schema`.

use clap::Command;
use engenho_node::cli::{ConfigKey, member_keys, variable};

use super::{code_list, commands, split_default, table};

const INTRODUCTION: &str = "\
# Configuration keys

These are the keys of a member's TOML configuration file. Each is also a flag of `engenho up`: the key `node-ip` is the flag
`--node-ip`. A flag overrides the environment variable, which overrides the file. See
[Configure a member](../CONFIGURATION.md). The file also accepts the long flags of [other commands](commands.md), as their defaults.

- The **class** says who owns a setting. A *machine* setting is each member's own. The cluster [stores](../CONFIGURATION.md#change-a-setting-of-the-cluster) a *cluster*
  setting: the key seeds a new cluster, and only `engenho config set` changes it. It gets one *at creation* from its first member, and one *by flag* from any member.
- A **duration** is a string such as `\"90s\"`, `\"1h30m\"` or `\"30d\"`. The units are `s`, `m`, `h`, `d` and `w`.
- A **size** is a Kubernetes quantity of at least `\"1Mi\"`, such as `\"20Gi\"`.
- A **list** is a TOML array, or a string with comma-separated values.
- **Reloads** is yes if a running member applies a change without a restart. Adding or removing `audit-policy` or
  `authorization-config` still needs a restart.
- Below format level 7, `engenho status` warns if a key marked [must match on all members] differs between members.";

/// Returns the Markdown blocks of the page.
pub(crate) fn page() -> Vec<String> {
    let (root, keys) = (commands::tree(), member_keys());
    let up = root.find_subcommand("up").expect("the command `up` exists");
    let rows = keys.iter().map(|key| {
        let (description, default) = split_default(&key.name, &key.help, &key.default);
        [
            format!("`{}`", key.name),
            key.class().name().to_owned(),
            type_of(key, up),
            if key.is_switch { "`false`".to_owned() } else { default },
            format!("`{}`", variable(&key.name)),
            if key.is_live() { "yes" } else { "no" }.to_owned(),
            format!("{description}."),
        ]
    });
    let header = [
        "Key",
        "Class",
        "Type",
        "Default",
        "Environment variable",
        "Reloads",
        "Description",
    ];
    vec![INTRODUCTION.to_owned(), table(header, rows)]
}

/// Describes a key's type, from the name of its flag's value.
fn type_of(key: &ConfigKey, up: &Command) -> String {
    let flag = up.get_arguments().find(|arg| arg.get_long() == Some(key.name.as_str()));
    let value_name = flag.and_then(|arg| arg.get_value_names()?.first());
    let scalar = match value_name.map_or("", |name| name.as_str()) {
        _ if key.is_switch => "boolean".to_owned(),
        _ if !key.choices.is_empty() => format!("one of {}", code_list(&key.choices)),
        "N" | "MS" | "BYTES" => "integer".to_owned(),
        "RATIO" => "number".to_owned(),
        "DURATION" => "duration".to_owned(),
        "SIZE" => "size".to_owned(),
        "FILE" | "DIR" => "path".to_owned(),
        other => format!("string (`{other}`)"),
    };
    if key.is_list {
        format!("list, each {scalar}")
    } else {
        scalar
    }
}
