//! etcd API over simulated TCP: the members' listener, and a client that maps workload calls to `Txn` and `Range`
//! requests.

use std::net::Ipv4Addr;

use bytes::Bytes;
use engenho_etcd_wire::etcdserverpb as pb;
use engenho_member::etcd::EtcdProxy;
use foundation::task;
use hyper_util::rt::{TokioExecutor, TokioIo};
use pb::compare::{CompareResult, CompareTarget, TargetUnion};
use pb::request_op::Request;
use sim_check::record::{Call, Outcome};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use turmoil::net::{TcpListener, TcpStream};

use super::client::{CALL_DEADLINE, CONNECT_DEADLINE};
use super::host::Host;

const PORT: u16 = 2379;

/// Serves clients until `stop` is cancelled.
pub(crate) async fn listen(entrance: EtcdProxy, stop: CancellationToken) -> std::io::Result<()> {
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?;
    entrance.member.clone().run(task::isolated("etcd listener", async move {
        while let Some(Ok((stream, _))) = stop.run_until_cancelled(listener.accept()).await {
            tokio::spawn(entrance.clone().serve(Box::new(stream)));
        }
    }));
    Ok(())
}

/// Makes one call on a new connection.
pub(crate) async fn call(host: &Host, key: &str, call: &Call) -> Outcome {
    let Ok(Ok(stream)) = timeout(CONNECT_DEADLINE, TcpStream::connect((host.name(), PORT))).await else {
        return Outcome::Refused { code: 0 };
    };
    let answered = timeout(CALL_DEADLINE, exchange(stream, key.to_owned().into(), call)).await;
    answered.ok().flatten().unwrap_or(Outcome::Unknown)
}

/// Makes one call over `stream`.
pub(crate) async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    key: Bytes,
    call: &Call,
) -> Option<Outcome> {
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .ok()?;
    tokio::spawn(connection);
    let service = tower::service_fn(move |request| sender.send_request(request));
    let mut kv = pb::kv_client::KvClient::with_origin(service, http::Uri::from_static("http://etcd"));
    let read = pb::RangeRequest {
        key: key.clone(),
        ..Default::default()
    };
    let put = |value: &String| {
        Request::RequestPut(pb::PutRequest {
            key: key.clone(),
            value: value.clone().into(),
            ..Default::default()
        })
    };
    let (write, expected) = match call {
        Call::Get => {
            let found = kv.range(read).await.ok()?.into_inner().kvs.pop();
            return Some(found.map_or(Outcome::Absent, |kv| Outcome::Found {
                value: String::from_utf8_lossy(&kv.value).into_owned(),
                revision: kv.mod_revision.cast_unsigned(),
            }));
        }
        Call::Create { value } => (put(value), Some(0)),
        Call::Update { value, expected } => (put(value), *expected),
        Call::Delete { expected } => (
            Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key: key.clone(),
                ..Default::default()
            }),
            *expected,
        ),
    };
    let compare = pb::Compare {
        key,
        target: CompareTarget::Mod.into(),
        result: expected.map_or(CompareResult::Greater, |_| CompareResult::Equal).into(),
        target_union: Some(TargetUnion::ModRevision(expected.unwrap_or(0).cast_signed())),
        ..Default::default()
    };
    let [success, failure] =
        [write, Request::RequestRange(read)].map(|request| vec![pb::RequestOp { request: Some(request) }]);
    let mut done = kv
        .txn(pb::TxnRequest {
            compare: vec![compare],
            success,
            failure,
        })
        .await
        .ok()?
        .into_inner();
    Some(match done.responses.pop()?.response? {
        pb::response_op::Response::ResponseRange(found) if found.kvs.is_empty() => Outcome::Absent,
        pb::response_op::Response::ResponseRange(_) if expected == Some(0) => Outcome::Exists,
        pb::response_op::Response::ResponseRange(_) => Outcome::Conflict,
        pb::response_op::Response::ResponseDeleteRange(_) => Outcome::Written { revision: 0 },
        _ => Outcome::Written {
            revision: done.header?.revision.cast_unsigned(),
        },
    })
}
