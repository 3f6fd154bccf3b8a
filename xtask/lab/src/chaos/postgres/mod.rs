//! PostgreSQL clients outside the cluster, with the record of their committed transactions.
//!
//! They write to every address all the time, so an old primary that still acknowledges a commit is caught.

use std::collections::HashSet;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use crate::chaos::world::{DEADLINE, until};
use crate::host_programs::number_after;

/// The shell script that runs PostgreSQL on a volume at `/pg`.
pub(crate) const SCRIPT: &str = include_str!("server.sh");
pub(crate) const PORT: u16 = 5432;
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const RECONNECT: Duration = Duration::from_millis(200);
const INSERT_INTERVAL: Duration = Duration::from_millis(50);
const TABLES: &str = "create table ledger (id bigint primary key);
    create table rounds (round int); create table mismatches (round int)";
const SUMMARY: &str = "select (select count(*) from mismatches), (select count(*) from pgbench_history),
    (select coalesce(sum(delta), 0) from pgbench_history), (select sum(abalance) from pgbench_accounts),
    (select sum(tbalance) from pgbench_tellers), (select sum(bbalance) from pgbench_branches)";

/// PostgreSQL's port on one machine, or at a virtual IP.
#[derive(Clone)]
pub(crate) struct Server {
    pub programs: PathBuf,
    pub address: Ipv4Addr,
}

impl Server {
    fn command(&self, program: &str, args: &[&str]) -> Command {
        let mut command = Command::new(self.programs.join(program));
        // Keepalives end a connection to a machine that is off, but not to one whose disk stalls.
        let timeouts = "connect_timeout=10 keepalives_idle=2 keepalives_interval=1 tcp_user_timeout=5000";
        command
            .args(args)
            .arg(format!("host={} user=nobody dbname=postgres {timeouts}", self.address));
        command.env_clear().kill_on_drop(true);
        command
    }

    /// Fails unless the port is open. That is much cheaper than starting a client.
    async fn probe(&self) -> anyhow::Result<()> {
        tokio::time::timeout(PROBE_TIMEOUT, tokio::net::TcpStream::connect((self.address, PORT))).await??;
        Ok(())
    }

    async fn run(&self, program: &str, args: &[&str]) -> anyhow::Result<String> {
        self.probe().await?;
        engenho_harness::run(self.command(program, args), DEADLINE)
            .await?
            .ok()
            .context(program.to_owned())
    }

    /// Returns the numbers in a query's result.
    pub(crate) async fn query(&self, sql: &str) -> anyhow::Result<Vec<i64>> {
        let output = self.run("psql", &["-XqAt", "-F", " ", "-c", sql]).await?;
        output.split_whitespace().map(|word| Ok(word.parse()?)).collect()
    }

    /// Creates the tables.
    pub(crate) async fn initialize(&self) -> anyhow::Result<()> {
        // The server generates the rows: sending them to a slow server would exceed the TCP timeout.
        self.run("pgbench", &["-iq", "-IdtGvp"]).await?;
        self.query(TABLES).await.map(drop)
    }

    /// Checks every table and index.
    pub(crate) async fn amcheck(&self) -> anyhow::Result<()> {
        self.run(
            "pg_amcheck",
            &["--install-missing", "--heapallindexed", "--parent-check"],
        )
        .await
        .map(drop)
    }
}

#[derive(Default)]
struct Committed {
    next_id: AtomicU64,
    /// The inserted rows, with the times of their acknowledgements.
    rows: Mutex<Vec<(i64, Instant)>>,
    pgbench_transactions: AtomicU64,
}

/// Runs pgbench, and inserts numbered rows.
pub(crate) struct Clients {
    committed: Arc<Committed>,
    tasks: JoinSet<()>,
}

impl Clients {
    pub(crate) fn start(servers: &[Server]) -> Self {
        let (committed, mut tasks) = (Arc::<Committed>::default(), JoinSet::new());
        for (server, is_pgbench) in servers
            .iter()
            .flat_map(|server| [(server.clone(), true), (server.clone(), false)])
        {
            let committed = Arc::clone(&committed);
            tasks.spawn(async move {
                loop {
                    // A failed transaction promises nothing.
                    let _ = if is_pgbench {
                        pgbench(&server, &committed).await
                    } else {
                        insert(&server, &committed).await
                    };
                    tokio::time::sleep(RECONNECT).await;
                }
            });
        }
        Self { committed, tasks }
    }

    pub(crate) async fn stop(&mut self) {
        self.tasks.shutdown().await;
    }

    /// Waits until another insert is acknowledged, and returns the time of that.
    pub(crate) async fn next_commit(&self) -> anyhow::Result<Instant> {
        let asked = Instant::now();
        until("PostgreSQL commits a row", async || {
            let last = self.committed.rows.lock().await.last().map(|(_, at)| *at);
            last.filter(|at| *at > asked).context("not yet")
        })
        .await
    }

    /// Returns the start and the length of each interval between two acknowledged inserts.
    pub(crate) async fn pauses_since(&self, start: Instant) -> Vec<(Instant, Duration)> {
        let rows = self.committed.rows.lock().await;
        let pauses = rows.windows(2).map(|pair| (pair[0].1, pair[1].1 - pair[0].1));
        pauses.filter(|(from, _)| *from >= start).collect()
    }

    /// Fails if the server lacks a committed transaction, or fio read wrong data. Returns the number of commits.
    pub(crate) async fn verify(&self, server: &Server) -> anyhow::Result<u64> {
        let ids = Vec::from_iter(self.committed.rows.lock().await.iter().map(|(id, _)| *id));
        let transactions = self.committed.pgbench_transactions.load(Ordering::SeqCst);
        let query = async |sql| until("the database answers", async || server.query(sql).await).await;
        let stored: HashSet<i64> = query("select id from ledger").await?.into_iter().collect();
        let lost: Vec<_> = ids.iter().filter(|id| !stored.contains(id)).collect();
        ensure!(lost.is_empty(), "data was lost: the committed rows {lost:?}");
        let summary = query(SUMMARY).await?;
        let ([mismatches, history, delta], balances) = summary.split_first_chunk().context("the summary is short")?;
        ensure!(
            *mismatches == 0,
            "data was lost: fio read wrong data in {mismatches} rounds"
        );
        ensure!(
            history.unsigned_abs() >= transactions,
            "data was lost: pgbench committed {transactions} transactions, and {history} are left"
        );
        ensure!(
            balances == [*delta; 3],
            "data was lost: the balances {balances:?} are not {delta}"
        );
        Ok(ids.len() as u64 + transactions)
    }
}

/// pgbench also prints its count when it loses the connection.
async fn pgbench(server: &Server, committed: &Committed) -> anyhow::Result<()> {
    server.probe().await?;
    let output = server
        .command("pgbench", &["-n", "-c2", "-T20", "--rate=30"])
        .output()
        .await?;
    let count = number_after(&String::from_utf8_lossy(&output.stdout), "actually processed:").context("no count")?;
    committed.pgbench_transactions.fetch_add(count as u64, Ordering::SeqCst);
    Ok(())
}

async fn insert(server: &Server, committed: &Committed) -> anyhow::Result<()> {
    server.probe().await?;
    let mut command = server.command("psql", &["-XqAt", "-vON_ERROR_STOP=1"]);
    let mut psql = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()?;
    let mut input = psql.stdin.take().context("no input")?;
    let mut lines = BufReader::new(psql.stdout.take().context("no output")?).lines();
    loop {
        let id = committed.next_id.fetch_add(1, Ordering::SeqCst);
        input
            .write_all(format!("insert into ledger values ({id});\n\\echo {id}\n").as_bytes())
            .await?;
        let echoed = lines.next_line().await?.context("psql exited")?.parse()?;
        committed.rows.lock().await.push((echoed, Instant::now()));
        tokio::time::sleep(INSERT_INTERVAL).await;
    }
}
