//! Detection of other programs' nftables tables that drop by default and make no exception for pods.

use std::io;

use serde_json::Value;

use super::{Firewalls, iptables, run};
use crate::options::Options;
use crate::wireguard;

/// Maximum number of tables to examine.
const TABLES_MAX: usize = 32;

/// Finds such tables with the program `nft`.
pub(super) async fn inspect(nft: &str, options: &Options) -> Firewalls {
    let mut found = Firewalls::default();
    let failure = |what: &str, error: io::Error| {
        format!(
            "failed to read {what}, so a firewall may drop pod traffic unnoticed: {error}; check `nft list ruleset`"
        )
    };
    let listed = run(nft, &["list", "tables"]).await.unwrap_or_else(|error| {
        match error.kind() {
            io::ErrorKind::NotFound => found.lacks_nft = true,
            _ => found.failures.push(failure("the nftables ruleset", error)),
        }
        String::new()
    });
    let mut examined = 0;
    for line in listed.lines() {
        let ["table", family @ ("inet" | "ip" | "ip6"), name] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            continue;
        };
        let program = if family == "ip6" { "ip6tables" } else { "iptables" };
        // The `iptables` module can open only iptables' own table.
        let is_of_iptables =
            async || family != "inet" && name == "filter" && iptables::run(program, "-S INPUT").await.is_ok();
        // firewalld has such tables only during a reload.
        let is_transient = name.starts_with("firewalld_policy_") || name.starts_with("firewalld_probe");
        if name.starts_with("engenho") || is_transient || is_of_iptables().await {
            continue;
        }
        examined += 1;
        if examined > TABLES_MAX {
            let error = io::Error::other(format!("there are more than {TABLES_MAX}"));
            found.failures.push(failure("all nftables tables", error));
            break;
        }
        let table = format!("{family} {name}");
        match run(nft, &["--json", "list", "table", family, name])
            .await
            .and_then(require_ruleset)
        {
            Ok(json) => {
                found.blocking.extend(describe(&table, &json, options));
                if closed_chains(&json).iter().any(|chain| chain["hook"] == "input") {
                    found.filtering_input.push(table);
                }
            }
            Err(error) => found
                .failures
                .push(failure(&format!("the nftables table {table}"), error)),
        }
    }
    found
}

fn require_ruleset(json: String) -> io::Result<String> {
    match serde_json::from_str::<Value>(&json).is_ok_and(|listed| listed["nftables"].is_array()) {
        true => Ok(json),
        false => Err(io::Error::other("`nft --json` printed no ruleset")),
    }
}

fn describe(table: &str, json: &str, options: &Options) -> Option<String> {
    // A table that mentions our interfaces in any way counts as configured for them.
    let is_named = |interface: &str| json.contains(&format!("\"{interface}\""));
    // A table that lists the VXLAN interface must also list the WireGuard interface.
    let lacks_wireguard = options.encryption.is_some()
        && options
            .tunnel
            .as_ref()
            .is_some_and(|tunnel| is_named(&tunnel.interface))
        && !is_named(wireguard::INTERFACE);
    if is_named(&options.bridge) && !lacks_wireguard || is_named("engenho*") {
        return None;
    }
    let closed = closed_chains(json);
    if closed.is_empty() {
        return None;
    }
    let fix = if table == "inet firewalld" {
        let flags: String = options
            .forwarding_interfaces()
            .into_iter()
            .map(|name| format!(" --add-interface={name}"))
            .collect();
        // A reload would interrupt traffic, and several of them look like a flapping link.
        format!("run `firewall-cmd --permanent --zone=trusted{flags} && firewall-cmd --zone=trusted{flags}`")
    } else {
        let commands = closed.iter().flat_map(|chain| {
            let sides: &[&str] = if chain["hook"] == "input" {
                &["iifname"]
            } else {
                &["iifname", "oifname"]
            };
            let name = chain["name"].as_str().unwrap_or_default();
            sides
                .iter()
                .map(move |side| format!("insert rule {table} {name} {side} \"engenho*\" accept"))
        });
        // The names are another program's text, and the command is pasted into a shell.
        let script = commands.collect::<Vec<_>>().join("; ").replace('\'', r"'\''");
        format!("run `nft '{script}'` and add these rules to /etc/nftables.conf")
    };
    Some(format!(
        "the firewall in the nftables table {table} drops pod traffic: {fix}"
    ))
}

/// Returns a table's input and forward chains that drop by default.
fn closed_chains(json: &str) -> Vec<Value> {
    let listed: Value = serde_json::from_str(json).unwrap_or_default();
    let objects = listed["nftables"].as_array().map_or(&[][..], Vec::as_slice);
    objects
        .iter()
        .map(|object| &object["chain"])
        .filter(|chain| chain["hook"] == "input" || chain["hook"] == "forward")
        .filter(|chain| drops_the_rest(chain, objects))
        .cloned()
        .collect()
}

/// Returns whether a base chain drops by its policy, or by a last rule without conditions.
fn drops_the_rest(chain: &Value, objects: &[Value]) -> bool {
    let last = objects
        .iter()
        .map(|object| &object["rule"])
        .rfind(|rule| rule["chain"] == chain["name"]);
    let steps = last
        .and_then(|rule| rule["expr"].as_array())
        .map_or(&[][..], Vec::as_slice);
    let has = |key: &str| steps.iter().any(|step| step.get(key).is_some());
    match has("match") || has("xt") {
        false if has("drop") || has("reject") => true,
        false if has("accept") => false,
        _ => chain["policy"] == "drop",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn described(table: &str, policy: &str, last_rule: Value) -> Option<String> {
        let chain = json!({"chain": {"name": "fw", "hook": "forward", "policy": policy}});
        let json = json!({"nftables": [chain, {"rule": {"chain": "fw", "expr": last_rule}}]});
        describe(table, &json.to_string(), &Options::default())
    }

    /// Inspects the ruleset that a shell script prints in place of `nft`.
    async fn inspect_script(script: &str) -> Firewalls {
        let dir = tempfile::tempdir().unwrap();
        let [source, nft] = ["source", "nft"].map(|name| format!("{}/{name}", dir.path().display()));
        std::fs::write(&source, format!("#!/bin/sh\n{script}\n")).unwrap();
        // A file that this process has written can be busy while another test forks.
        run("install", &[&source, &nft]).await.unwrap();
        inspect(&nft, &Options::default()).await
    }

    #[tokio::test]
    async fn firewall_that_is_open_for_pods_still_filters_input() {
        let chain = json!({"chain": {"name": "in", "hook": "input", "policy": "drop"}});
        let rule = json!({"rule": {"chain": "in", "expr": [{"match": {"right": "engenho0"}}, {"accept": null}]}});
        let json = json!({"nftables": [chain, rule]});
        let found = inspect_script(&format!("[ $1 = list ] && echo table inet firewalld || echo '{json}'")).await;
        assert!(found.blocking.is_empty());
        assert_eq!(found.filtering_input, ["inet firewalld"]);
    }

    #[tokio::test]
    async fn table_of_a_firewalld_reload_is_not_reported() {
        let json = json!({"nftables": [{"chain": {"name": "in", "hook": "input", "policy": "drop"}}]});
        let script = format!("[ $1 = list ] && echo table inet firewalld_policy_drop || echo '{json}'");
        let found = inspect_script(&script).await;
        assert!(found.blocking.is_empty() && found.filtering_input.is_empty());
    }

    #[tokio::test]
    async fn failed_listing_is_not_taken_for_an_open_firewall() {
        let found = inspect("/nonexistent/nft", &Options::default()).await;
        assert!(found.lacks_nft && found.failures.is_empty());
        for (script, expected) in [
            ("kill -KILL $$", "SIGKILL"),
            ("[ $1 = list ] && echo table inet own", "table inet own"),
            ("echo table inet own", "printed no ruleset"),
        ] {
            let found = inspect_script(script).await;
            assert!(found.failures.concat().contains(expected), "{found:?}");
        }
    }

    #[test]
    fn tables_that_drop_by_default_are_reported_with_their_fix() {
        let firewalld = described("inet firewalld", "accept", json!([{"reject": {}}])).unwrap();
        assert!(firewalld.contains("--zone=trusted --add-interface=engenho0 --add-interface=engenho-vx"));
        let own = described("inet filter", "drop", json!([{"counter": null}])).unwrap();
        assert!(
            own.contains(r#"insert rule inet filter fw oifname "engenho*" accept"#),
            "{own}"
        );
    }

    #[test]
    fn firewall_that_was_opened_for_vxlan_is_reported_when_encryption_is_on() {
        let chain = json!({"chain": {"name": "fw", "hook": "forward", "policy": "drop"}});
        let table = |names: &[&str]| {
            let rule = json!({"rule": {"chain": "fw", "expr": [{"match": {"right": names}}, {"accept": null}]}});
            json!({"nftables": [chain, rule]}).to_string()
        };
        let encrypted = Options {
            encryption: Some(crate::Encryption::default()),
            ..Options::default()
        };
        let vxlan = table(&["engenho0", "engenho-vx"]);
        assert_eq!(describe("inet firewalld", &vxlan, &Options::default()), None);
        let problem = describe("inet firewalld", &vxlan, &encrypted).unwrap();
        assert!(problem.contains("--add-interface=engenho-wg"), "{problem}");
        let all = table(&["engenho0", "engenho-vx", "engenho-wg"]);
        assert_eq!(describe("inet firewalld", &all, &encrypted), None);
    }

    #[test]
    fn block_lists_and_tables_that_name_our_interfaces_are_not_reported() {
        assert_eq!(
            described("inet f2b", "accept", json!([{"match": {}}, {"drop": null}])),
            None
        );
        let opened = json!([{"match": {"right": "engenho*"}}, {"accept": null}]);
        assert_eq!(described("inet filter", "drop", opened), None);
    }
}
