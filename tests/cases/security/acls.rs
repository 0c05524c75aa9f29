//! Permissions of each API, beside Apache Kafka.
