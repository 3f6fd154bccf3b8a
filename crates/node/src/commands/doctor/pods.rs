//! Checks of what pods need of the machine: all of it is tried, and nothing is left behind.

use engenho_engine::network::Options;
use engenho_engine::{network, proxy, runtime};

use super::{Check, Level};

/// All of them. A member runs without pods, too, so none of them fails.
pub fn checks() -> Vec<Check> {
    let mut checks: Vec<Check> = runtime::missing()
        .into_iter()
        .map(|problem| {
            let level = if problem.fatal { Level::Warn } else { Level::Info };
            Check::new("pods", level, format!("missing: {}", problem.what), problem.consequence)
        })
        .collect();
    let can_run = !checks.iter().any(|check| check.level == Level::Warn);
    if can_run {
        checks.insert(0, Check::ok("pods", "they can run here"));
        checks.extend(network());
    }
    checks
}

fn network() -> Vec<Check> {
    let options = Options {
        node: "doctor".to_owned(),
        ..Options::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let missing = match runtime {
        Ok(runtime) => runtime.block_on(async {
            let mut missing = network::missing(&options).await;
            // That there can be no namespace is told above.
            if let Ok(Err(error)) = network::scratch(proxy::probe).await {
                let without =
                    "Services, network policies and host ports do not work: load nf_tables, nf_nat and nf_conntrack";
                missing.push(network::Missing {
                    what: error.to_string(),
                    without,
                });
            }
            missing
        }),
        Err(error) => {
            return vec![Check::new(
                "pod network",
                Level::Warn,
                error.to_string(),
                "check `ulimit -n`",
            )];
        }
    };
    if missing.is_empty() {
        return vec![Check::ok(
            "pod network",
            "bridges, tunnels, limits and the packet filter work",
        )];
    }
    let lacks = |missing: network::Missing| Check::new("pod network", Level::Warn, missing.what, missing.without);
    missing.into_iter().map(lacks).collect()
}
