//! The objects of tiered storage (KIP-405): their formats, and the keys of `odradek_common::remote::keys`.
//!
//! A partition's [`RemoteHead`](odradek_common::remote::RemoteHead) in the metadata names a [`Manifest`]. The manifest lists the
//! segments, the older ones through [`ManifestPage`]s. A segment's object has its record batches, a producer snapshot and a
//! [`SegmentFooter`]. `docs/decisions/0033-tiered-storage.md` draws the formats.
//!
//! Tools reach a store without a broker through a [`StoreClient`]. It checks a partition's objects, makes the [`RestoreSurvey`] of a
//! backup, and carries out a [`TakeOver`]. Where a manifest is lost, a [`SegmentChoice`] makes a new one of the objects that are left.
//!
//! **Invariant:** objects never change. A commit writes new ones and replaces the head, and what no head can reach any more is
//! deleted later.

#![deny(clippy::unwrap_used, clippy::indexing_slicing)]

mod check;
mod client;
mod footer;
mod frame;
mod inventory;
mod manifest;
mod rebuild;
mod restored;
mod survey;
mod take_over;
#[cfg(test)]
mod tests;

pub use check::{ObjectFault, PartitionCheck};
pub use client::{StoreClaim, StoreClient, within};
pub use footer::SegmentFooter;
pub use frame::{FRAME_BYTES, FormatError, framed_bytes};
pub use inventory::{HERITAGE_GENERATION, PartitionObjects, SegmentList, is_heritage};
pub use manifest::{Manifest, ManifestPage, PageEntry, SegmentEntry};
pub use odradek_common::remote::keys::*;
pub use rebuild::SegmentChoice;
pub use restored::RestoredOffsets;
pub use survey::{GroupRewind, InterruptedProducer, PartitionLoss, RestoreSurvey};
pub use take_over::{AbandonedRecords, HeirFacts, TakeOver};
