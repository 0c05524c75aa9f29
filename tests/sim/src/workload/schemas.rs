//! Clients of the schema registry, at all brokers (rule 21). Writers register, and delete softly and for good. Readers ask for what
//! another broker has answered.
//!
//! A request without an answer may take effect at any later time. So no subject is used again after its deletion, and only versions
//! that nobody deletes must stay.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use odradek_node::http::{HttpClient, HttpRequest, HttpUrl};
use serde_json::{Value, json};

use super::{END_TIMEOUT, Job, JobContext, Workload};

/// The config that turns the registry on.
pub const LISTENER: &str = "odradek.registry.listener=:8081";
const PORT: u16 = 8081;
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";
const TIMEOUT: Duration = Duration::from_secs(5);
const WRITERS: usize = 2;
const PACE: Duration = Duration::from_millis(400);

/// A version whose registration was acknowledged.
#[derive(Clone, Debug)]
pub struct RegisteredVersion {
    subject: String,
    version: u64,
    id: u64,
    text: String,
}

impl RegisteredVersion {
    /// Whether the bytes of a log of `_schemas` have a record with its id.
    pub fn is_in(&self, log: &[u8]) -> bool {
        let Self { subject, version, id, .. } = self;
        String::from_utf8_lossy(log).contains(&format!(r#""subject":"{subject}","version":{version},"id":{id},"#))
    }
}

/// See the module. One value serves all sites and all lives of a cluster.
#[derive(Default)]
pub struct Schemas {
    /// The text of each id, by the first answer that named it.
    meanings: RefCell<BTreeMap<u64, String>>,
    /// The versions that nobody deletes, in the order of their answers.
    kept: RefCell<Vec<RegisteredVersion>>,
    subjects: Cell<u64>,
}

#[derive(Clone, Debug)]
pub enum RegistryCall {
    Get(String),
    Post(String, Value),
    Put(String, Value),
    Delete(String),
}

impl RegistryCall {
    pub fn registration(subject: &str, text: &str) -> Self {
        Self::Post(format!("/subjects/{subject}/versions"), json!({"schema": text}))
    }

    /// The status and the body. `None`: the broker gave no answer, or could not give one.
    pub async fn at(&self, context: &JobContext, host: &str) -> Option<(u16, Value)> {
        let url = |path: &str| format!("http://{host}:{PORT}{path}").parse::<HttpUrl>().expect("a URL");
        let request = match self {
            Self::Get(path) => HttpRequest::get(&url(path)),
            Self::Post(path, body) => HttpRequest::post(&url(path), CONTENT_TYPE, body.to_string()),
            Self::Put(path, body) => HttpRequest::put(&url(path), CONTENT_TYPE, body.to_string()),
            Self::Delete(path) => HttpRequest::delete(&url(path), CONTENT_TYPE, ""),
        };
        let response = HttpClient::new(&context.world).send(request.direct().time_limit(TIMEOUT)).await.ok()?;
        let body = serde_json::from_slice(&response.body).expect("the registry answers JSON");
        (response.status < 500).then_some((response.status, body))
    }

    /// Repeats the call at any broker until one answers. `None`: the run ended first.
    pub async fn anywhere(&self, context: &JobContext) -> Option<(u16, Value)> {
        while !context.history.stops() {
            if let Some(answer) = self.at(context, any_host(context)).await {
                return Some(answer);
            }
            context.pause().await;
        }
        None
    }
}

fn any_host(context: &JobContext) -> &str {
    &context.bootstrap[context.below(context.bootstrap.len() as u64) as usize].0
}

/// An Avro record in the form in which a registry stores it. Each version adds a field with a default. Two subjects in a row share
/// their first schema, and no other.
fn schema_text(subject: u64, version: u64) -> String {
    let default = |field| if field == 0 { 0 } else { subject };
    let field = |field| format!(r#"{{"name":"f{field}","type":"long","default":{}}}"#, default(field));
    let fields = Vec::from_iter((0..version).map(field)).join(",");
    format!(r#"{{"type":"record","name":"R{}","fields":[{fields}]}}"#, subject / 2)
}

impl Schemas {
    pub fn kept_count(&self) -> usize {
        self.kept.borrow().len()
    }

    /// A restore or a failover may lose all but the first `count` versions. Their ids keep their meanings.
    pub fn expect_only(&self, count: usize) {
        self.kept.borrow_mut().truncate(count);
    }

    fn note_meaning(&self, context: &JobContext, id: u64, text: &str) {
        context.history.count_checked(1);
        let mut meanings = self.meanings.borrow_mut();
        let known = meanings.entry(id).or_insert_with(|| text.to_owned());
        if known != text {
            context.history.broken(format!("rule 21: id {id} was {known}, and is now {text}"));
        }
    }

    /// Registers versions of a new subject, and asks some broker for each at once.
    async fn fill_subject(&self, context: &JobContext, versions: u64) -> Option<Vec<RegisteredVersion>> {
        let number = self.subjects.replace(self.subjects.get() + 1);
        let subject = format!("topic-{number}-value");
        let mut filled = Vec::new();
        for version in 1..=versions {
            let text = schema_text(number, version);
            let (status, body) = RegistryCall::registration(&subject, &text).anywhere(context).await?;
            let Some(id) = body["id"].as_u64() else {
                context.history.broken(format!("rule 21: version {version} of {subject} gets {status} {body}"));
                return None;
            };
            context.history.count_work("schema registered");
            self.note_meaning(context, id, &text);
            let registered = RegisteredVersion { subject: subject.clone(), version, id, text };
            self.check_any(context, any_host(context), &registered).await;
            filled.push(registered);
        }
        Some(filled)
    }

    /// Registers a new subject that stays.
    pub async fn add_subject(&self, context: &JobContext) -> Option<()> {
        let filled = self.fill_subject(context, 1 + context.below(2)).await?;
        self.kept.borrow_mut().extend(filled);
        Some(())
    }

    /// Registers a new subject, and deletes it. Returns its last version.
    pub async fn add_and_delete(&self, context: &JobContext, is_permanent: bool) -> Option<RegisteredVersion> {
        let last = self.fill_subject(context, 2).await?.pop()?;
        let path = format!("/subjects/{}", last.subject);
        let path = if context.below(2) == 0 { path } else { format!("{path}/versions/{}", last.version) };
        // A repeated deletion finds nothing to delete.
        let mut deletions = vec![path.clone()];
        deletions.extend(is_permanent.then(|| format!("{path}?permanent=true")));
        for deletion in deletions {
            let (status, body) = RegistryCall::Delete(deletion.clone()).anywhere(context).await?;
            if ![200, 404].contains(&status) {
                context.history.broken(format!("rule 21: DELETE {deletion} gets {status} {body}"));
            }
        }
        context.history.count_work(if is_permanent { "schema deleted for good" } else { "schema deleted softly" });
        if !is_permanent {
            self.check(context, any_host(context), &last, RegistryCall::Get(format!("/schemas/ids/{}", last.id))).await;
        }
        Some(last)
    }

    /// Asks for a version in one of the ways that serializers have. Returns whether the broker answered.
    async fn check_any(&self, context: &JobContext, host: &str, registered: &RegisteredVersion) -> bool {
        let RegisteredVersion { subject, version, id, text } = registered;
        let call = match context.below(4) {
            0 => RegistryCall::Get(format!("/schemas/ids/{id}")),
            1 => RegistryCall::Get(format!("/subjects/{subject}/versions/{version}")),
            2 => RegistryCall::Get(format!("/subjects/{subject}/versions/latest")),
            _ => RegistryCall::Post(format!("/subjects/{subject}"), json!({"schema": text})),
        };
        self.check(context, host, registered, call).await
    }

    async fn check(
        &self,
        context: &JobContext,
        host: &str,
        registered: &RegisteredVersion,
        call: RegistryCall,
    ) -> bool {
        let Some((status, body)) = call.at(context, host).await else { return false };
        let version = body["version"].as_u64().unwrap_or(registered.version);
        let id = body["id"].as_u64().unwrap_or(registered.id);
        match body["schema"].as_str() {
            Some(text) if version > registered.version || (version, id) == (registered.version, registered.id) => {
                self.note_meaning(context, id, text);
            }
            _ => context
                .history
                .broken(format!("rule 21: after {registered:?}, {host} answers {call:?} with {status} {body}")),
        }
        context.history.count_work("schema asked for");
        true
    }

    async fn write(self: Rc<Self>, context: JobContext, writer: usize) {
        let name = format!("writer {writer} of schemas");
        context.history.expects(&name);
        loop {
            let outcome = match context.below(4) {
                0 | 1 => self.add_subject(&context).await,
                fate => self.add_and_delete(&context, fate == 3).await.map(drop),
            };
            if outcome.is_none() {
                return;
            }
            context.history.progressed(&name);
            context.world.sleep(PACE).await;
        }
    }

    /// Asks one broker for the newest version or for any, and for any id that was ever given.
    async fn read(self: Rc<Self>, context: JobContext, host: String) {
        while !context.history.stops() {
            context.world.sleep(PACE).await;
            let count = self.kept_count() as u64;
            let Some(newest) = count.checked_sub(1) else { continue };
            let place = if context.below(2) == 0 { newest } else { context.below(count) };
            let registered = self.kept.borrow()[place as usize].clone();
            self.check_any(&context, &host, &registered).await;

            let ids = Vec::from_iter(self.meanings.borrow().keys().copied());
            let id = ids[context.below(ids.len() as u64) as usize];
            let answer = RegistryCall::Get(format!("/schemas/ids/{id}")).at(&context, &host).await;
            if let Some(text) = answer.as_ref().and_then(|(_, body)| body["schema"].as_str()) {
                self.note_meaning(&context, id, text);
            }
        }
    }

    /// Every broker has every version that is kept.
    pub async fn check_all(&self, context: &JobContext) {
        let limit = context.world.instant() + END_TIMEOUT;
        let kept = self.kept.borrow().clone();
        for (host, _) in &context.bootstrap {
            for registered in &kept {
                while !self.check_any(context, host, registered).await {
                    if context.world.instant() > limit {
                        return context.history.broken(format!("liveness: the registry of {host} does not answer"));
                    }
                    context.pause().await;
                }
            }
        }
    }
}

impl Workload for Schemas {
    fn jobs(self: Rc<Self>, context: &JobContext) -> Vec<Job> {
        let writers = (0..WRITERS).map(|writer| Box::pin(self.clone().write(context.clone(), writer)) as Job);
        let reader = |(host, _): &(String, u16)| Box::pin(self.clone().read(context.clone(), host.clone())) as Job;
        writers.chain(context.bootstrap.iter().map(reader)).collect()
    }

    fn verdict(self: Rc<Self>, context: JobContext) -> Job {
        Box::pin(async move { self.check_all(&context).await })
    }
}
