//! Independent encoder for mesh messages, written from `mesh.proto` and version 1 of the Raft encoding.

use bytes::Bytes;
use engenho_store::{Op, StoreCommand, Txn};
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};
use revoada_core::MemberId;
use revoada_core::command::{Command, RequestId};
use serde::Serialize;
use sim_check::record::FORGED;

/// Term and index.
pub(crate) type LogId = (u64, u64);

/// Term, candidate, and whether the candidate was elected.
pub(crate) type Vote = (u64, Option<MemberId>, bool);

/// An entry with a command, which is variant 1 of the payload.
pub(crate) type Entry = (LogId, u32, Bytes);

/// A field of a protobuf message.
pub(crate) enum Field<'a> {
    Number(u64),
    Data(&'a [u8]),
}

/// The first two fields of a message that begins with a number, such as an envelope.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Head {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(bytes = "vec", tag = "2")]
    pub body: Vec<u8>,
}

impl Head {
    /// Decodes the message in a gRPC frame.
    pub(crate) fn of(frame: &[u8]) -> Option<Self> {
        Self::decode(frame.get(5..)?).ok()
    }
}

/// Encodes a message whose fields are numbered from 1.
pub(crate) fn message(fields: &[Field<'_>]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, field) in (1..).zip(fields) {
        match field {
            Field::Number(number) => {
                encode_key(tag, WireType::Varint, &mut out);
                encode_varint(*number, &mut out);
            }
            Field::Data(data) => {
                encode_key(tag, WireType::LengthDelimited, &mut out);
                encode_varint(data.len() as u64, &mut out);
                out.extend(*data);
            }
        }
    }
    out
}

/// Puts a message into a gRPC frame.
pub(crate) fn frame(message: &[u8]) -> Bytes {
    [&[0][..], &(message.len() as u32).to_be_bytes(), message]
        .concat()
        .into()
}

fn postcard(value: &impl Serialize) -> Vec<u8> {
    postcard::to_stdvec(value).expect("plain data can be encoded")
}

pub(crate) fn envelope(value: &impl Serialize) -> Vec<u8> {
    message(&[Field::Number(1), Field::Data(&postcard(value))])
}

/// Encodes a value in the versioned storage format.
pub(crate) fn versioned(value: &impl Serialize) -> Bytes {
    postcard(&(1_u8, value)).into()
}

/// Returns a command that writes a key to the store.
pub(crate) fn forged_write(request: RequestId) -> Bytes {
    let txn = Txn {
        success: vec![Op::put(format!("/sim/{FORGED}"), FORGED)],
        ..Txn::default()
    };
    let command = Command::App {
        request,
        fence: None,
        payload: StoreCommand::Txn(txn)
            .encode()
            .expect("the command is below the size limit"),
    };
    command.encode().expect("the command is below the size limit")
}

/// Returns a log entry that contains [`forged_write`].
pub(crate) fn forged_entry(id: LogId) -> Entry {
    let request = RequestId {
        origin: MemberId([0xf0; 32]),
        boot: 1,
        seq: id.1,
    };
    (id, 1, forged_write(request))
}
