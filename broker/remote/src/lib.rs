//! The objects of tiered storage (KIP-405): their formats, and the keys of `odradek_common::remote::keys`.
//!
//! A partition's [`RemoteHead`](odradek_common::remote::RemoteHead) in the metadata refers to a [`Manifest`]. The
//! manifest lists the segments, the older ones through [`ManifestPage`]s. A segment's object contains its record
//! batches, a producer snapshot and a [`SegmentFooter`]. `docs/FORMATS.md` shows the formats.
//!
//! Tools access a store without a broker through a [`StoreClient`]. It verifies a partition's objects, prepares a
//! backup for its restore ([`RestoreSurvey`]), and carries out a [`TakeOver`]. If a manifest is lost, a
//! [`SegmentChoice`] selects the segments of a new one from the remaining objects.
//!
//! **Invariant:** objects are immutable. A commit writes new ones and replaces the head, and objects that no head
//! refers to any more are deleted later.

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
