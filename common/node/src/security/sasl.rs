//! SASL over Kafka's protocol, for servers and clients.
