//! A registry on a log in memory, driven by HTTP's words.

mod memory;
mod migration;
mod model;
mod records;
mod routes;
mod validation;

use std::collections::BTreeMap;

use odradek_common::Offset;
use odradek_common::security::{Operation, Resource};
use odradek_common::time::Timestamp;
use odradek_records::{Batches, DECOMPRESSED_BYTES_MAX, Record, RecordBatchBuilder};
use serde_json::{Value, json};

use crate::{
    Decision, DecisionContext, ParsingMemory, RegistryError, RegistryRequest, RegistryState, RequestSetting,
    TopicCondition,
};

#[derive(Clone, Default)]
struct TestRegistry {
    log: Vec<Record>,
    end: Offset,
    state: RegistryState,
    topic: TopicCondition,
    origin: &'static str,
    losses: Vec<String>,
    random: u64,
    /// The topics on which the caller has no permission.
    hidden: Vec<&'static str>,
    setting: RequestSetting,
}

impl TestRegistry {
    /// `line` is a method and a target.
    fn try_call(&mut self, line: &str, body: &Value) -> Result<String, RegistryError> {
        let (method, target) = line.split_once(' ').expect("a method");
        let mut request = RegistryRequest::parse(method, target, body.to_string().into())?;
        request.setting = self.setting.clone();
        self.commit(|state, context| state.decide(&request, context)).map(|it| request.response_for_client(it))
    }

    fn commit(
        &mut self,
        decide: impl FnOnce(&RegistryState, DecisionContext<'_>) -> Result<Decision, RegistryError>,
    ) -> Result<String, RegistryError> {
        let allows =
            |_: Operation, resource: Resource<'_>| !self.hidden.iter().any(|topic| resource == Resource::Topic(topic));
        let context = DecisionContext {
            allows: &allows,
            topic: self.topic,
            origin: self.origin,
            losses: &self.losses,
            random: self.random,
            memory: &ParsingMemory::new(usize::MAX),
        };
        let decision = decide(&self.state, context)?;
        for (batch, _) in decision.batches(Timestamp(1), 4 << 20)? {
            for batch in Batches::new(batch) {
                let records = batch.expect("a batch").records(DECOMPRESSED_BYTES_MAX).expect("records");
                records.for_each(|record| self.append(record.expect("a record")));
            }
        }
        self.index();
        Ok(decision.response)
    }

    /// The response, or the code of the error.
    fn call(&mut self, line: &str, body: &Value) -> Value {
        match self.try_call(line, body) {
            Ok(text) => serde_json::from_str(&text).unwrap_or(Value::String(text)),
            Err(error) => error.problem.code().into(),
        }
    }

    fn ask(&mut self, line: &str) -> Value {
        self.call(line, &Value::Null)
    }

    /// The id, or the code of the error.
    fn register(&mut self, subject: &str, body: &Value) -> i64 {
        let response = self.call(&format!("POST /subjects/{subject}/versions"), body);
        response.get("id").unwrap_or(&response).as_i64().expect("a number")
    }

    /// Appends a record as another registry does.
    fn write(&mut self, key: &str, value: Option<&str>) {
        let bytes = |text: &str| text.to_owned().into();
        self.append(Record {
            offset: Offset::ZERO,
            timestamp: Timestamp(1),
            sequence: -1,
            key: Some(bytes(key)),
            value: value.map(bytes),
            headers: Vec::new(),
        });
    }

    fn append(&mut self, record: Record) {
        let record = Record { offset: self.end, ..record };
        self.end = self.end.plus(1);
        assert!(!self.state.replay(&batch_of(&record), self.end).has_gap);
        self.log.push(record);
    }

    /// Keeps the last record of each key, and no tombstone.
    fn compact(&mut self) {
        let last = BTreeMap::from_iter(self.log.iter().map(|record| (record.key.clone(), record.offset)));
        self.log.retain(|record| record.value.is_some() && last[&record.key] == record.offset);
    }

    fn reload(&mut self) {
        self.state = RegistryState::default();
        self.state.replay(&Vec::from_iter(self.log.iter().flat_map(batch_of)), self.end);
        self.index();
    }

    fn index(&mut self) {
        while self.state.has_unindexed() {
            self.state.index_some(&ParsingMemory::new(usize::MAX));
        }
    }
}

fn batch_of(record: &Record) -> Vec<u8> {
    let mut batch = RecordBatchBuilder::new().base_offset(record.offset);
    let headers = Vec::from_iter(record.headers.iter().map(|header| (&*header.key, header.value.as_deref())));
    batch.append_with_headers(record.timestamp, record.key.as_deref(), record.value.as_deref(), &headers);
    batch.build().expect("a batch").to_vec()
}

/// An Avro record with fields of the type `int`. A name that ends in `?` has a default.
fn order_text(fields: &[&str]) -> String {
    let field = |name: &&str| match name.strip_suffix('?') {
        Some(name) => format!(r#"{{"name":"{name}","type":"int","default":0}}"#),
        None => format!(r#"{{"name":"{name}","type":"int"}}"#),
    };
    let fields = Vec::from_iter(fields.iter().map(field)).join(",");
    format!(r#"{{"type":"record","name":"Order","namespace":"shop","fields":[{fields}]}}"#)
}

fn order(fields: &[&str]) -> Value {
    json!({ "schema": order_text(fields) })
}
