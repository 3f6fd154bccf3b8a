//! CNI plugin (specification 1.1.0) for external container runtimes.
//!
//! One executable provides two plugins, selected by `type` in the configuration. `engenho` attaches a pod as
//! [`crate::Network`] does. `loopback` brings up `lo`, which some runtimes delegate to a plugin.

mod install;
mod request;
mod result;

use std::io::Read;
use std::process::ExitCode;

use serde_json::{Value, json};

pub(crate) use self::install::{install, uninstall};
use self::request::{Command, Request};
use self::result::{CniError, added, loopback};
use crate::error::Error;
use crate::kernel::Namespace;
use crate::pods::Pods;
use crate::settings::Settings;

/// Supported versions of the CNI specification.
const VERSIONS: [&str; 5] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0", "1.1.0"];
/// `type` of the main plugin.
const ENGENHO: &str = "engenho";
/// `type` of the loopback plugin.
const LOOPBACK: &str = "loopback";

/// Returns whether this process was started as a CNI plugin: without arguments, and with `CNI_COMMAND` set. A symlink
/// to the executable in the CNI binary directory is therefore enough.
pub fn called_as_plugin() -> bool {
    std::env::args_os().len() <= 1 && std::env::var_os("CNI_COMMAND").is_some()
}

/// Handles one CNI invocation and writes the result to stdout. `environment` looks up environment variables. Starts its
/// own tokio runtime, so it must not be called inside one.
pub fn cni_main(stdin: impl Read, environment: impl Fn(&str) -> Option<String>) -> ExitCode {
    let (answer, code) = match serve(stdin, environment) {
        Ok(answer) => (answer, ExitCode::SUCCESS),
        Err(refusal) => (Some(refusal.json()), ExitCode::FAILURE),
    };
    if let Some(answer) = answer {
        println!("{answer:#}");
    }
    code
}

fn serve(stdin: impl Read, environment: impl Fn(&str) -> Option<String>) -> Result<Option<Value>, CniError> {
    let request = Request::read(stdin, environment)?;
    let version = request.version.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| CniError::from(Error::kernel("start the tokio runtime", error)).version(&version))?;
    runtime
        .block_on(dispatch(&request))
        .map_err(|refusal| refusal.version(&version))
}

async fn dispatch(request: &Request) -> Result<Option<Value>, CniError> {
    match (request.kind.as_str(), &request.command) {
        (_, Command::Version) => Ok(Some(
            json!({"cniVersion": request.version, "supportedVersions": VERSIONS}),
        )),
        (LOOPBACK, command) => run_loopback(request, command).await,
        (ENGENHO, command) => run_engenho(request, command).await,
        (other, _) => {
            let why = format!("this executable provides {ENGENHO:?} and {LOOPBACK:?}, not {other:?}");
            Err(CniError::new(CniError::CONFIGURATION, "unknown plugin type", why))
        }
    }
}

async fn run_engenho(request: &Request, command: &Command) -> Result<Option<Value>, CniError> {
    let Some(dir) = &request.state_dir else {
        return Err(CniError::new(
            CniError::CONFIGURATION,
            "missing field",
            "`stateDir` must be the network state directory of the engenho daemon",
        ));
    };
    let pods = Pods::new(dir);
    let settings = || {
        let missing = || Error::NotReady("the engenho daemon has not written the pod CIDR yet".to_owned());
        Settings::load(dir)?.ok_or_else(missing)
    };
    match command {
        Command::Add(pod, bandwidth) => {
            let settings = settings()?;
            let given = pods.attach(&settings, pod, *bandwidth).await?;
            Ok(Some(added(&request.version, &settings, pod, &given)))
        }
        Command::Del { id, interface } => {
            pods.detach(id, interface).await?;
            Ok(None)
        }
        Command::Check { id, interface, netns } => {
            pods.check(&settings()?, id, interface, netns).await?;
            Ok(None)
        }
        Command::Gc(attachments) => {
            pods.retain(attachments).await?;
            Ok(None)
        }
        Command::Status => {
            let ready = async { pods.check_capacity(&settings()?).await };
            ready
                .await
                .map_err(|error| CniError::new(CniError::UNAVAILABLE, "not ready", error.to_string()))?;
            Ok(None)
        }
        Command::Version => Ok(None),
    }
}

async fn run_loopback(request: &Request, command: &Command) -> Result<Option<Value>, CniError> {
    match command {
        Command::Add(pod, _) => {
            let inside = Namespace::open(&pod.netns)?.kernel().await?;
            if let Some(link) = inside.link("lo").await? {
                inside.up(link.index, "lo").await?;
            }
            let before = request.previous.clone();
            Ok(Some(before.unwrap_or_else(|| loopback(&request.version, &pod.netns))))
        }
        Command::Check { netns, .. } => match Namespace::open(netns)?.kernel().await?.link("lo").await? {
            Some(link) if link.up => Ok(None),
            _ => Err(Error::Damaged("interface lo is down".to_owned()).into()),
        },
        // The loopback interface is removed with its network namespace.
        _ => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(variables: &[(&str, &str)], stdin: &str) -> Result<Option<Value>, Value> {
        let environment = |name: &str| {
            let found = variables.iter().find(|(variable, _)| *variable == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        serve(stdin.as_bytes(), environment).map_err(|refusal| refusal.json())
    }

    #[test]
    fn version_command_lists_supported_versions() {
        let answer = call(&[("CNI_COMMAND", "VERSION")], r#"{"cniVersion": "1.0.0"}"#)
            .unwrap()
            .unwrap();
        assert_eq!(answer, json!({"cniVersion": "1.0.0", "supportedVersions": VERSIONS}));
        assert!(
            call(&[("CNI_COMMAND", "VERSION")], "").is_ok(),
            "libcni may send an empty stdin"
        );
    }

    #[test]
    fn errors_use_the_codes_of_the_specification() {
        let pod = [
            ("CNI_COMMAND", "ADD"),
            ("CNI_CONTAINERID", "a"),
            ("CNI_NETNS", "/proc/self/nowhere"),
            ("CNI_IFNAME", "eth0"),
        ];
        let dir = tempfile::tempdir().unwrap();
        let good = json!({"cniVersion": "1.1.0", "name": "n", "type": "engenho", "stateDir": dir.path()});
        let with = |key: &str, value: Value| {
            let mut changed = good.clone();
            changed[key] = value;
            changed.to_string()
        };
        let status = [("CNI_COMMAND", "STATUS")];
        let table: [(&[(&str, &str)], String, u32); 11] = [
            (&[], good.to_string(), 4),
            (&[("CNI_COMMAND", "EAT")], good.to_string(), 4),
            (&pod[..2], good.to_string(), 4),
            (&[pod[0], pod[1], pod[2], ("CNI_IFNAME", "a/b")], good.to_string(), 4),
            (&pod, "{".to_owned(), 6),
            (&pod, with("cniVersion", json!("2.0.0")), 1),
            (&pod, with("type", json!("bridge")), 7),
            (&pod, with("name", json!("")), 7),
            (&pod, with("stateDir", Value::Null), 7),
            (&pod, good.to_string(), 11),
            (&status, good.to_string(), 50),
        ];
        for (variables, stdin, code) in table {
            let refusal = call(variables, &stdin).unwrap_err();
            assert_eq!(refusal["code"], code, "{variables:?} {stdin}: {refusal}");
            assert!(
                refusal["msg"].as_str().is_some_and(|text| !text.is_empty()),
                "{refusal}"
            );
        }
    }
}
