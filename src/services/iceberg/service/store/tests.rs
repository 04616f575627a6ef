use super::*;
use crate::options::tests::config;
use dohle_http_client::testing::serve;

/// Refuses every permit while its name is empty.
pub(crate) struct FakeOwner(pub(crate) Mutex<&'static str>);

pub(crate) fn owner() -> Arc<FakeOwner> {
    Arc::new(FakeOwner(Mutex::new("original")))
}

impl Owner for FakeOwner {
    fn confirm(&self) -> BoxFuture<'_, Result<String>> {
        Box::pin(async move {
            let name = *self.0.lock();
            match name {
                "" => Err(TableError::new(ErrorKind::NotOwner, "fenced")),
                name => Ok(name.to_owned()),
            }
        })
    }
}

/// Dummy keys and a loopback endpoint.
pub(crate) fn s3_options(port: u16) -> String {
    format!("*endpoint=http://127.0.0.1:{port} *access.key.id=BROKERKEY *secret.access.key=dummy")
        .replace('*', "remote.log.storage.")
}

fn store(root: &str, options: &str, owner: Arc<FakeOwner>) -> TableStore {
    let buckets = Buckets::new(&config(options)).unwrap();
    let source = Box::new(buckets.open(root, Overrides::default()).unwrap());
    TableStore {
        location: format!("{root}/t"),
        source,
        owner,
    }
}

#[tokio::test]
async fn changes_need_a_permit_and_stay_below_the_location() {
    let (dir, owner) = (tempfile::tempdir().unwrap(), owner());
    let root = format!("{}/a b", dir.path().display());
    let store = store(&root, "", Arc::clone(&owner));
    let file = format!("{root}/t/f");
    store
        .put(&format!("file://{file}"), "data".into())
        .await
        .unwrap();
    let listed = store.list(&format!("file:{root}/t/"), "", 5).await;
    assert_eq!(listed.unwrap(), [format!("file:{file}")]);
    let plain = dir.path().join("plain");
    std::fs::write(&plain, "").unwrap();
    assert_eq!(
        std::fs::metadata(&file).unwrap().permissions(),
        plain.metadata().unwrap().permissions()
    );
    for path in [format!("{root}/t2/f"), format!("{root}/t/../f")] {
        assert!(store.put(&path, Bytes::new()).await.is_err());
        assert!(store.delete(vec![path]).await.is_err());
    }
    *owner.0.lock() = "";
    assert!(store.put(&file, Bytes::new()).await.is_err());
    assert!(store.delete(vec![file.clone()]).await.is_err());
    assert_eq!(store.get_range(&file, 1..3).await.unwrap(), "at");
}

#[tokio::test]
async fn a_listing_skips_subdirectories_and_errors_name_the_warehouse() {
    let page = |key: &str| {
        format!(
            "200 OK\r\n\r\n<ListBucketResult><Contents><Key>{key}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents></ListBucketResult>"
        )
    };
    let missing = "404 X\r\n\r\n<Error><Code>NoSuchBucket</Code></Error>";
    let (port, _requests) = serve(None, false, &[&page("t/a/f"), &page("t/b"), missing]);
    let store = store("s3a://b", &s3_options(port), owner());
    assert_eq!(
        store.list("s3a://b/t/", "", 1).await.unwrap(),
        ["s3a://b/t/b"]
    );
    let error = store.get("s3://b/t/b").await.unwrap_err();
    assert!(error.message.contains(WAREHOUSE_URL), "{error}");
}
