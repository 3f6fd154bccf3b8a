//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `Violation`")]
pub type Broken = crate::Violation;
#[deprecated(since = "0.2.0", note = "renamed to `History`")]
pub type Facts<'a> = crate::history::History<'a>;
#[deprecated(since = "0.2.0", note = "renamed to `ByzantineRecord`")]
pub type Dishonesty = crate::record::ByzantineRecord;
#[deprecated(since = "0.2.0", note = "renamed to `FaultEvent`")]
pub type FaultNote = crate::record::FaultEvent;
#[deprecated(since = "0.2.0", note = "renamed to `FinalState`")]
pub type Final = crate::record::FinalState;
#[deprecated(since = "0.2.0", note = "renamed to `Leadership`")]
pub type Leading = crate::record::Leadership;
#[deprecated(since = "0.2.0", note = "renamed to `DurableLog`")]
pub type LogImage = crate::record::DurableLog;
#[deprecated(since = "0.2.0", note = "renamed to `ObservedView`")]
pub type Picture = crate::record::ObservedView;
#[deprecated(since = "0.2.0", note = "renamed to `PowerEvent`")]
pub type Power = crate::record::PowerEvent;
#[deprecated(since = "0.2.0", note = "renamed to `RaftObservation`")]
pub type RaftNote = crate::record::RaftObservation;
#[deprecated(since = "0.2.0", note = "renamed to `RejoinAttempt`")]
pub type Refusal = crate::record::RejoinAttempt;
#[deprecated(since = "0.2.0", note = "renamed to `WatchEvent`")]
pub type Seen = crate::record::WatchEvent;
#[deprecated(since = "0.2.0", note = "renamed to `WatchEventKind`")]
pub type SeenKind = crate::record::WatchEventKind;
#[deprecated(since = "0.2.0", note = "renamed to `Timestamp`")]
pub type Stamp = crate::record::Timestamp;

#[deprecated(since = "0.2.0", note = "renamed to `history`")]
pub mod facts {
    pub use crate::history::*;
}
