//! The TLS listener of the Kubernetes API, and TLS termination for connections that nodes pass through.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use engenho_apiserver::{Listener, ListenerDeps, ListenerOptions, Router};
use engenho_member::os::OsClock;
use engenho_member::passthrough::{Splicer, Terminator};
use foundation::task;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::{Context, ControlPlane, Endpoint};

/// Time that open connections get to finish at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum wait for the listener's task at shutdown.
const STOP_DEADLINE: Duration = Duration::from_secs(4);

/// A configured listener that does not accept connections yet.
pub(crate) struct ApiListener {
    terminator: Arc<Terminator>,
}

/// A listener that accepts connections.
pub(crate) struct RunningListener {
    task: JoinHandle<()>,
    /// The egress dialer holds only a weak reference.
    _terminator: Arc<Terminator>,
}

impl ApiListener {
    /// Configures the listener, and keeps its anonymous access equal to the AuthenticationConfiguration.
    pub(crate) fn new(cx: &Context<'_>, control_plane: &ControlPlane, endpoint: &Endpoint) -> Result<Self> {
        let authentication = Arc::clone(&control_plane.authentication);
        let mut anonymous = authentication.anonymous.subscribe();
        let listener = Listener::new(
            ListenerDeps {
                certificates: endpoint.serving.certificate.clone(),
                client_roots: Arc::clone(&endpoint.client_roots),
                front_proxy: authentication.front_proxy.clone(),
                tokens: Arc::clone(&authentication.tokens) as _,
                router: Arc::clone(&endpoint.router) as Arc<dyn Router>,
                clock: Arc::new(OsClock),
                observers: control_plane.observers.clone(),
            },
            ListenerOptions {
                anonymous: anonymous.borrow_and_update().clone(),
                drain_timeout: DRAIN_TIMEOUT,
                revocations: Some(Arc::new(endpoint.revocations.clone())),
                passthrough: Some(Arc::new(Splicer {
                    member: cx.member.clone(),
                    remote: Arc::clone(&endpoint.remote),
                })),
                ..ListenerOptions::default()
            },
        )?;
        let terminator = Arc::new(Terminator {
            member: cx.member.clone(),
            key_store: Arc::clone(&cx.key_store),
            listener: listener.clone(),
            stop: cx.ending.clone(),
        });
        // This is the only place that sets it.
        let _ = control_plane.dialer.terminator.set(Arc::downgrade(&terminator));
        let reloading = async move {
            // Holding the sender keeps this task from ending before the member does.
            let _authentication = authentication;
            while anonymous.changed().await.is_ok() {
                listener.set_anonymous(anonymous.borrow_and_update().clone());
            }
        };
        cx.supervise("anonymous access", Box::pin(reloading));
        Ok(Self { terminator })
    }

    /// Accepts connections on `socket` until the components stop.
    pub(crate) fn start(self, cx: &Context<'_>, socket: TcpListener) -> RunningListener {
        let (listener, stop) = (self.terminator.listener.clone(), cx.ending.clone());
        let serving = async move {
            listener.serve(socket, stop).await;
        };
        RunningListener {
            task: task::critical("API listener", serving).spawn(),
            _terminator: self.terminator,
        }
    }
}

impl RunningListener {
    /// Waits for open connections to finish after the components were told to stop.
    pub(crate) async fn drained(&mut self) {
        if tokio::time::timeout(STOP_DEADLINE, &mut self.task).await.is_err() {
            tracing::info!("timed out waiting for API connections to close");
        }
    }
}
