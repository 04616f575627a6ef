use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;

use dohle_base::config::Origin;
use parking_lot::Mutex;

use super::*;

mod unusual_stores;

fn open(url: &str, options: &[(&str, &str)]) -> Result<Bucket, BucketError> {
    let mut config = BrokerConfig::default();
    for (name, value) in options {
        config
            .set_static(&format!("remote.log.storage.{name}"), value, Origin::File)
            .unwrap();
    }
    Bucket::open_with("remote.log.storage.url", url, &config, &|_| None)
}

fn folder(root: &std::path::Path) -> Bucket {
    open(&format!("file://{}", root.display()), &[]).unwrap()
}

type Response = (u16, String, Vec<u8>);

/// An HTTP server on loopback that records the head of each request.
struct Mock {
    url: String,
    requests: Arc<Mutex<Vec<String>>>,
}

impl Mock {
    /// `respond` gets the request line, and returns the status and the body.
    fn start(respond: fn(&str) -> (u16, &'static str)) -> Self {
        Self::serving(move |head, _| {
            let (status, body) = respond(head.lines().next().unwrap());
            (status, String::new(), body.into())
        })
    }

    /// `respond` gets the head and the body of a request, and returns the status, additional header lines and the body.
    fn serving(mut respond: impl FnMut(&str, Vec<u8>) -> Response + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::new(Mutex::new(Vec::new()));
        let recorded = Arc::clone(&requests);
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let mut stream = BufReader::new(stream.unwrap());
                let mut head = String::new();
                while stream.read_line(&mut head).unwrap() > 2 {}
                let length = head
                    .lines()
                    .find_map(|line| line.strip_prefix("content-length: "));
                let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
                stream.read_exact(&mut body).unwrap();
                let (status, headers, body) = respond(&head, body);
                recorded.lock().push(head);
                let length = body.len();
                let response = format!(
                    "HTTP/1.1 {status} X\r\netag: \"1\"\r\nconnection: close\r\ncontent-length: {length}\r\n{headers}\r\n"
                );
                stream
                    .get_mut()
                    .write_all(&[response.as_bytes(), &body].concat())
                    .unwrap();
            }
        });
        Self { url, requests }
    }

    fn bucket(&self) -> Bucket {
        let options = [
            ("endpoint", self.url.as_str()),
            ("access.key.id", "dummy"),
            ("secret.access.key", "dummy-secret"),
        ];
        open("s3://bucket/prefix/", &options).unwrap()
    }
}

#[tokio::test]
async fn a_folder_stores_lists_and_deletes_objects() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = folder(&dir.path().join("new"));
    bucket.check().await.unwrap();
    bucket.put("a/b/c", Bytes::from("hello")).await.unwrap();
    assert_eq!(bucket.get_range("a/b/c", 1..3).await.unwrap(), "el");
    assert_eq!(
        bucket.get_range("a/b/c", 1..6).await.unwrap_err().kind(),
        ErrorKind::Truncated
    );
    assert_eq!(
        bucket.get("a/x").await.unwrap_err().kind(),
        ErrorKind::NotFound
    );
    assert_eq!(bucket.list("a/").await.unwrap().directories, ["a/b/"]);
    bucket
        .delete(vec!["a/b/c".into(), "x/y".into()])
        .await
        .unwrap();
    assert_eq!(bucket.list("").await.unwrap(), Listing::default());
    for key in ["../x", "a//b", "a/../../x", ""] {
        assert_eq!(
            bucket.get(key).await.unwrap_err().kind(),
            ErrorKind::Misconfigured
        );
    }
}

#[tokio::test]
async fn deleting_the_marker_aborts_an_upload_to_a_folder() {
    let dir = tempfile::tempdir().unwrap();
    let bucket = folder(dir.path());
    let mut upload = bucket.start_upload("a/b").await.unwrap();
    upload.write(Bytes::from("part")).await.unwrap();
    assert!(bucket.start_upload("a/b").await.is_err());
    assert_eq!(
        bucket.list("a/").await.unwrap().objects[0].key,
        "a/b.upload"
    );
    bucket.delete(vec!["a/b.upload".into()]).await.unwrap();
    assert_eq!(
        upload.complete().await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    assert_eq!(bucket.list("").await.unwrap(), Listing::default());
}

#[tokio::test]
async fn a_vanished_folder_is_unavailable() {
    let dir = tempfile::tempdir().unwrap();
    let (root, away) = (dir.path().join("root"), dir.path().join("away"));
    let bucket = folder(&root);
    bucket.put("a", Bytes::from("1")).await.unwrap();
    std::fs::rename(&root, &away).unwrap();
    for _ in ["missing", "empty mount point"] {
        let errors = [
            bucket.get("a").await.err(),
            bucket.list("").await.err(),
            bucket.put("b", Bytes::new()).await.err(),
        ];
        assert_eq!(
            errors.map(|error| error.unwrap().kind()),
            [ErrorKind::Unavailable; 3]
        );
        std::fs::create_dir_all(&root).unwrap();
    }
    std::fs::rename(&away, &root).unwrap();
    assert_eq!(bucket.get("a").await.unwrap(), "1");
}

#[test]
fn without_credentials_no_request_is_sent() {
    let mock = Mock::start(|_| (500, ""));
    let options = [
        ("endpoint", mock.url.as_str()),
        ("instance.metadata.endpoint", mock.url.as_str()),
    ];
    for url in ["s3://bucket", "az://bucket", "gs://bucket"] {
        let error = open(url, &options).unwrap_err().to_string();
        assert!(error.contains("instance.credentials.enable"), "{error}");
    }
    assert!(mock.requests.lock().is_empty());
}

#[test]
fn an_invalid_url_is_not_quoted() {
    for url in [
        "s3://key:hush@bucket/a",
        "az://bucket?sig=hush",
        "hush",
        "file://hush",
        "s3://bucket/../hush",
    ] {
        let error = open(url, &[]).unwrap_err().to_string();
        assert!(
            error.starts_with("remote.log.storage.url") && !error.contains("hush"),
            "{error}"
        );
    }
}

#[tokio::test]
async fn instance_credentials_are_used_on_request() {
    let mock = Mock::start(|line| match line.split(' ').nth(1).unwrap() {
        "/latest/api/token" => (200, "token"),
        "/latest/meta-data/iam/security-credentials/" => (200, "role"),
        "/latest/meta-data/iam/security-credentials/role" => (
            200,
            r#"{"AccessKeyId":"OFROLE","SecretAccessKey":"s","Token":"t","Expiration":"2099-01-01T00:00:00Z"}"#,
        ),
        _ => (200, ""),
    });
    let url = mock.url.as_str();
    let options = [
        ("endpoint", url),
        ("instance.metadata.endpoint", url),
        ("instance.credentials.enable", "true"),
    ];
    let bucket = open("s3://bucket/p", &options).unwrap();
    bucket.put("t-A_b/0", Bytes::from("x")).await.unwrap();
    let last = mock.requests.lock().pop().unwrap();
    assert!(
        last.starts_with("PUT /bucket/p/t-A_b/0 ") && last.contains("Credential=OFROLE/"),
        "{last}"
    );
}

#[tokio::test]
async fn only_temporary_errors_are_retried() {
    let mock = Mock::start(|line| match line.contains("busy") {
        true => (503, "<Error><Code>SlowDown</Code></Error>"),
        false => (404, "<Error><Code>NoSuchBucket</Code></Error>"),
    });
    let bucket = mock.bucket();
    assert_eq!(
        bucket.get("a").await.unwrap_err().kind(),
        ErrorKind::Misconfigured
    );
    assert_eq!(mock.requests.lock().len(), 1);
    assert_eq!(
        bucket.get("busy").await.unwrap_err().kind(),
        ErrorKind::Unavailable
    );
    assert!((2..=6).contains(&mock.requests.lock().len()));
    assert!(bucket.delete(vec!["a".into()]).await.is_err());
}

#[tokio::test]
async fn deleting_the_marker_aborts_a_multipart_upload() {
    let mock = Mock::start(|line| match line.split(' ').next().unwrap() {
        "GET" => (200, "the-id"),
        "DELETE" => (404, "<Error><Code>NoSuchUpload</Code></Error>"),
        _ => (
            200,
            "<DeleteResult><Deleted><Key>prefix/a.upload</Key></Deleted></DeleteResult>",
        ),
    });
    mock.bucket().delete(vec!["a.upload".into()]).await.unwrap();
    let requests = mock.requests.lock();
    assert!(
        requests[1].starts_with("DELETE /bucket/prefix/a?uploadId=the-id "),
        "{requests:?}"
    );
    assert_eq!(requests.len(), 3);
}
