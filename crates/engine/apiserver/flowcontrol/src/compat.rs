//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `DemandStats`")]
pub type Adjusted = crate::DemandStats;

#[deprecated(since = "0.2.0", note = "renamed to `Classification`")]
pub type Classified = crate::Classification;

#[deprecated(since = "0.2.0", note = "renamed to `RequestDigest`")]
pub type Digest<'a> = crate::RequestDigest<'a>;

#[deprecated(since = "0.2.0", note = "renamed to `DroppedRequestsTracker`")]
pub type Dropped = crate::DroppedRequestsTracker;

#[deprecated(since = "0.2.0", note = "renamed to `HistogramSnapshot`")]
pub type Ratio = crate::HistogramSnapshot;

#[deprecated(since = "0.2.0", note = "renamed to `ListOptions`")]
pub type Selection<'a> = crate::ListOptions<'a>;

#[deprecated(since = "0.2.0", note = "renamed to `StartOutcome`")]
pub type Started = crate::StartOutcome;

#[deprecated(since = "0.2.0", note = "renamed to `TimingHistogram`")]
pub type Timed = crate::TimingHistogram;

#[deprecated(since = "0.2.0", note = "renamed to `TimingKind`")]
pub type TimedKind = crate::TimingKind;
