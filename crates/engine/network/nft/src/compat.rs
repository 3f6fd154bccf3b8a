//! Deprecated aliases of renamed public items.

#[deprecated(since = "0.2.0", note = "renamed to `CompareOp`")]
pub type Is = crate::CompareOp;
#[deprecated(since = "0.2.0", note = "renamed to `ChainType`")]
pub type Kind = crate::ChainType;
#[deprecated(since = "0.2.0", note = "renamed to `Extent`")]
pub type Reach = crate::Extent;
#[deprecated(since = "0.2.0", note = "renamed to `RejectWith`")]
pub type Refusal = crate::RejectWith;
#[deprecated(since = "0.2.0", note = "renamed to `ConntrackKey`")]
pub type Tracked = crate::ConntrackKey;
#[deprecated(since = "0.2.0", note = "renamed to `FlowTuple`")]
pub type Way = crate::FlowTuple;
#[deprecated(since = "0.2.0", note = "renamed to `DynsetOp`")]
pub type Write = crate::DynsetOp;
#[deprecated(since = "0.2.0", note = "renamed to `DynamicSet`")]
pub type Written = crate::DynamicSet;
