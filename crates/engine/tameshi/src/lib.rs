//! tameshi: evidence about a cluster that can be checked offline against its chain. It does no I/O.
//!
//! | module | purpose |
//! |---|---|
//! | `tree` | the BLAKE3 Merkle tree |
//! | `receipt` | the receipt of an admitted workload, and its proof |
//! | `retention` | the choice of the receipts to delete |
//! | `cosigning` | the C2SP tlog-witness protocol, and cosigned checkpoints |
//! | `export` | the exported file: a chain bundle with such evidence attached |
//! | `history` | the state of the chain at an earlier time |

pub mod cosigning;
mod export;
pub mod history;
mod receipt;
pub mod retention;
pub mod tree;

pub use export::{Attachments, Export};
pub use receipt::{GROUP, Inclusion, KINDS, PREFIX, Receipt, ReceiptProof, Verdict, Workload};
