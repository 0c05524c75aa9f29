//! Lost disks, lost machines and wrong clocks.
