//! Requests of `odradek cluster backup` and `restore`.

use odradek_proto::admin::{ExportMetadataRequest, ExportedTopic, RestoreTopicsRequest};

use super::Client;
use super::admin::Admin;

impl Client {
    /// All topics, as of one metadata offset.
    pub async fn export_topics(&mut self) -> Result<Vec<ExportedTopic>, tonic::Status> {
        let ask = |mut client: Admin| async move {
            let mut parts = client.export_metadata(ExportMetadataRequest::default()).await?.into_inner();
            let mut topics = Vec::new();
            while let Some(part) = parts.message().await? {
                topics.extend(part.topics);
            }
            Ok(topics)
        };
        self.ask_controller(usize::MAX, ask).await
    }

    /// Creates a topic with its id, or adds its missing partitions.
    pub async fn restore_topic(&mut self, topic: &ExportedTopic) -> Result<(), tonic::Status> {
        let request = || RestoreTopicsRequest { topics: vec![topic.clone()], ..Default::default() };
        let ask = |mut client: Admin| async move { client.restore_topics(request()).await };
        self.ask_controller(usize::MAX, ask).await.map(drop)
    }
}
