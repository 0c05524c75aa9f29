//! Diagnosis of running nodes: reports, signals and log files.
