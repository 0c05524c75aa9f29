//! The container image, and its entry point with the variables of Kafka's image.
