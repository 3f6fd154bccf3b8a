//! `engenho kubeconfig`: issues a kubeconfig, and prints it, writes it to a file or merges it into an existing one.

use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use clap::Args;
use engenho_admin::api::{GetStatus, KubeconfigRequest};
use engenho_admin::{Client, Target};
use engenho_cli::kubeconfig::merge_target;
use engenho_cli::kubeconfig_file::Document;
use engenho_cli::sudo::{self, SudoUser};
use engenho_pki::{Kubeconfig, write_private};
use serde_json::json;

use super::access::CredentialCommand;
use super::{Invocation, LOG_HINT, Profile, Run, Scope, block_on, print_json};
use crate::cli::{Output, OutputFlag};
use crate::output::{CommandError, clean, print};

/// Create, list or revoke kubeconfigs
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    engenho kubeconfig --merge\n  \
    engenho kubeconfig --out admin.kubeconfig --server https://api.example.org:6443\n  \
    engenho kubeconfig --user ana --group developers --out ana.kubeconfig\n\n\
    A kubeconfig expires after the cluster's certificate-lifetime (30 days by default).")]
pub struct KubeconfigArgs {
    /// API server URL to write into the kubeconfig [default: that of --api-vip, or else this member's]
    #[arg(long, value_name = "URL")]
    pub server: Option<String>,
    /// Point the kubeconfig at `engenho forward` on this local address, and add a context for each control member
    #[arg(long, value_name = "ADDR:PORT", num_args = 0..=1, default_missing_value = "127.0.0.1:6445", value_parser = loopback, conflicts_with = "server")]
    pub forwarded: Option<std::net::SocketAddr>,
    /// User name in the client certificate [default: the cluster administrator]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Group in the client certificate; repeatable, requires --user; write a comma in a name as `\,`
    #[arg(long, value_name = "GROUP", value_delimiter = ',', requires = "user")]
    pub group: Vec<String>,
    /// Write the kubeconfig to this file, with mode 0600, instead of standard output
    #[arg(long, value_name = "FILE", conflicts_with = "merge")]
    pub out: Option<PathBuf>,
    /// Merge into $KUBECONFIG or ~/.kube/config, and switch to the new context
    #[arg(long)]
    pub merge: bool,
    #[command(flatten)]
    pub output: OutputFlag,
    #[command(subcommand)]
    pub command: Option<CredentialCommand>,
}

impl Run for KubeconfigArgs {
    fn profile(&self) -> Profile {
        Profile::new(Scope::Cluster).hint(LOG_HINT)
    }

    fn run(self, cx: &Invocation) -> Result<(), CommandError> {
        block_on(kubeconfig(self, &cx.target))
    }
}

/// Members' certificates are valid for these two local addresses only.
fn loopback(text: &str) -> Result<std::net::SocketAddr, String> {
    let is_local = |address: &std::net::SocketAddr| {
        ["127.0.0.1", "::1"].contains(&address.ip().to_string().as_str()) && address.port() != 0
    };
    text.parse()
        .ok()
        .filter(is_local)
        .ok_or_else(|| "expected 127.0.0.1:PORT or [::1]:PORT".to_owned())
}

/// Runs the command or one of its subcommands.
async fn kubeconfig(args: KubeconfigArgs, target: &Target) -> Result<(), CommandError> {
    if let Some(command) = args.command {
        return super::access::kubeconfigs(command, target).await;
    }
    if let Some(server) = &args.server {
        check_server(server)?;
    }
    let user = SudoUser::current();
    let client = Client::open(target).await?;
    let request = KubeconfigRequest {
        server: args.server.or(args.forwarded.map(|local| format!("https://{local}"))),
        user: args.user,
        groups: crate::cli::values::join_escaped(&args.group),
    };
    let mut yaml = client.call(&request).await?.kubeconfig;
    if request.server.is_none() {
        super::access::note_api_vip(&client).await;
    }
    let main = Document::parse(yaml.as_bytes())
        .and_then(|document| document.access(None))
        .map_err(unreadable)?;
    let context = main.context.clone();
    let mut contexts = match args.forwarded {
        Some(_) => member_contexts(&client, &main).await?,
        None => Vec::new(),
    };
    // The last one becomes the current context.
    contexts.push(main);
    for access in &contexts {
        yaml = access.merge(&yaml).map_err(unreadable)?.to_string();
    }
    let json = args.output.output == Output::Json;
    let path = match (args.merge, args.out) {
        (true, _) => {
            let target = |home| merge_target(std::env::var_os("KUBECONFIG"), home);
            let users = user.and_then(|user| target(user.home()).ok());
            let callers = target(std::env::var_os("HOME")).or_else(|error| users.clone().ok_or(error))?;
            merge_all(&contexts, callers, user.zip(users))?
        }
        (false, Some(path)) => {
            let text = yaml.clone();
            let as_caller = move |path: &Path| -> anyhow::Result<()> { Ok(write_private(path, text.as_bytes())?) };
            sudo::write(user, &path, as_caller, |_| Ok(yaml)).map_err(|error| unwritable(&path, &error))?;
            path
        }
        (false, None) if json => return print_json(&engenho_yaml::decode(yaml.as_bytes()).map_err(unreadable)?.value),
        (false, None) => return print(&yaml),
    };
    match json {
        true => print_json(&json!({ "path": path.display().to_string(), "context": context })),
        false => print(&format!("context {context} written to {}", path.display())),
    }
}

fn check_server(server: &str) -> Result<(), CommandError> {
    let uri: Option<http::Uri> = server.parse().ok();
    let fits = uri.is_some_and(|uri| {
        uri.scheme_str() == Some("https") && uri.host().is_some_and(|host| !host.is_empty()) && uri.query().is_none()
    });
    match fits {
        true => Ok(()),
        false => Err(CommandError::usage(
            format!("invalid API server URL {server:?}"),
            "set --server to https://HOST:PORT",
        )),
    }
}

fn unwritable(path: &Path, error: &dyn std::fmt::Display) -> CommandError {
    CommandError::failed(
        format!("failed to write {}: {error}", path.display()),
        "set --out to a file in a writable directory",
    )
}

fn unreadable(reason: impl std::fmt::Display) -> CommandError {
    CommandError::failed(
        format!("failed to parse the kubeconfig that the member returned: {reason}"),
        "use the same engenho version as the running member",
    )
}

/// Returns a context for each control member, named after the main context. `engenho forward` finds the members by them.
async fn member_contexts(client: &Client, main: &Kubeconfig) -> Result<Vec<Kubeconfig>, CommandError> {
    let members = client.call(&GetStatus).await?.cluster.members.into_iter();
    let serving = members.filter(|member| member.class == revoada_core::Class::Control && !member.api.is_empty());
    let context = |(name, server): (String, String)| Kubeconfig {
        cluster: format!("{}/{name}", main.cluster),
        context: format!("{}/{name}", main.context),
        server,
        ..main.clone()
    };
    Ok(serving.map(|member| context((member.name, member.api))).collect())
}

/// Merges into the caller's file, and under sudo into the user's too, so that kubectl works with and without sudo.
/// Returns the file to report.
fn merge_all(
    contexts: &[Kubeconfig],
    callers: PathBuf,
    users: Option<(SudoUser, PathBuf)>,
) -> Result<PathBuf, CommandError> {
    let owner = users
        .as_ref()
        .filter(|(_, path)| *path == callers)
        .map(|(user, _)| *user);
    contexts.iter().try_for_each(|access| merge(access, &callers, owner))?;
    let Some((user, path)) = users.filter(|_| owner.is_none()) else {
        return Ok(callers);
    };
    let (all, target) = (contexts.to_vec(), path.clone());
    let merged = user.run(move || all.iter().try_for_each(|access| merge_file(access, &target)));
    // An account that only runs scripts may have no home directory.
    if let Err(error) = merged.unwrap_or_else(|error| Err(error.into())) {
        engenho_cli::output::note(&clean(&format!(
            "warning: failed to merge into {}: {error}; make it a valid file that your user owns, or run kubectl with sudo",
            path.display()
        )));
        return Ok(callers);
    }
    Ok(path)
}

fn merge_file(access: &Kubeconfig, path: &Path) -> anyhow::Result<()> {
    if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
        std::fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(directory)?;
    }
    Ok(access.merge_file(path)?)
}

fn merge(access: &Kubeconfig, path: &Path, user: Option<SudoUser>) -> Result<(), CommandError> {
    let own = access.clone();
    let as_caller = move |path: &Path| merge_file(&own, path);
    let merged = sudo::write(user, path, as_caller, |file| {
        Ok(access.merge(&file.read()?)?.to_string())
    });
    merged.map_err(|error| {
        CommandError::failed(
            format!("failed to merge into {}: {error}", path.display()),
            "fix or move that file, or write a separate one with --out",
        )
    })
}

#[cfg(test)]
mod tests {
    use engenho_pki::{ClientSubject, ClusterCa};

    use super::*;

    #[test]
    fn server_must_be_an_https_url() {
        assert!(check_server("https://api.example.org:6443").is_ok());
        assert!(check_server("https://[::1]:6443").is_ok());
        for wrong in ["", "api", "http://a:1", "https://", "https://a b"] {
            assert!(check_server(wrong).is_err(), "{wrong}");
        }
    }

    fn example() -> String {
        let now_ms = super::super::now_ms();
        let ca = ClusterCa::generate("c1", now_ms).unwrap();
        let lifetime = std::time::Duration::from_secs(3_600);
        let access = Kubeconfig {
            cluster: "engenho-c1".into(),
            user: "engenho-c1-admin".into(),
            context: "engenho-c1".into(),
            server: "https://127.0.0.1:6443".into(),
            authority_pem: ca.certificate_pem(),
            client: ca.issue_client(&ClientSubject::admin(), lifetime, now_ms).unwrap(),
            namespace: None,
        };
        access.render().unwrap().to_string()
    }

    #[test]
    fn merge_under_sudo_serves_root_and_the_user() {
        use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
        if !rustix::process::geteuid().is_root() {
            println!("skipped: it needs root");
            return;
        }
        let contexts = [Document::parse(example().as_bytes()).unwrap().access(None).unwrap()];
        let dir = tempfile::tempdir_in("/tmp").unwrap();
        std::fs::set_permissions(dir.path(), std::fs::Permissions::from_mode(0o755)).unwrap();
        std::fs::create_dir(dir.path().join("ana")).unwrap();
        chown(dir.path().join("ana"), Some(1234), None).unwrap();
        let at = |home: &str| dir.path().join(home).join(".kube/config");
        let user = SudoUser { uid: 1234, gid: 1234 };
        // Plain sudo, sudo that keeps `HOME`, and an account without a home directory.
        for (callers, users, reported) in [("root", "ana", "ana"), ("ana", "ana", "ana"), ("root", "none", "root")] {
            assert_eq!(
                merge_all(&contexts, at(callers), Some((user, at(users)))),
                Ok(at(reported))
            );
            assert_eq!(
                ["root", "ana"].map(|home| at(home).metadata().unwrap().uid()),
                [0, 1234]
            );
        }
        assert!(!dir.path().join("none").exists());
    }

    #[test]
    fn merge_keeps_existing_entries() {
        use std::os::unix::fs::PermissionsExt;
        let read = |yaml: &[u8]| Document::parse(yaml).unwrap();
        let main = read(example().as_bytes()).access(None).unwrap();
        let member = Kubeconfig {
            cluster: "engenho-c1/a".into(),
            context: "engenho-c1/a".into(),
            server: "https://10.0.0.1:6443".into(),
            ..main.clone()
        };
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("new/config");
        for access in [&member, &member, &main] {
            merge(access, &path, None).unwrap();
        }
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let merged = read(&std::fs::read(&path).unwrap());
        assert_eq!(merged.access(None).unwrap().server, "https://127.0.0.1:6443");
        assert_eq!(merged.member_servers("engenho-c1"), ["https://10.0.0.1:6443"]);
    }
}
