//! Connections, retries and errors, against mocks of S3.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use odradek_common::remote::StoreErrorKind::{Archived, Denied, Misconfigured, NotFound, Throttled, Unavailable};
use odradek_common::remote::{StoreEncryption, StoreSettings};
use odradek_stores::{StoreSurroundings, open_in};
use rustls::ServerConfig;
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::mock::{MockServer, head};
use crate::{keys, list, open, read, s3_at, settings, wait_until};

fn settings_of(server: &MockServer) -> StoreSettings {
    settings(s3_at("bucket", "prefix"), Some(&server.url), Some(keys(("id", "hidden"))))
}

#[tokio::test]
async fn responses_have_their_kind_and_at_most_two_retries() {
    for (status, code, kind, attempts) in [
        (404, "NoSuchKey", NotFound, 1),
        (401, "", Denied, 1),
        (403, "AccessDenied", Denied, 1),
        (403, "InvalidObjectState", Archived, 1),
        (400, "ExpiredToken", Denied, 1),
        (429, "", Throttled, 3),
        (503, "SlowDown", Throttled, 3),
        (503, "ServiceUnavailable", Unavailable, 3),
        (500, "InternalError", Unavailable, 3),
        (301, "PermanentRedirect", Misconfigured, 1),
        (400, "AuthorizationHeaderMalformed", Misconfigured, 1),
    ] {
        let server =
            MockServer::start(move |_| (status, format!("<Error><Code>{code}</Code><Token>hidden</Token></Error>")));
        let store = open(&settings_of(&server));
        let error = read(&*store, "a", None).await.unwrap_err();
        assert_eq!((error.kind, server.requests().len()), (kind, attempts), "{status} {code}: {error}");
        assert!(error.message.len() < 150 && !format!("{error} {store:?}").contains("hidden"), "{error}");
    }
}

#[tokio::test]
async fn a_deletion_reports_a_denied_key_and_a_missing_bucket() {
    let denied =
        "<DeleteResult><Error><Key>prefix/a</Key><Code>AccessDenied</Code><Message>No</Message></Error></DeleteResult>";
    for (status, body, kind) in [(200, denied, Denied), (404, "<Error><Code>NoSuchBucket</Code></Error>", NotFound)] {
        let server = MockServer::start(move |_| (status, body.to_owned()));
        let error = open(&settings_of(&server)).delete(vec!["a".to_owned()]).await.unwrap_err();
        assert_eq!(error.kind, kind, "{error}");
    }
}

#[tokio::test]
async fn connections_are_used_again() {
    let server = MockServer::start(|_| (200, "content".to_owned()));
    let store = open(&settings_of(&server));
    for _ in 0..20 {
        assert_eq!(read(&*store, "a", None).await.unwrap(), b"content");
    }
    assert!(server.connections_opened() < 10, "{}", server.connections_opened());
}

#[test]
fn a_dropped_request_closes_its_connection_and_needs_no_runtime() {
    let server = MockServer::start_raw(None, |_, _| Ok(()));
    let store = open(&settings_of(&server));
    let request = store.get("a", None);
    wait_until("the request has arrived", || server.requests().len() == 1);
    drop(request);
    wait_until("the connection is closed", || server.connections_closed() == 1);
}

#[tokio::test]
async fn a_body_that_breaks_off_is_an_error() {
    let server = MockServer::start_raw(None, |_, out| {
        out.write_all(format!("{}half", head(200, 8)).as_bytes())?;
        Err(std::io::ErrorKind::BrokenPipe.into())
    });
    assert_eq!(read(&*open(&settings_of(&server)), "a", None).await.unwrap_err().kind, Unavailable);
}

#[tokio::test]
async fn a_download_waits_for_its_reader() {
    const MEBIBYTES: usize = 1024;
    let sent = Arc::new(AtomicUsize::new(0));
    let counter = sent.clone();
    let server = MockServer::start_raw(None, move |_, out| {
        out.write_all(head(200, MEBIBYTES << 20).as_bytes())?;
        let piece = vec![0; 1 << 20];
        (0..MEBIBYTES).try_for_each(|_| out.write_all(&piece).map(|()| _ = counter.fetch_add(1, Ordering::SeqCst)))
    });
    let mut download = open(&settings_of(&server)).get("a", None).await.unwrap();
    let mut received = 0;
    while received < 4 << 20 {
        received += download.next().await.unwrap().unwrap().len();
    }
    // Only time shows that nothing more happens. The sockets' buffers take some of the bytes.
    std::thread::sleep(std::time::Duration::from_millis(300));
    assert!(sent.load(Ordering::SeqCst) < 48, "{sent:?} MiB were sent");
    drop(download);
    wait_until("the connection is closed", || server.connections_closed() == 1);
}

#[tokio::test]
async fn an_upload_with_a_failed_part_is_aborted_and_not_completed() {
    let server = MockServer::start(|request| match request.split(' ').next() {
        Some("POST") => {
            (200, "<InitiateMultipartUploadResult><UploadId>7</UploadId></InitiateMultipartUploadResult>".into())
        }
        Some("PUT") => (403, String::new()),
        _ => (204, String::new()),
    });
    let mut upload = open(&settings_of(&server)).begin_upload("a").await.unwrap();
    assert_eq!(upload.put_part(Bytes::from_static(b"x")).await.unwrap_err().kind, Denied);
    assert_eq!(upload.complete().await.unwrap_err().message, "cannot complete a: a part has not been written");
    wait_until("the abort has arrived", || server.requests().len() == 3);
    assert!(server.requests()[2].starts_with("DELETE /bucket/prefix/a?uploadId=7 "), "{:?}", server.requests());
}

#[tokio::test]
async fn encryption_and_region_are_requested() {
    for (encryption, header) in [
        (StoreEncryption::Managed, "x-amz-server-side-encryption: AES256"),
        (StoreEncryption::Kms(None), "x-amz-server-side-encryption: aws:kms"),
        (StoreEncryption::Kms(Some("ours".to_owned())), "x-amz-server-side-encryption-aws-kms-key-id: ours"),
    ] {
        let server = MockServer::start(|_| (200, String::new()));
        let settings = StoreSettings { encryption, region: Some("north-1".to_owned()), ..settings_of(&server) };
        open(&settings).put("a", Bytes::new()).await.unwrap();
        let request = &server.requests()[0];
        assert!(request.contains(header) && request.contains("/north-1/s3/aws4_request"), "{request}");
    }
}

#[tokio::test]
async fn a_private_authority_is_trusted_only_when_it_is_named() {
    let identity = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(identity.signing_key.serialize_der());
    let tls = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![identity.cert.der().clone()], key.into())
        .unwrap();
    let server =
        MockServer::start_raw(Some(Arc::new(tls)), |_, out| out.write_all(format!("{}ok", head(200, 2)).as_bytes()));
    let error = read(&*open(&settings_of(&server)), "a", None).await.unwrap_err();
    assert!(error.kind == Misconfigured && error.message.contains("authority.file"), "{error:?}");

    let file = tempfile::NamedTempFile::new().unwrap();
    let settings = StoreSettings { authority_file: Some(file.path().to_owned()), ..settings_of(&server) };
    assert_eq!(open_in(&settings, StoreSurroundings::LOOPBACK).unwrap_err().kind, Misconfigured);
    std::fs::write(file.path(), identity.cert.pem()).unwrap();
    assert_eq!(read(&*open(&settings), "a", None).await.unwrap(), b"ok");
}

#[tokio::test]
async fn a_bucket_with_object_lock_gets_checksums() {
    let server = MockServer::start(|request| {
        if request.starts_with("POST") {
            let begun = "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>";
            (200, begun.to_owned())
        } else if request.contains("x-amz-checksum-sha256: ") {
            (200, String::new())
        } else {
            let refusal =
                "<Error><Code>InvalidRequest</Code><Message>Content-MD5 or a checksum is required</Message></Error>";
            (400, refusal.to_owned())
        }
    });
    let store = open(&settings_of(&server));
    for _ in 0..2 {
        store.put("a", Bytes::from_static(b"1")).await.unwrap();
    }
    assert_eq!(server.requests().len(), 3);
    // The first write of a process may be a part.
    let store = open(&settings_of(&server));
    for is_taken in [false, true] {
        let mut upload = store.begin_upload("b").await.unwrap();
        assert_eq!(upload.put_part(Bytes::from_static(b"1")).await.is_ok(), is_taken);
    }
}

#[tokio::test]
async fn a_server_without_bulk_deletion_gets_one_request_for_each_key() {
    for (status, code) in [(400, "MissingArgument"), (501, "NotImplemented"), (405, "MethodNotAllowed")] {
        let server = MockServer::start(move |request| {
            if request.starts_with("DELETE") {
                (200, String::new())
            } else {
                (status, format!("<Error><Code>{code}</Code></Error>"))
            }
        });
        let store = open(&settings_of(&server));
        store.delete(vec!["a".to_owned(), "b".to_owned()]).await.unwrap();
        let count = server.requests().len();
        store.delete(vec!["c".to_owned()]).await.unwrap();
        let requests = server.requests();
        assert_eq!(requests.iter().filter(|request| request.starts_with("DELETE")).count(), 3, "{code}");
        assert_eq!(requests.len(), count + 1, "{code}");
    }
}

#[tokio::test]
async fn a_listing_passes_the_keys_that_no_broker_writes() {
    let entries = ["prefix/d/a", "prefix/d//b", "prefix/d/../c", "prefix/d/&#x1;", "prefix/d/z"].map(|key| {
        format!("<Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>")
    });
    let server =
        MockServer::start(move |_| (200, format!("<ListBucketResult>{}</ListBucketResult>", entries.concat())));
    let listed = list(&*open(&settings_of(&server)), "d/").await.unwrap();
    assert_eq!(listed, [("d/a".to_owned(), 1), ("d/z".to_owned(), 1)]);
}
