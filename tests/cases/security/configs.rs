//! Configs of security: files of Apache Kafka, providers, refusals and secrets.
