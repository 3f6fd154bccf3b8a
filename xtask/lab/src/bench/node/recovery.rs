//! Recovery benchmark: from an empty machine and a kit to a wiki that serves a page from PostgreSQL.
//!
//! The database has 1 GiB of random data, which does not compress. All of it is verified after the clock has stopped.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, ensure};
use engenho_harness::run;
use engenho_harness::volumes::{claim, mount_claim, stateful_set};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::super::api::progress;
use super::super::report::Row;
use super::claims::{Bench, DEADLINE, until};
use super::s3::{BUCKET, CREDENTIALS, DistantS3};
use crate::chaos::postgres::{self, Server};

const AIM_S: f64 = 60.0;
const WIKI_PORT: u16 = 30080;
/// Serves the checksum of one page at `/cgi-bin/page`.
const WIKI: &str = r#"mkdir -p cgi-bin; cat >cgi-bin/page <<EOF
#!/bin/sh
page=\$($(command -v psql) -XqAt -h db -d postgres -c "select md5(body) from pages where id = 1000") || exit
printf 'Content-Type: text/plain\r\n\r\npage %s' "\$page"
EOF
chmod +x cgi-bin/page; exec busybox httpd -f -p 8080"#;
const FILL: &str =
    "create table pages (id int primary key, body bytea); alter table pages alter body set storage external;
    insert into pages select id, pg_read_binary_file('/dev/urandom', 0, 1048576) from generate_series(1, 1024) id";
const CHECKSUM: &str = "select count(*), sum(hashtext(id || md5(body))) from pages";

/// Saves a recovery point on the first host, cuts its power, and restores the point on the second.
pub(super) async fn measure(bench: &mut Bench<'_>, rclone: &Path, class: &str) -> anyhow::Result<Row> {
    let scratch = tempfile::tempdir_in(bench.testbed.cluster.root())?;
    let s3 = DistantS3::start(
        rclone,
        &scratch.path().join("s3"),
        bench.testbed.ground.outside_address(),
    )
    .await?;
    let old = bench.testbed.ground.hosts()[0].clone();
    let new = bench.testbed.ground.hosts()[1].clone();
    let programs = bench.programs;
    let database = |address| Server {
        programs: programs.postgres.clone(),
        address,
    };

    progress("filling the database");
    deploy(bench, class).await?;
    until("PostgreSQL answers", async || {
        database(old.address).query("select 1").await
    })
    .await?;
    database(old.address).query(FILL).await?;
    let checksum = database(old.address).query(CHECKSUM).await?;
    let page = until("the wiki serves", async || read_page(old.address).await).await?;
    progress("saving a recovery point");
    let kit = save(bench, &s3, scratch.path()).await?;
    let directory = claim_directory(bench).await?;
    let cluster = &mut bench.testbed.cluster;
    cluster.kill_all().await?;
    bench.testbed.ground.power_off(&old)?;
    // The hosts share this machine's file system, and a restore skips a claim whose directory it finds.
    if let Some(directory) = directory {
        std::fs::remove_dir_all(directory)?;
    }

    progress("restoring it on an empty machine");
    let mut member = cluster.next_member();
    new.take(&mut member);
    member.runtime.clone_from(&cluster.members[0].runtime);
    let started = Instant::now();
    run(member.command(&["restore", "--kit", &kit, "--yes"]), DEADLINE)
        .await?
        .ok()?;
    member.name.clone_from(&cluster.members[0].name);
    member.up()?;
    cluster.members.push(member);
    let restored = until("the wiki serves again", async || read_page(new.address).await).await?;
    let seconds = started.elapsed().as_secs_f64();

    ensure!(restored == page, "the page is {restored}, and was {page}");
    ensure!(
        database(new.address).query(CHECKSUM).await? == checksum,
        "the restored database differs"
    );
    let what = format!("from an empty machine to a page, {class}");
    Ok(Row::single(&what, seconds, "s", Some(AIM_S)))
}

async fn deploy(bench: &Bench<'_>, class: &str) -> anyhow::Result<()> {
    let mut database = bench.programs.pod_spec(&[("main", postgres::SCRIPT)]);
    mount_claim(&mut database, "db", "/pg");
    database["containers"][0]["ports"] = json!([{"containerPort": postgres::PORT, "hostPort": postgres::PORT}]);
    let wiki = bench.programs.pod_spec(&[("main", WIKI)]);
    let service = |name: &str, port: Value| {
        json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"type": "NodePort", "selector": {"app": name}, "ports": [port]}})
    };
    for object in [
        claim("db", class, "2Gi"),
        stateful_set("db", &database),
        service("db", json!({"port": postgres::PORT})),
        stateful_set("wiki", &wiki),
        service("wiki", json!({"port": 8080, "nodePort": WIKI_PORT})),
    ] {
        bench.create(&object).await?;
    }
    Ok(())
}

/// Returns the directory of the cluster's only claim, if it has a local-path volume.
async fn claim_directory(bench: &Bench<'_>) -> anyhow::Result<Option<String>> {
    let volumes = bench.api()?.get("/api/v1/persistentvolumes").await?.want(200)?.json()?;
    let spec = &volumes["items"][0]["spec"];
    let path = spec["local"]["path"].as_str().or(spec["hostPath"]["path"].as_str());
    Ok(path.map(str::to_owned))
}

/// Sets the destination and makes a complete point. Returns the path of the kit.
async fn save(bench: &Bench<'_>, s3: &DistantS3, scratch: &Path) -> anyhow::Result<String> {
    let credentials = scratch.join("s3.env");
    let keys = CREDENTIALS.map(|(name, value)| format!("{name}={value}\n")).concat();
    std::fs::write(&credentials, format!("{keys}AWS_ENDPOINT_URL={}\n", s3.endpoint))?;
    let member = bench.testbed.member();
    let destination = format!("backup=s3://{BUCKET}/cluster");
    let credentials = format!("s3-credentials-file={}", credentials.display());
    run(member.command(&["config", "set", &destination, &credentials]), DEADLINE)
        .await?
        .ok()?;
    run(member.command(&["backup", "now"]), DEADLINE).await?.ok()?;
    let kit = scratch.join("cluster.kit").display().to_string();
    member.cli(&["backup", "kit", "--out", &kit]).await?.ok()?;
    Ok(kit)
}

async fn read_page(host: Ipv4Addr) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect((host, WIKI_PORT)).await?;
    stream.write_all(b"GET /cgi-bin/page HTTP/1.0\r\n\r\n").await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (_, page) = response.split_once("\r\n\r\npage ").with_context(|| response.clone())?;
    Ok(page.to_owned())
}
