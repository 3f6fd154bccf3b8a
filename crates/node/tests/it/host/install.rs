//! `install` and `uninstall` into a directory. scripts/install-checks.sh runs them under systemd.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::{Result, ensure};
use engenho_harness::{CliOutput, Cluster, MemberProcess, eventually, run_cli};
use serde_json::{Value, json};

use crate::support::{READY, binary, side_by_side};

async fn in_root(root: &Path, args: &[&str]) -> Result<CliOutput> {
    run_cli(binary(), &[args, &["--root", &root.to_string_lossy()]].concat()).await
}

fn files(dir: &Path) -> Vec<String> {
    let found = std::process::Command::new("find")
        .arg(dir)
        .args(["!", "-type", "d", "-printf", "%P\n"])
        .output()
        .unwrap();
    String::from_utf8(found.stdout)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

/// Runs `install`, and returns its changes as `ACTION KIND`.
async fn changes(root: &Path, flags: &[&str]) -> Result<Vec<String>> {
    let output = in_root(root, &[&["install", "--init=systemd", "-ojson"], flags].concat()).await?;
    let report: Value = serde_json::from_str(&output.ok()?)?;
    let changes = report["changes"].as_array().unwrap();
    assert_eq!(report["changed"], !changes.is_empty());
    assert_eq!(report["ready"], false, "nothing was checked");
    let words = |change: &Value| format!("{} {}", change["action"], change["kind"]).replace('"', "");
    let mut all = Vec::from_iter(changes.iter().map(words));
    all.dedup();
    Ok(all)
}

#[test]
fn dry_run_predicts_the_changes_and_a_second_run_has_none() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let root = dir.path();
        let all = ["binary", "configuration", "unit", "ordering", "bootLink"].map(|kind| format!("create {kind}"));
        assert_eq!(changes(root, &["--zone=a", "--dry-run"]).await?, all);
        assert_eq!(fs::read_dir(root)?.count(), 0);
        assert_eq!(changes(root, &["--zone=a"]).await?, all);
        let saved = foundation::text::as_saved_on_windows("zone = 'a'\n");
        fs::write(root.join("etc/engenho/config.toml"), saved)?;
        assert_eq!(changes(root, &["--zone=a"]).await?, [""; 0]);

        fs::set_permissions(root.join("usr/local/bin/engenho"), fs::Permissions::from_mode(0o644))?;
        fs::write(root.join("etc/systemd/system/engenho.service"), "")?;
        assert_eq!(
            changes(root, &["--zone=b"]).await?,
            ["chmod binary", "update configuration", "update unit"]
        );
        let piped = in_root(root, &["install", "--init=systemd", "--audit-policy=/dev/stdin"]).await?;
        assert!(piped.refused(2)?.contains("could not read again"));
        Ok(())
    });
}

#[test]
fn data_of_a_newer_release_is_refused_before_any_change() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        cluster.stop_all(READY).await?;
        let root = cluster.root().join("image");
        let data = root.join("var/lib/engenho");
        fs::create_dir_all(&data)?;
        let mut member = fs::read(cluster.members[0].data_dir().join("member.bin"))?;
        fs::write(data.join("member.bin"), &member)?;
        let refusal = async |flag: &str| {
            let before = files(&root);
            let text = in_root(&root, &["install", "--init=systemd", flag]).await?.refused(4)?;
            assert_eq!(files(&root), before);
            anyhow::Ok(text)
        };
        assert!(refusal("--cluster-domain=other").await?.contains("was created with"));

        // The file ends with the format level and a checksum.
        let current = member.clone();
        member.truncate(member.len() - 36);
        member.extend(99_u32.to_le_bytes());
        member.extend(blake3::derive_key("engenho 2026 member file v1", &member));
        fs::write(data.join("member.bin"), member)?;
        assert!(refusal("--dry-run").await?.contains("format level 99"));
        fs::write(data.join("member.bin"), current)?;

        for file in [
            "images/images.json",
            "volume-state/assignments/a.json",
            "volume-images/a/label.json",
        ] {
            fs::create_dir_all(data.join(file).with_file_name(""))?;
            fs::write(data.join(file), json!({"version": 99}).to_string())?;
            assert!(refusal("--zone=a").await?.contains(file));
            fs::remove_file(data.join(file))?;
        }

        // Releases without this check stop at a saved configuration that is not UTF-8, also after an uninstall.
        let is_guarded = || String::from_utf8(fs::read(data.join("uninstalled-config.toml")).unwrap()).is_err();
        changes(&root, &["--zone=a"]).await?;
        assert!(is_guarded());
        in_root(&root, &["uninstall"]).await?.ok()?;
        assert!(is_guarded());
        changes(&root, &[]).await?;
        assert_eq!(changes(&root, &["--zone=a"]).await?, [""; 0]);
        cluster.finish().await
    });
}

#[test]
fn new_pool_of_a_member_warns_that_addresses_move() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        cluster.stop_all(READY).await?;
        let root = cluster.root().join("image");
        let warns = async |flags: &[&str]| {
            let output = in_root(&root, &[&["install", "--init=systemd"], flags].concat()).await?;
            let warns = output.stderr.contains("lose every address");
            output.ok().map(|_| warns)
        };
        let pool = "--lb-pool=192.0.2.200/30";
        assert!(!warns(&[pool, "--dry-run"]).await?, "a new cluster has no addresses");
        let data = root.join("var/lib/engenho");
        fs::create_dir_all(&data)?;
        fs::copy(
            cluster.members[0].data_dir().join("member.bin"),
            data.join("member.bin"),
        )?;
        assert!(warns(&[pool]).await?);
        assert!(!warns(&[pool, "--zone=a", "--dry-run"]).await?);
        assert!(warns(&["--lb-pool=192.0.2.204/30", "--dry-run"]).await?);
        cluster.finish().await
    });
}

#[test]
fn join_secret_is_stored_only_in_a_private_file() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let (root, given) = (dir.path().join("image"), dir.path().join("secret"));
        let secret = run_cli(binary(), &["join-secret", "generate"]).await?.ok()?;
        let secret = secret.trim();
        fs::write(&given, format!("{secret}\r\n"))?;
        let (file, peers) = (format!("--join-secret-file={}", given.display()), "--join-peers=a,b,c");
        for incomplete in [file.as_str(), peers] {
            in_root(&root, &["install", "--init=systemd", incomplete])
                .await?
                .refused(2)?;
        }
        assert!(!root.exists());
        let output = in_root(
            &root,
            &["install", "--init=systemd", "--witness", "-ojson", &file, peers],
        )
        .await?;
        assert!(!output.stderr.contains(secret) && !output.ok()?.contains(secret));
        let mut holders = files(&root);
        holders.retain(|file| {
            !file.starts_with("usr/") && fs::read_to_string(root.join(file)).is_ok_and(|text| text.contains(secret))
        });
        assert_eq!(holders, ["etc/engenho/join-secret"]);
        let copy = root.join(&holders[0]);
        assert_eq!(copy.metadata()?.permissions().mode() & 0o777, 0o600);
        fs::set_permissions(&copy, fs::Permissions::from_mode(0o644))?;
        assert_eq!(changes(&root, &[&file]).await?, ["chmod joinSecret"]);
        in_root(&root, &["uninstall"]).await?.ok()?;
        assert!(!copy.exists());
        Ok(())
    });
}

#[test]
fn install_keeps_edits_and_uninstall_keeps_data() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let (root, config) = (dir.path(), dir.path().join("etc/engenho/config.toml"));
        in_root(root, &["install"]).await?.refused(1)?;
        in_root(root, &["install", "--init=systemd", "not-a-ticket"])
            .await?
            .refused(2)?;
        in_root(root, &["install", "--init=systemd", "--witness"])
            .await?
            .refused(2)?;
        assert_eq!(files(root), [""; 0], "a refused install writes nothing");

        in_root(
            root,
            &[
                "install",
                "--init=systemd",
                "--zone=a",
                "--label=a=1,b=2",
                "--audit-policy=audit.yaml",
            ],
        )
        .await?
        .ok()?;
        let first = fs::read_to_string(&config)?;
        assert!(
            first.starts_with("# Settings") && first.contains("label = [\"a=1\", \"b=2\"]"),
            "{first}"
        );
        assert!(first.contains("audit-policy = \"/"), "{first}");
        let unit = fs::read_to_string(root.join("etc/systemd/system/engenho.service"))?;
        assert!(unit.contains("\nExecStart=/usr/local/bin/engenho up --config /etc/engenho/config.toml\n"));
        let ordering = |unit: &str| {
            fs::read_to_string(root.join(format!("etc/systemd/system/{unit}.service.d/engenho-ordering.conf")))
        };
        assert!(ordering("engenho")?.contains("\nAfter=remote-fs.target "));
        assert!(ordering("wg-quick@")?.contains("\nBefore=engenho.service "));
        run_cli(&root.join("usr/local/bin/engenho"), &["version"]).await?.ok()?;

        fs::write(&config, first.replace("zone = \"a\"", "zone = \"a\" # upstairs"))?;
        in_root(root, &["install", "--init=systemd", "--zone=b"]).await?.ok()?;
        let second = first.replace("zone = \"a\"", "zone = \"b\" # upstairs");
        assert_eq!(fs::read_to_string(&config)?, second);

        fs::create_dir_all(root.join("var/lib/engenho"))?;
        in_root(root, &["uninstall"]).await?.ok()?;
        assert_eq!(files(root), ["var/lib/engenho/uninstalled-config.toml"]);
        in_root(root, &["install", "--init=openrc"]).await?.ok()?;
        assert_eq!(fs::read_to_string(&config)?, second);
        assert!(root.join("etc/runlevels/default/engenho").is_symlink());
        in_root(root, &["uninstall", "--data"]).await?.refused(2)?;
        in_root(root, &["uninstall", "--data", "--yes"]).await?.ok()?;
        assert_eq!(files(root), [""; 0]);
        Ok(())
    });
}

#[test]
fn ticket_is_stored_only_in_a_private_file_that_the_member_joins_with() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let (root, ticket) = (cluster.root().join("image"), cluster.running()?.ticket(1).await?);
        in_root(&root, &["install", "--init=systemd", &ticket]).await?.ok()?;
        let mut holders = files(&root);
        holders.retain(|file| {
            !file.starts_with("usr/") && fs::read_to_string(root.join(file)).is_ok_and(|text| text.contains(&ticket))
        });
        assert_eq!(holders, ["etc/engenho/ticket"]);
        let file = root.join(&holders[0]);
        assert_eq!(file.metadata()?.permissions().mode() & 0o777, 0o600);

        let mut joiner = cluster.next_member();
        joiner.flags.push(format!("--ticket-file={}", file.display()));
        for _ in ["with the file", "without it"] {
            joiner.up()?;
            joiner.ready(READY).await?;
            assert_eq!(joiner.status().await?.members.len(), 2);
            joiner.stop(READY).await?;
            let _ = fs::remove_file(&file);
        }
        // After losing its data, the member must not create a new cluster.
        fs::remove_dir_all(joiner.data_dir())?;
        joiner.up()?;
        assert_eq!(joiner.exit(READY).await?.code(), Some(2));
        cluster.finish().await
    });
}

#[test]
fn node_restarts_after_its_ticket_file_is_removed() {
    side_by_side(async || {
        let cluster = Cluster::found(binary()).await?;
        let file = cluster.root().join("ticket");
        fs::write(&file, cluster.running()?.ticket_with(&["--node"]).await?)?;
        let mut node = cluster.next_member();
        node.flags.push(format!("--ticket-file={}", file.display()));
        for _ in ["with the file", "without it"] {
            node.up()?;
            let joined = node.until("the node knows its cluster", READY, |status| {
                match status.members.len() {
                    2 => Ok(()),
                    count => Err(format!("{count} members")),
                }
            });
            joined.await?;
            node.stop(READY).await?;
            let _ = fs::remove_file(&file);
        }
        cluster.finish().await
    });
}

#[test]
fn voters_take_turns_to_restart() {
    side_by_side(async || {
        let mut cluster = Cluster::start(binary(), 3).await?;
        cluster.settled(READY).await?;
        // The request that `install` sends before it changes anything.
        #[derive(serde::Serialize, serde::Deserialize)]
        struct SettingsRequest(String);
        engenho_admin::call!(
            SettingsRequest => Option<String>,
            engenho_admin::Route::post("/v1/settings", engenho_admin::Reach::Member)
        );
        let ask = async |member: &MemberProcess| {
            let client = engenho_admin::Client::new(member.data_dir());
            anyhow::Ok(client.call(&SettingsRequest("takeTurn".into())).await?)
        };
        let expect = async |member: &MemberProcess, wanted: Option<&str>| {
            eventually("the answer to a request for the turn", READY, async || {
                let reason = ask(member).await?;
                ensure!(reason.as_deref() == wanted, "{reason:?}");
                Ok(())
            })
            .await
        };
        expect(&cluster.members[1], None).await?;
        let waiting = format!("{} has not finished its restart", cluster.members[1].name);
        assert_eq!(ask(&cluster.members[2]).await?.as_ref(), Some(&waiting));
        // The Debian package's command. With --root it needs no privileges, and it writes nothing.
        let take = async |member: &MemberProcess| {
            let data_dir = member.data_dir().to_string_lossy();
            in_root(
                Path::new("/"),
                &["install", "--take-turn", "--wait", "1s", "--data-dir", &data_dir],
            )
            .await
        };
        let refusal = take(&cluster.members[2]).await?.refused(4)?;
        assert!(refusal.contains(&waiting), "{refusal}");
        cluster.members[1].stop(READY).await?;
        // A package does not wait for a member that is stopped.
        take(&cluster.members[1]).await?.ok()?;
        expect(&cluster.members[2], Some(&waiting)).await?;
        cluster.members[1].up()?;
        cluster.members[1].ready(READY).await?;
        expect(&cluster.members[2], None).await?;
        take(&cluster.members[2]).await?.ok()?;
        cluster.finish().await
    });
}
