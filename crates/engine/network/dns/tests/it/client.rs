//! A running DNS server, and UDP and TCP clients for it.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use engenho_client::fake::FakeApi;
use engenho_dns::{Dns, DnsSetup};
use foundation::Wait;
use hickory_server::proto::op::{Edns, Message, Query, ResponseCode};
use hickory_server::proto::rr::Name;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio_util::sync::CancellationToken;

/// Timeout of every wait.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);

/// A DNS server on a free loopback port.
pub(crate) struct Server {
    pub dns: Dns,
    pub address: SocketAddr,
    pub stop: CancellationToken,
}

impl Server {
    pub(crate) async fn start(api: &FakeApi, upstreams: Vec<SocketAddr>, resolv_conf: PathBuf) -> Self {
        let stop = CancellationToken::new();
        let mut setup = DnsSetup::new("cluster.local", vec!["127.0.0.1:0".parse().unwrap()], stop.clone());
        setup.client = Some(api.client());
        setup.upstreams = upstreams;
        setup.resolv_conf = resolv_conf;
        let dns = Dns::start(setup).await.unwrap();
        let address = dns.addresses()[0];
        Self { dns, address, stop }
    }

    /// Queries `NAME TYPE` over UDP.
    pub(crate) async fn ask(&self, question: &str) -> Message {
        ask_udp(self.address, &asked(question)).await
    }

    /// Queries `NAME TYPE` over TCP.
    pub(crate) async fn ask_tcp(&self, question: &str) -> Message {
        let mut stream = TcpStream::connect(self.address).await.unwrap();
        talk(&mut stream, &asked(question)).await.expect("an answer")
    }

    /// Repeats a query until it returns `expected`.
    pub(crate) async fn until(&self, question: &str, expected: &str) {
        let attempt = async || {
            let answer = text(&self.ask(question).await);
            if answer == expected { Ok(()) } else { Err(answer) }
        };
        wait(&format!("{question} to return {expected}"))
            .until(attempt)
            .await
            .unwrap();
    }
}

/// Starts a wait with the deadline of these tests.
pub(crate) fn wait(what: &str) -> Wait {
    Wait::new(what, DEADLINE).every(Duration::from_millis(50))
}

/// Builds the query for `NAME TYPE`.
pub(crate) fn asked(question: &str) -> Message {
    let (name, kind) = question.split_once(' ').unwrap();
    let mut message = Message::query();
    message.metadata.recursion_desired = true;
    message.add_query(Query::query(Name::from_ascii(name).unwrap(), kind.parse().unwrap()));
    message
}

/// Adds an EDNS payload size to a query.
pub(crate) fn with_room(mut message: Message, bytes: u16) -> Message {
    let mut edns = Edns::new();
    edns.set_max_payload(bytes);
    message.set_edns(edns);
    message
}

pub(crate) async fn ask_udp(server: SocketAddr, request: &Message) -> Message {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    socket.connect(server).await.unwrap();
    socket.send(&request.to_vec().unwrap()).await.unwrap();
    let mut buffer = vec![0; 4096];
    let received = tokio::time::timeout(DEADLINE, socket.recv(&mut buffer)).await;
    let answer = Message::from_vec(&buffer[..received.expect("an answer").unwrap()]).unwrap();
    assert_eq!(answer.metadata.id, request.metadata.id);
    answer
}

/// Sends one query on a connection. Returns `None` if the connection is closed.
pub(crate) async fn talk(stream: &mut TcpStream, request: &Message) -> Option<Message> {
    let bytes = request.to_vec().unwrap();
    stream.write_u16(bytes.len() as u16).await.ok()?;
    stream.write_all(&bytes).await.ok()?;
    let mut answer = vec![0; usize::from(stream.read_u16().await.ok()?)];
    stream.read_exact(&mut answer).await.ok()?;
    Some(Message::from_vec(&answer).unwrap())
}

/// Formats the answer records, or the reason why there are none.
pub(crate) fn text(answer: &Message) -> String {
    let records = answer.answers.iter().map(|record| record.data.to_string());
    match (answer.metadata.response_code, answer.answers.is_empty()) {
        (ResponseCode::NoError, false) => records.collect::<Vec<_>>().join(" "),
        (ResponseCode::NoError, true) => "nothing".to_owned(),
        (ResponseCode::NXDomain, _) => "no such name".to_owned(),
        (code, _) => format!("{code:?}"),
    }
}
