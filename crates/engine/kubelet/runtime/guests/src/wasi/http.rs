//! The HTTP server of a `wasi:http/proxy` component. Each request gets a new instance, and fails alone.

use std::convert::Infallible;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::pin::pin;
use std::sync::Arc;
use std::thread::Thread;
use std::time::Duration;

use anyhow::{Context, Result};
use foundation::task;
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode, header};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::graceful::GracefulShutdown;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, oneshot};
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::p2::bindings::ProxyPre;
use wasmtime_wasi_http::p2::bindings::http::types::{ErrorCode, Scheme};
use wasmtime_wasi_http::p2::body::HyperOutgoingBody;

use super::host::{Host, State};
use crate::watchdog::{stopped, within};

const DEFAULT_PORT: &str = "8080";
const DEFAULT_WALL_CLOCK: Duration = Duration::from_secs(60);
/// Time for which one request computes before the others get a turn.
const TIME_SLICE: Duration = Duration::from_millis(5);
const REQUESTS_MAX: usize = 64;

/// Further requests and connections wait.
static REQUESTS: Semaphore = Semaphore::const_new(REQUESTS_MAX);
static CONNECTIONS: Semaphore = Semaphore::const_new(512);

type Answer = Response<HyperOutgoingBody>;

struct Server {
    host: Host,
    proxy: ProxyPre<State>,
    /// Ends time slices. It is parked while there is no request.
    ticker: Thread,
}

/// Serves until a stop signal, and then finishes the open requests.
pub(crate) async fn serve(host: Host, proxy: ProxyPre<State>) -> Result<i32> {
    let port = host
        .program
        .env
        .iter()
        .find(|(name, _)| name == "PORT")
        .map_or(DEFAULT_PORT, |(_, value)| value);
    let port: u16 = port
        .parse()
        .with_context(|| format!("the variable PORT is {port:?}, which is not a port"))?;
    let addresses: [SocketAddr; 2] = [
        (Ipv6Addr::UNSPECIFIED, port).into(),
        (Ipv4Addr::UNSPECIFIED, port).into(),
    ];
    let listener = TcpListener::bind(&addresses[..])
        .await
        .with_context(|| format!("failed to listen on port {port}"))?;
    let engine = host.engine.clone();
    task::set_failure_handler(Arc::new(exit));
    let ticker = task::Thread::critical("wasi ticker")
        .spawn(move || tick(&engine))?
        .thread()
        .clone();
    let server = Arc::new(Server { host, proxy, ticker });
    // A component that cannot serve any request within its limits fails its pod.
    server
        .limited(async { server.proxy.instantiate_async(server.host.store()?).await.map(drop) })
        .await?;

    let (open, mut stop) = (GracefulShutdown::new(), pin!(stopped()));
    loop {
        let (permit, accepted) = tokio::select! {
            code = &mut stop => break code.map(drop)?,
            accepted = async { (CONNECTIONS.acquire().await, listener.accept().await) } => accepted,
        };
        let Ok((stream, _)) = accepted else {
            tokio::time::sleep(TIME_SLICE).await;
            continue;
        };
        let (server, _) = (Arc::clone(&server), stream.set_nodelay(true));
        let service = hyper::service::service_fn(move |request| Arc::clone(&server).answer(request));
        let connection = open.watch(
            hyper::server::conn::http1::Builder::new()
                .timer(TokioTimer::new())
                .serve_connection(TokioIo::new(stream), service),
        );
        task::isolated("wasi:http connection", async move { drop((connection.await, permit)) }).spawn();
    }
    drop(listener);
    open.shutdown().await;
    Ok(0)
}

/// Ends the container's process when the ticker has panicked, because no request could be interrupted any more.
fn exit(_task: &'static str) {
    std::process::exit(1);
}

fn tick(engine: &wasmtime::Engine) {
    loop {
        while REQUESTS.available_permits() == REQUESTS_MAX {
            std::thread::park();
        }
        std::thread::sleep(TIME_SLICE);
        engine.increment_epoch();
    }
}

impl Server {
    /// Runs guest code in time slices, up to the wall-clock limit.
    async fn limited(&self, guest: impl Future<Output = wasmtime::Result<()>>) -> Result<()> {
        within(self.host.program.wall_clock.unwrap_or(DEFAULT_WALL_CLOCK), async {
            let _permit = REQUESTS.acquire().await;
            self.ticker.unpark();
            Box::pin(guest).await.map_err(|error| self.host.explain(error))
        })
        .await
    }

    async fn answer(self: Arc<Self>, mut request: Request<Incoming>) -> Result<Answer, Infallible> {
        // wasi:http requires an authority, which HTTP/1.0 may lack.
        request
            .headers_mut()
            .entry(header::HOST)
            .or_insert(header::HeaderValue::from_static("localhost"));
        let (respond, response) = oneshot::channel();
        // The guest goes on after the response's head, to write its body.
        task::isolated("wasi:http request", async move {
            let line = format!("{} {:?}", request.method(), request.uri().path());
            if let Err(error) = self.limited(self.call(request, respond)).await {
                eprintln!("{line} failed: {error:#}");
            }
        })
        .spawn();
        let response = response.await.ok().and_then(|set| {
            set.inspect_err(|code| eprintln!("the component responded with {code}"))
                .ok()
        });
        Ok(response.unwrap_or_else(|| {
            let mut failure = Answer::default();
            *failure.status_mut() = StatusCode::INTERNAL_SERVER_ERROR;
            failure
        }))
    }

    async fn call(
        &self,
        request: Request<Incoming>,
        respond: oneshot::Sender<Result<Answer, ErrorCode>>,
    ) -> wasmtime::Result<()> {
        let mut store = self.host.store()?;
        let request = store.data_mut().http().new_incoming_request(Scheme::Http, request)?;
        let response = store.data_mut().http().new_response_outparam(respond)?;
        let instance = self.proxy.instantiate_async(&mut store).await?;
        instance
            .wasi_http_incoming_handler()
            .call_handle(store, request, response)
            .await
    }
}
