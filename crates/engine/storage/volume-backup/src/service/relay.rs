//! The choice of a control member as the [relay](crate::relay), and the forwarding of a client's requests to it.

use std::time::Duration;

use anyhow::{Result, bail};
use bytes::Bytes;
use revoada_core::MemberId;
use tokio::io::AsyncWriteExt;
use tokio::time::{Instant, sleep};

use super::Service;
use super::session::{Connection, reply};
use crate::job::Report;
use crate::protocol::QUEUE_DEADLINE;
use crate::relay::{Call, Opened, PING_PERIOD, Purpose, parse, receive_frame, send_frame};

const PING_DEADLINE: Duration = Duration::from_secs(10);
/// Delay while the control members are busy with other nodes.
const BUSY_RETRY: Duration = Duration::from_secs(5);

impl Service {
    async fn call_relay(&self, relay: MemberId, call: Call, request: &[u8]) -> Result<Bytes> {
        let deadline = match call {
            Call::Ping(_) => PING_DEADLINE,
            _ => self.backups.config.timeout.saturating_add(PING_PERIOD),
        };
        self.node.host.call_relay(relay, call.encode(request)?, deadline).await
    }

    /// Returns the first control member that takes the work, with its reply.
    async fn find_relay(&self, purpose: &Purpose) -> Result<(MemberId, Opened)> {
        let records = self.backups.records().into_iter();
        let made = Vec::from_iter(records.filter_map(|record| Some(record.last?.id)));
        let started = Instant::now();
        loop {
            let mut relays = self.node.host.relays();
            fastrand::shuffle(&mut relays);
            let mut is_busy = false;
            let mut failure = None;
            let mut silence = "the cluster has none".to_owned();
            for (relay, name) in relays {
                if let Err(error) = self.call_relay(relay, Call::Ping(0), &[]).await {
                    silence = format!("{name}: {error:#}");
                    continue;
                }
                let open = Call::Open(Box::new(purpose.clone()), made.clone());
                match self.call_relay(relay, open, &[]).await.and_then(|reply| parse(&reply)) {
                    Ok(Opened::Busy) => is_busy = true,
                    Ok(Opened::Failed(fault)) => failure = Some((name, fault.into_error())),
                    Ok(opened) => return Ok((relay, opened)),
                    Err(error) => failure = Some((name, error)),
                }
            }
            match failure {
                _ if is_busy && started.elapsed() < QUEUE_DEADLINE => sleep(BUSY_RETRY).await,
                _ if is_busy => bail!("the control members are busy with other backups: try again later"),
                Some((name, error)) => return Err(error.context(format!("control member {name}"))),
                None => bail!("no control member relays backups ({silence}): check `engenho status`"),
            }
        }
    }

    /// Has a control member do work that needs the whole repository.
    pub(super) async fn delegate(&self, purpose: Purpose) -> Result<Report> {
        match Box::pin(self.find_relay(&purpose)).await? {
            (_, Opened::Done(report)) => Ok(*report),
            _ => bail!("the control member has not done the work"),
        }
    }

    /// Opens a session, and forwards the client's requests until it disconnects.
    pub(super) async fn forward(&self, connection: &mut Connection, purpose: Purpose) -> Result<()> {
        let (relay, id, room) = match Box::pin(self.find_relay(&purpose)).await {
            Ok((relay, Opened::Session(id, room))) => (relay, id, room),
            Ok(_) => return Ok(()),
            Err(error) => return Ok(connection.write_all(&reply(Err::<(), _>(error))?).await?),
        };
        let pings = async {
            loop {
                sleep(PING_PERIOD).await;
                let _ = self.call_relay(relay, Call::Ping(id), &[]).await;
            }
        };
        let requests = async {
            connection.write_all(&reply(Ok(room))?).await?;
            while let Ok(request) = receive_frame(&mut *connection).await {
                match self.call_relay(relay, Call::Exchange(id), &request).await {
                    Ok(response) => {
                        send_frame(&mut *connection, &[]).await?;
                        send_frame(&mut *connection, &response).await?;
                    }
                    Err(error) => {
                        let failure = format!("the control member that relays the repository failed: {error:#}");
                        send_frame(&mut *connection, failure.as_bytes()).await?;
                    }
                }
            }
            anyhow::Ok(())
        };
        let result = tokio::select! {
            result = requests => result,
            () = pings => Ok(()),
        };
        result.and(self.call_relay(relay, Call::Close(id), &[]).await.map(drop))
    }
}
