//! What callers may expect of every store.

use bytes::Bytes;
use futures::future::try_join_all;
use odradek_common::remote::{PART_BYTES, RemoteStore, StoreErrorKind};

use crate::{list, read};

/// Needs an empty store, and leaves it empty.
pub async fn check(store: &dyn RemoteStore) {
    assert_eq!(list(store, "").await, Ok(vec![]));
    objects_and_ranges(store).await;
    uploads(store).await;
    listings(store).await;
    bad_keys(store).await;
    assert_eq!(odradek_stores::probe(store).await, []);
    assert_eq!(list(store, "").await, Ok(vec![]));
}

async fn objects_and_ranges(store: &dyn RemoteStore) {
    let key = "a b/ü+%20=&?#.log";
    store.put(key, Bytes::from_static(b"0123456789")).await.unwrap();
    store.put("empty", Bytes::new()).await.unwrap();
    for (range, expected) in
        [(None, "0123456789"), (Some(2..5), "234"), (Some(7..99), "789"), (Some(10..11), ""), (Some(50..60), "")]
    {
        assert_eq!(read(store, key, range.clone()).await, Ok(expected.into()), "{range:?}");
    }
    assert_eq!(read(store, "empty", None).await, Ok(vec![]));
    assert_eq!(read(store, key, Some(3..3)).await.unwrap_err().kind, StoreErrorKind::Misconfigured);
    assert_eq!(list(store, "").await, Ok(vec![(key.to_owned(), 10), ("empty".to_owned(), 0)]));
    store.delete(vec!["never/written".to_owned(), key.to_owned(), "empty".to_owned()]).await.unwrap();
    store.delete(Vec::new()).await.unwrap();
    assert_eq!(read(store, key, None).await.unwrap_err().kind, StoreErrorKind::NotFound);
}

async fn uploads(store: &dyn RemoteStore) {
    let pattern: Vec<u8> = (0..251).collect();
    let content = Bytes::from(pattern.repeat(PART_BYTES / 251 + 100));
    let mut upload = store.begin_upload("big/object").await.unwrap();
    let first = upload.put_part(content.slice(..PART_BYTES));
    upload.put_part(content.slice(PART_BYTES..)).await.unwrap();
    first.await.unwrap();
    assert_eq!(list(store, "").await, Ok(vec![]));
    upload.complete().await.unwrap();
    assert!(read(store, "big/object", None).await.unwrap() == content);
    let seam = PART_BYTES as u64 - 3..PART_BYTES as u64 + 3;
    assert_eq!(read(store, "big/object", Some(seam)).await.unwrap(), content[PART_BYTES - 3..PART_BYTES + 3]);
    store.delete(vec!["big/object".to_owned()]).await.unwrap();

    let mut dropped = store.begin_upload("big/dropped").await.unwrap();
    dropped.put_part(content.slice(..100)).await.unwrap();
    drop(dropped);
    assert_eq!(read(store, "big/dropped", None).await.unwrap_err().kind, StoreErrorKind::NotFound);
}

async fn listings(store: &dyn RemoteStore) {
    let mut inside: Vec<String> = (0..1001).map(|number| format!("a/b/{number:04}")).collect();
    inside.push("a/b/deep/er".to_owned());
    let all = [inside.clone(), vec!["a/bc/beside".to_owned(), "a/b.log".to_owned()]].concat();
    for keys in all.chunks(16) {
        try_join_all(keys.iter().map(|key| store.put(key, Bytes::from_static(b"x")))).await.unwrap();
    }
    let expected: Vec<_> = inside.into_iter().map(|key| (key, 1)).collect();
    assert_eq!(list(store, "a/b/").await.as_ref(), Ok(&expected));
    assert_eq!(list(store, "a/b").await.as_ref(), Ok(&expected));
    assert_eq!(list(store, "a/absent/").await, Ok(vec![]));
    store.delete(all).await.unwrap();
}

async fn bad_keys(store: &dyn RemoteStore) {
    for key in ["../beside", "a/../../beside", "/top", "a//b", "./a", "a\nb", ".staging-1"] {
        let errors = [
            store.put(key, Bytes::new()).await.err(),
            store.begin_upload(key).await.err(),
            store.get(key, None).await.err(),
            store.list(&format!("{key}/")).next().await.err(),
            store.delete(vec![key.to_owned()]).await.err(),
        ];
        assert_eq!(errors.map(|error| error.map(|it| it.kind)), [Some(StoreErrorKind::Misconfigured); 5], "{key:?}");
    }
}
