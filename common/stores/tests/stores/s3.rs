//! `s3://` against SeaweedFS.

use bytes::Bytes;
use odradek_common::remote::StoreErrorKind::{Denied, NotFound};
use odradek_stores::{ProbeStep, probe};

use crate::seaweed::{BUCKET, READER, SeaweedServer, WRITER};
use crate::{contract, install, keys, list, open, read, s3_at, settings};

/// One test, because the start of the server takes seconds.
#[tokio::test]
async fn a_real_server_keeps_the_contract_and_its_refusals_are_named() {
    let Some(repository) = install("seaweedfs") else { return };
    let server = SeaweedServer::start(&repository).unwrap();
    let store = |bucket, prefix, key| open(&settings(s3_at(bucket, prefix), Some(&server.endpoint), Some(keys(key))));
    let whole = store(BUCKET, "", WRITER);
    whole.put("our/prefix2/neighbour", Bytes::from_static(b"theirs")).await.unwrap();
    contract::check(&*store(BUCKET, "our/prefix", WRITER)).await;
    assert_eq!(list(&*whole, "").await, Ok(vec![("our/prefix2/neighbour".to_owned(), 6)]));

    let failures = async |bucket, key| {
        let failures = probe(&*store(bucket, "our/prefix", key)).await;
        assert!(!format!("{failures:?}").contains(key.1), "{failures:?}");
        failures.into_iter().map(|failure| (failure.step, failure.error.kind)).collect::<Vec<_>>()
    };
    let writes = [ProbeStep::Put, ProbeStep::Multipart, ProbeStep::Delete];
    assert_eq!(failures(BUCKET, READER).await, writes.map(|step| (step, Denied)));
    assert_eq!(failures(BUCKET, (WRITER.0, "wrong-secret")).await, ProbeStep::ALL.map(|step| (step, Denied)));
    assert_eq!(failures(BUCKET, ("nobody", "wrong-secret")).await, ProbeStep::ALL.map(|step| (step, Denied)));

    let missing = store("missing", "", WRITER);
    for error in [read(&*missing, "a", None).await.unwrap_err(), list(&*missing, "a/").await.unwrap_err()] {
        assert_eq!(error.kind, NotFound, "{error}");
        assert!(error.message.ends_with("the bucket does not exist (404 NoSuchBucket)"), "{error}");
    }
    assert!(missing.put("a", Bytes::new()).await.is_err());
}
