//! Invalid flags, data directories and network input: each gets one clear error, and no data is lost.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use engenho_harness::{CliOutput, Cluster, free_port, run_cli};
use hyper::Method;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};

use crate::support::{binary, config_maps, create, side_by_side, value};

/// Returns deterministic pseudo-random bytes.
fn noise(count: usize, mut state: u64) -> Vec<u8> {
    std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[0]
    })
    .take(count)
    .collect()
}

/// Starts a member with these addresses and data directory, and expects it to exit with an error.
async fn refused_start(data_dir: &str, api: SocketAddr, mesh: SocketAddr) -> anyhow::Result<CliOutput> {
    let (api, mesh) = (api.to_string(), mesh.to_string());
    let args = [
        "up",
        "--data-dir",
        data_dir,
        "--name",
        "late",
        "--api",
        &api,
        "--mesh",
        &mesh,
        "--runtime",
        "none",
        "--metrics",
        "off",
    ];
    // `cargo xtask bench deadlines` measures how long the refusal takes.
    let output = run_cli(binary(), &args).await?;
    ensure!(!output.stderr.contains("shutdown timed out"), "{}", output.stderr);
    ensure!(
        output.code.is_some_and(|code| code != 0),
        "unexpected exit code {:?}",
        output.code
    );
    ensure!(!output.stderr.contains("panicked"), "{}", output.stderr);
    Ok(output)
}

#[test]
fn bad_input_is_rejected_and_the_member_keeps_serving() {
    side_by_side(async || {
        let mut cluster = Cluster::found(binary()).await?;
        let member = &cluster.members[0];
        let api = member.api()?;
        create(&api, "before").await?;
        let ip = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let free = || SocketAddr::new(ip, free_port(ip));
        let dir = |path: &std::path::Path| path.to_string_lossy().into_owned();

        // A second process on the same data directory.
        let output = refused_start(&dir(member.data_dir()), free(), free()).await?;
        ensure!(output.stderr.contains(&dir(member.data_dir())), "{}", output.stderr);
        // Ports that are in use.
        let other = dir(&cluster.root().join("other"));
        let output = refused_start(&other, member.addresses.api, free()).await?;
        ensure!(
            output.stderr.contains(&member.addresses.api.to_string()),
            "{}",
            output.stderr
        );
        let output = refused_start(&other, free(), member.addresses.mesh).await?;
        ensure!(
            output.stderr.contains(&member.addresses.mesh.to_string()),
            "{}",
            output.stderr
        );
        // A data directory that cannot be created, because its parent is a file.
        let file = cluster.root().join("file");
        std::fs::write(&file, "in the way")?;
        let output = refused_start(&dir(&file.join("data")), free(), free()).await?;
        ensure!(output.stderr.contains("file"), "{}", output.stderr);
        // Usage errors.
        member.cli(&["status", "-o", "nonsense"]).await?.refused(2)?;
        let refusal = member.cli(&["up", "--pod-encryption", "yes"]).await?.refused(2)?;
        ensure!(refusal.contains("on, off"), "{refusal}");
        let unused = dir(&cluster.root().join("unused"));
        let with_cni = [
            "up",
            "--data-dir",
            &unused,
            "--pod-encryption",
            "on",
            "--cni",
            "/etc/cni/net.d",
        ];
        let refusal = run_cli(binary(), &with_cni).await?.refused(2)?;
        ensure!(refusal.contains("--cni replaces it"), "{refusal}");
        member.cli(&["no-such-command"]).await?.refused(2)?;
        member.cli(&["chain", "show", "999999"]).await?.refused(1)?;
        let output = member.cli(&["expel", "nobody"]).await?;
        ensure!(output.code != Some(0), "{output:?}");

        garbage(member.addresses.api, member.addresses.mesh).await?;
        too_large(&api).await?;
        ensure!(
            member.rss_bytes()? < 500 << 20,
            "{} bytes of memory",
            member.rss_bytes()?
        );

        ensure!(value(&api, "before").await? == "before");
        create(&api, "after").await?;
        let member = &mut cluster.members[0];
        member.stop(Duration::from_secs(10)).await?;
        cluster.finish().await
    });
}

/// Sends random bytes to the API and mesh ports. The member must close those connections.
async fn garbage(api: SocketAddr, mesh: SocketAddr) -> anyhow::Result<()> {
    for seed in 1..=8 {
        let mut stream = TcpStream::connect(api).await?;
        // The server may close the connection before the write completes.
        let _ = stream.write_all(&noise(4096, seed)).await;
        let mut answer = Vec::new();
        let closed = tokio::time::timeout(Duration::from_secs(15), stream.read_to_end(&mut answer)).await;
        ensure!(closed.is_ok(), "the API port keeps a connection that speaks no TLS");
    }
    let socket = UdpSocket::bind((IpAddr::V4(Ipv4Addr::LOCALHOST), 0)).await?;
    for seed in 1..=500 {
        let size = 1 + usize::try_from(seed).context("seed")? * 13 % 1400;
        socket.send_to(&noise(size, seed), mesh).await?;
    }
    Ok(())
}

/// Checks that a 100 MB request body is rejected without being buffered.
async fn too_large(api: &engenho_harness::ApiClient) -> anyhow::Result<()> {
    let body = vec![b' '; 100 << 20];
    let sent = api
        .send(
            Method::POST,
            &config_maps(""),
            "application/json",
            body,
            Duration::from_secs(30),
        )
        .await;
    // The server may close the connection before the client has sent all of it.
    if let Ok(reply) = sent {
        reply.want(413)?;
    }
    let oversized = vec![b' '; 4 << 20];
    let sent = api
        .send(
            Method::POST,
            &config_maps(""),
            "application/json",
            oversized,
            Duration::from_secs(30),
        )
        .await;
    match sent {
        Ok(reply) => reply.want(413).map(|_| ()),
        Err(error) => ensure_broken(&error),
    }
}

fn ensure_broken(error: &anyhow::Error) -> anyhow::Result<()> {
    let text = format!("{error:#}");
    ensure!(
        !text.contains("no answer within"),
        "a body that is too large is answered in time, not: {text}"
    );
    Ok(())
}

#[test]
fn endless_and_huge_files_are_refused_for_their_size() {
    side_by_side(async || {
        let dir = tempfile::tempdir()?;
        let at = |name: &str| dir.path().join(name);
        std::fs::create_dir_all(at("repository/keys"))?;
        std::fs::File::create(at("repository/config"))?.set_len(3 << 30)?;
        std::fs::write(at("passphrase"), "sesame")?;
        let mut commands = vec![
            "status --kubeconfig /dev/zero".to_owned(),
            "import --dry-run --from /dev/zero".to_owned(),
            "caixa convert /dev/zero".to_owned(),
            "chain verify --bundle /dev/zero".to_owned(),
            "volume backups --repository DIR/repository --passphrase-file DIR/passphrase".to_owned(),
        ];
        for field in ["certificate-authority", "client-certificate", "client-key", "tokenFile"] {
            let entry = serde_json::json!({"server": "https://127.0.0.1:1", field: "/dev/zero"});
            let kubeconfig = serde_json::json!({
                "current-context": "a",
                "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
                "clusters": [{"name": "a", "cluster": entry}],
                "users": [{"name": "a", "user": entry}],
            });
            std::fs::write(at(field), kubeconfig.to_string())?;
            commands.push(format!("status --kubeconfig DIR/{field}"));
        }
        for flag in ["token-auth-file", "requestheader-client-ca-file", "audit-policy"] {
            commands.push(format!(
                "up --data-dir DIR/{flag} --api 127.0.0.1:0 --mesh 127.0.0.1:0 --runtime none --metrics off --{flag} /dev/zero"
            ));
        }
        for command in commands {
            let root = dir.path().to_string_lossy();
            let args: Vec<String> = command.split(' ').map(|word| word.replace("DIR", &root)).collect();
            let output = run_cli(binary(), &args.iter().map(String::as_str).collect::<Vec<_>>()).await?;
            ensure!(
                matches!(output.code, Some(1 | 2)) && output.stderr.contains("is larger than"),
                "{command}: {}",
                output.stderr
            );
        }
        Ok(())
    });
}
