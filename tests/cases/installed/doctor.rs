//! `odradek doctor`, on machines and configs with known faults.
