//! The control member's child process that serves one session, in frames on its standard input and output. It blocks.

use std::io;

use anyhow::{Context, Result, bail};
use engenho_restic::Repository;
use engenho_restic::relay::Relay;
use serde::{Deserialize, Serialize};

use super::plan::{Limits, Permit};
use super::{read_frame, write_frame};
use crate::RepositoryConfig;
use crate::catalog::Named;
use crate::fault::Fault;
use crate::holder::Writer;
use crate::identity::Expected;
use crate::lineage::Catalog;
use crate::share::{self, Room};
use crate::task::Access;

/// The repository of a session.
#[derive(Serialize, Deserialize)]
pub(super) enum Origin {
    Schedule {
        config: RepositoryConfig,
        expected: Expected,
        may_create: bool,
    },
    Object(Access),
}

/// The first line of the input. The first frame of the output has the [`Room`], or the reason of a failure.
#[derive(Serialize, Deserialize)]
pub(super) struct Order {
    pub origin: Origin,
    pub permit: Permit,
    pub writer: Writer,
}

fn prepare(Order { origin, permit, writer }: Order) -> Result<(Repository, Limits, Room)> {
    let repository = match origin {
        Origin::Object(access) => access.open(false)?,
        Origin::Schedule { config, .. } if matches!(permit, Permit::ReadAll) => {
            config.open_with_deadlines(RepositoryConfig::open)?
        }
        Origin::Schedule {
            config,
            expected,
            may_create,
        } => config.open_with_deadlines(move |config| config.open_for_backups(&expected, may_create))?,
    };
    let mut room = Room::Unlimited;
    let mut next_version = 0;
    let mut named = Named::default();
    if let Permit::Backup { source, .. } = &permit {
        writer.hold(&repository)?;
        room = Room::measure(&repository, &writer, &source.claim.namespace)?;
        next_version = Catalog::read(&repository)?.next_version(&source.claim, 0);
        named = Named::of(&repository.list_reporting(drop)?);
    }
    let limits = Limits {
        permit,
        room_bytes: room.bytes().unwrap_or(u64::MAX),
        next_version,
        named,
        now_ms: crate::now_ms,
    };
    Ok((repository, limits, room))
}

fn announce(result: Result<Room, Fault>) -> Result<()> {
    Ok(write_frame(&mut io::stdout(), &serde_json::to_vec(&result)?)?)
}

fn refuse(error: &anyhow::Error) -> Result<()> {
    announce(Err(error.into()))
}

/// Serves requests until the input ends.
pub(crate) fn serve(order: &str) -> Result<()> {
    // serde's error could quote a credential.
    let order = serde_json::from_str(order).ok().context("failed to decode the order")?;
    let (repository, limits, room) = match prepare(order) {
        Ok(prepared) => prepared,
        Err(error) => return refuse(&error),
    };
    let mut relay = match Relay::new(&repository, &limits) {
        Ok(relay) => relay,
        Err(error) => return refuse(&error.into()),
    };
    announce(Ok(room))?;
    loop {
        match read_frame(&mut io::stdin()) {
            Ok(request) => write_frame(&mut io::stdout(), &relay.answer(&request))?,
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => bail!("failed to read a request: {error}"),
        }
    }
    let is_over_limit = relay.is_over_limit();
    // Its lock would prevent the prune.
    drop(relay);
    if is_over_limit {
        share::reclaim(&repository);
    }
    Ok(())
}
