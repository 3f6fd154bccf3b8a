//! The storage that a relay shows.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rustic_core::{FileType, Id};

use super::{Request, Response, decode, encode, refusal};
use crate::error::{Error, Result};
use crate::repository::Repository;
use crate::storage::{Storage, file_name};

/// The connection to a [`Relay`](super::Relay).
pub trait Link: Send + Sync {
    /// Returns the relay's [answer](super::Relay::answer) to a request.
    fn exchange(&self, request: &[u8]) -> io::Result<Bytes>;
}

struct Relayed {
    link: Box<dyn Link>,
    location: String,
    /// The client's locks and index files. The relay has its own.
    local: Mutex<BTreeMap<String, Bytes>>,
}

fn is_local(name: &str) -> bool {
    matches!(name.split_once('/'), Some(("locks" | "index", _)))
}

fn call(link: &dyn Link, request: &Request, body: &[u8]) -> Result<(Response, Bytes)> {
    let answer = link.exchange(&encode(request, body)?);
    match decode(&answer.map_err(|error| Error::Storage(error.to_string()))?)? {
        (Response::Failed(fault), _) => Err(fault.into()),
        response => Ok(response),
    }
}

fn unexpected() -> Error {
    Error::Relay("the backup relay sent an unexpected message".to_owned())
}

impl Repository {
    /// Opens the part of a repository that a relay shows. It cannot be checked, repaired or pruned.
    pub fn open_relayed(link: Box<dyn Link>) -> Result<Self> {
        let (Response::Opened { key, id, location }, _) = call(&*link, &Request::Open, &[])? else {
            return Err(unexpected());
        };
        let local = Mutex::default();
        Ok(Self::new(Arc::new(Relayed { link, location, local }), key, id))
    }
}

impl Storage for Relayed {
    fn location(&self) -> String {
        self.location.clone()
    }

    fn is_empty(&self) -> Result<bool> {
        Ok(false)
    }

    fn list(&self, folder: &str) -> Result<Vec<(Id, u64)>> {
        let mut files = Vec::from_iter(self.local.lock().iter().filter_map(|(name, content)| {
            let id = name.strip_prefix(folder)?.strip_prefix('/')?.parse::<Id>().ok()?;
            Some((id, content.len() as u64))
        }));
        if folder != "locks" {
            let (Response::Files(shown), _) = call(&*self.link, &Request::List(folder.to_owned()), &[])? else {
                return Err(unexpected());
            };
            files.extend(shown);
        }
        Ok(files)
    }

    fn read(&self, name: &str, range: Option<Range<usize>>) -> Result<Option<Bytes>> {
        if let Some(content) = self.local.lock().get(name) {
            return Ok(Some(content.clone()));
        }
        match call(&*self.link, &Request::Read(name.to_owned(), range), &[])? {
            (Response::Found, content) => Ok(Some(content)),
            (Response::Missing, _) => Ok(None),
            _ => Err(unexpected()),
        }
    }

    fn write(&self, name: &str, content: Bytes) -> Result<()> {
        if is_local(name) {
            self.local.lock().insert(name.to_owned(), content);
            return Ok(());
        }
        call(&*self.link, &Request::Write(name.to_owned()), &content).map(drop)
    }

    fn write_snapshot(&self, id: Id, content: Bytes) -> Result<(Id, Option<String>)> {
        let request = Request::Write(file_name(FileType::Snapshot, &id));
        match call(&*self.link, &request, &content)? {
            (Response::Saved(id, warning), _) => Ok((id, warning)),
            _ => Err(unexpected()),
        }
    }

    fn write_if_absent(&self, _: &str, _: Bytes) -> Result<()> {
        Err(refusal("to create a repository"))
    }

    fn remove(&self, name: &str) -> Result<()> {
        if self.local.lock().remove(name).is_some() {
            return Ok(());
        }
        call(&*self.link, &Request::Remove(name.to_owned()), &[]).map(drop)
    }

    fn is_remote(&self) -> bool {
        true
    }

    /// A snapshot keeps its real ID, which the relay has verified. A damaged one does not decrypt.
    fn has_id(&self, _: &[u8], _: &Id) -> bool {
        true
    }
}
