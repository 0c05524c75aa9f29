//! The APIs of ACLs, users, quotas and tokens, beside Apache Kafka.
