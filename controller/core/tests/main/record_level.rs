//! The guard of topic configs that earlier releases do not know.

use odradek_common::config::{topic_definition, topic_definitions};
use odradek_controller_core::NEW_TOPIC_CONFIGS;

#[test]
fn every_config_of_topics_is_known_to_the_first_release_or_guarded() {
    const OF_FIRST_RELEASE: usize = 34;
    assert!(NEW_TOPIC_CONFIGS.iter().all(|name| topic_definition(name).is_some()));
    assert_eq!(topic_definitions().len(), OF_FIRST_RELEASE + NEW_TOPIC_CONFIGS.len());
}
