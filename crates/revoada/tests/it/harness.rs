//! Test harness: a real member with a fake engine.

use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use foundation::Wait;
use parking_lot::Mutex;
use revoada::quic::{QuicJoinDialer, serve_joins};
use revoada::{
    Announcement, ApplicationFactory, CallHandler, JoinParams, Member, MemberOptions, MemberTrust, MembershipView,
    RequestedName, Start, Status, Timing, join,
};
use revoada_core::chain::Genesis;
use revoada_core::consensus::{Application, ApplicationSnapshot, Consensus, LogPosition, ProposeError};
use revoada_core::env::{Clock, Entropy};
use revoada_core::key::SecretKey;
use revoada_core::policy::Policy;
use revoada_core::ticket::Ticket;
use revoada_core::{Hash32, MemberId};
use revoada_mesh::{DiscoveryConfig, Identity, Mesh, MeshConfig, QuicMesh};

pub(crate) const VERSION: &str = "0.4.0";

/// A payload that takes seconds to apply.
pub(crate) const SLOW: &str = "slow";

/// A payload that a replica cannot decode after [`Node::forget_future`].
pub(crate) const FUTURE: &str = "future";

/// The replicated list, and whether it refuses [`FUTURE`].
#[derive(Default)]
pub(crate) struct List(Mutex<Vec<Vec<u8>>>, AtomicBool);

impl Application for List {
    fn check(&self, payload: &[u8]) -> Result<(), String> {
        match payload == FUTURE.as_bytes() && self.1.load(Ordering::Relaxed) {
            true => Err("unknown".into()),
            false => Ok(()),
        }
    }

    fn apply(&self, _: LogPosition, payload: &[u8]) -> Bytes {
        if payload == SLOW.as_bytes() {
            tokio::task::block_in_place(|| std::thread::sleep(Duration::from_secs(2)));
        }
        let mut list = self.0.lock();
        list.push(payload.to_vec());
        Bytes::from(list.len().to_string())
    }

    fn applied(&self, _: u64) {}

    fn image(&self) -> Box<dyn ApplicationSnapshot> {
        Box::new(Image(self.0.lock().clone()))
    }

    fn restore(&self, _: u64, input: &mut dyn Read) -> std::io::Result<()> {
        let mut raw = Vec::new();
        input.read_to_end(&mut raw)?;
        *self.0.lock() = serde_json::from_slice(&raw)?;
        Ok(())
    }
}

struct Image(Vec<Vec<u8>>);

impl ApplicationSnapshot for Image {
    fn write(&mut self, out: &mut dyn Write) -> std::io::Result<()> {
        out.write_all(&serde_json::to_vec(&self.0)?)
    }
}

#[derive(Default)]
pub(crate) struct Lists(Mutex<Option<Arc<List>>>);

impl ApplicationFactory for Lists {
    fn open(&self, _: &Path) -> std::io::Result<Arc<dyn Application>> {
        let list = Arc::new(List::default());
        *self.0.lock() = Some(Arc::clone(&list));
        Ok(list)
    }

    fn close(&self) {
        *self.0.lock() = None;
    }
}

struct NoCalls;

#[async_trait::async_trait]
impl CallHandler for NoCalls {
    async fn call(&self, _: MemberId, method: &str, _: Bytes) -> Result<Bytes, String> {
        Err(format!("no method {method}"))
    }
}

struct OsClock;

impl Clock for OsClock {
    fn unix_ms(&self) -> u64 {
        std::time::SystemTime::now()
            .duration_since(std::time::UNIX_EPOCH)
            .unwrap()
            .as_millis() as u64
    }
}

struct CountingEntropy(AtomicU64);

impl Entropy for CountingEntropy {
    fn fill(&self, out: &mut [u8]) {
        let seed = self.0.fetch_add(1, Ordering::Relaxed);
        blake3::Hasher::new_derive_key("test entropy")
            .update(&seed.to_le_bytes())
            .finalize_xof()
            .fill(out);
    }
}

/// Per-test settings of the members' hosts.
#[derive(Clone)]
pub(crate) struct Host {
    pub timing: Timing,
    pub disk: Arc<dyn revoada_log::Disk>,
}

tokio::task_local! {
    /// Applies to the members that are started in its scope.
    pub static HOST: Host;
}

pub(crate) struct Node {
    root: std::path::PathBuf,
    pub trust: Arc<MemberTrust>,
    pub member: Member,
    pub mesh: Arc<QuicMesh>,
    pub lists: Arc<Lists>,
    pub key: SecretKey,
    pub name: String,
}

pub(crate) fn key(n: u8) -> SecretKey {
    SecretKey::from_bytes(&[n; 32])
}

fn boot() -> u64 {
    std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap()
        .as_nanos() as u64
}

pub(crate) fn genesis(n: u8) -> Genesis {
    Genesis {
        founder: key(n).member_id(),
        founder_name: format!("n{n}"),
        created_ms: OsClock.unix_ms(),
        salt: Hash32([n; 32]),
    }
}

pub(crate) fn trust(root: &Path, n: u8, membership: MembershipView) -> Arc<MemberTrust> {
    let (me, name, disk) = (key(n).member_id(), format!("n{n}"), Arc::new(revoada_log::OsDisk));
    let file = root.join(&name).join("member.bin");
    Arc::new(MemberTrust::new(me, disk, &file, membership, VERSION, &name))
}

pub(crate) fn options(root: &Path, n: u8, addresses: Vec<SocketAddr>) -> MemberOptions {
    let host = HOST.try_with(Host::clone).unwrap_or_else(|_| Host {
        timing: Timing::default(),
        disk: Arc::new(revoada_log::OsDisk),
    });
    MemberOptions {
        key: key(n),
        dir: root.join(format!("n{n}")),
        announcement: Announcement {
            name: format!("n{n}"),
            addresses,
            version: VERSION.into(),
            ..Default::default()
        },
        timing: host.timing,
        levels: revoada_core::format::SUPPORTED,
        policy: Policy::default(),
        disk: host.disk,
        log: revoada_log::LogOptions::default(),
        clock: Arc::new(OsClock),
        entropy: Arc::new(CountingEntropy(AtomicU64::new(boot()))),
        application: Arc::new(Lists::default()),
        calls: Arc::new(NoCalls),
        trust_changed: Arc::new(|| ()),
    }
}

impl Node {
    pub(crate) async fn found(root: &Path, n: u8) -> Self {
        let genesis = genesis(n);
        let membership = MembershipView::founding(&genesis).unwrap();
        Self::start(root, n, membership, Start::Found(genesis), Vec::new(), "127.0.0.1:0").await
    }

    pub(crate) async fn join(root: &Path, n: u8, ticket: &Ticket) -> Result<Self, revoada::JoinError> {
        Self::join_as(root, n, ticket, VERSION).await
    }

    pub(crate) async fn join_as(
        root: &Path,
        n: u8,
        ticket: &Ticket,
        version: &str,
    ) -> Result<Self, revoada::JoinError> {
        let joined = Self::admitted(&QuicJoinDialer, n, ticket, version).await?;
        Ok(Self::start_joined(root, n, joined, "127.0.0.1:0").await)
    }

    pub(crate) async fn admitted(
        dialer: &dyn revoada::JoinDialer,
        n: u8,
        ticket: &Ticket,
        version: &str,
    ) -> Result<revoada::Joined, revoada::JoinError> {
        let intent = JoinParams {
            ticket: ticket.clone(),
            name: RequestedName {
                name: format!("n{n}"),
                is_explicit: true,
            },
            witness: false,
            version: version.into(),
        };
        join(dialer, &key(n), &intent, &OsClock, None).await
    }

    pub(crate) async fn start_joined(root: &Path, n: u8, joined: revoada::Joined, listen: &str) -> Self {
        let start = Start::Continue(joined.membership.clone());
        Self::start(root, n, joined.membership, start, joined.peers, listen).await
    }

    /// Restarts a member from its own files, at another address.
    pub(crate) async fn restart(root: &Path, n: u8, listen: &str, peers: Vec<(MemberId, Vec<SocketAddr>)>) -> Self {
        let (membership, fenced) = MemberTrust::load(&revoada_log::OsDisk, &root.join(format!("n{n}/member.bin")))
            .unwrap()
            .unwrap();
        assert_eq!(fenced, None);
        Self::start(root, n, membership.clone(), Start::Continue(membership), peers, listen).await
    }

    async fn start(
        root: &Path,
        n: u8,
        membership: MembershipView,
        start: Start,
        peers: Vec<(MemberId, Vec<SocketAddr>)>,
        listen: &str,
    ) -> Self {
        let key = key(n);
        let name = format!("n{n}");
        let trust = trust(root, n, membership);
        let boot = boot();
        let identity = Identity::from_secret(key.expose_bytes());
        let mut config = MeshConfig::new(
            identity,
            listen.parse().unwrap(),
            trust.clone(),
            Arc::new(OsClock),
            boot,
        );
        config.discovery = Some(DiscoveryConfig {
            loopback_only: true,
            ..DiscoveryConfig::default()
        });
        let mesh = Arc::new(QuicMesh::bind(config).unwrap());
        for (id, addresses) in peers {
            mesh.update_addresses(id, addresses);
        }
        let lists = Arc::new(Lists::default());
        let hook = mesh.clone();
        let options = MemberOptions {
            application: lists.clone(),
            trust_changed: Arc::new(move || hook.trust_changed()),
            ..options(root, n, mesh.own_addresses())
        };
        let member = Member::start(
            options,
            start,
            crate::it::muted_gossip::wrap(mesh.clone()),
            trust.clone(),
            boot,
        )
        .await
        .unwrap();
        serve_joins(&member, mesh.clone(), VERSION);
        Node {
            root: root.to_path_buf(),
            trust,
            member,
            mesh,
            lists,
            key,
            name,
        }
    }

    pub(crate) async fn put(&self, text: &str) -> Result<String, ProposeError> {
        let applied = self
            .member
            .consensus()
            .propose(Bytes::from(text.to_owned()), None, Duration::from_secs(10))
            .await?;
        Ok(String::from_utf8_lossy(&applied.response).into_owned())
    }

    /// Returns this replica's list after a linearizable read.
    pub(crate) async fn list(&self) -> Vec<String> {
        // A handle is bound to the replica that was open when it was created, and a role change may open another.
        let read = async || self.member.consensus().read_index(Duration::from_secs(10)).await;
        let wait = Wait::new(format!("a linearizable read on {}", self.name), Duration::from_secs(20));
        wait.every(Duration::from_millis(50)).until(read).await.unwrap();
        self.local_list().unwrap()
    }

    pub(crate) fn local_list(&self) -> Option<Vec<String>> {
        let list = self.lists.0.lock().clone()?;
        let list = list.0.lock();
        Some(
            list.iter()
                .map(|item| String::from_utf8_lossy(item).into_owned())
                .collect(),
        )
    }

    /// Changes this replica's state outside the log.
    pub(crate) fn corrupt(&self) {
        self.lists.0.lock().as_ref().unwrap().0.lock().push(b"corrupt".to_vec());
    }

    pub(crate) fn forget_future(&self) {
        self.lists.0.lock().as_ref().unwrap().1.store(true, Ordering::Relaxed);
    }

    /// Writes the member file now.
    pub(crate) fn save(&self) {
        self.trust.save().unwrap();
    }

    /// Raises the format level to the one that the class `node` and revocations need.
    pub(crate) async fn reach_base_level(&self) {
        self.member.clone().reach_base_level().await;
    }

    pub(crate) async fn ticket(&self) -> Ticket {
        self.member
            .issue_ticket(revoada_core::Class::Control, OsClock.unix_ms() + 60_000, 10, "")
            .await
            .unwrap()
    }

    pub(crate) fn dir_of_epoch(&self, epoch: u64) -> std::path::PathBuf {
        self.root.join(&self.name).join(format!("raft/epoch-{epoch}"))
    }

    pub(crate) fn address(&self) -> (MemberId, Vec<SocketAddr>) {
        (self.key.member_id(), self.mesh.own_addresses())
    }

    /// Stops the member without notifying its peers.
    pub(crate) async fn kill(self) {
        self.mesh.shutdown().await;
        self.member.shutdown().await;
    }
}

/// Waits until `done` returns true for the status, or panics with the last status.
pub(crate) async fn wait(node: &Node, what: &str, mut done: impl FnMut(&Status) -> bool) -> Status {
    let attempt = async || {
        let status = node.member.status();
        match done(&status) {
            true => Ok(status),
            false => Err(format!("{status:#?}")),
        }
    };
    let wait = Wait::new(format!("{what} on {}", node.name), Duration::from_secs(30));
    wait.every(Duration::from_millis(50)).until(attempt).await.unwrap()
}
