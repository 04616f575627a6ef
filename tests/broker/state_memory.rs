//! Transactional ids and schemas that fill a small memory budget. The broker is a separate process, because a process has one budget.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use dohle_base::error::ErrorCode;
use dohle_client::{Client, ClientOptions, To, servers};
use dohle_protocol::messages::{
    FindCoordinatorRequest, InitProducerIdRequest, StrBytes, TransactionalId,
};
use serde_json::json;

const BINARY: &str = env!("CARGO_BIN_EXE_dohle");

struct SmallBroker {
    process: Child,
    kafka: SocketAddr,
    http: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Drop for SmallBroker {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

impl SmallBroker {
    fn start() -> Self {
        // No other test binds this address, so the ports stay free until the broker has started.
        let [kafka, http] = [(); 2]
            .map(|()| TcpListener::bind("127.0.0.77:0").unwrap())
            .map(|listener| listener.local_addr().unwrap());
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(BINARY);
        for option in [
            &format!("listeners=PLAINTEXT://{kafka}"),
            &format!("http.listen={http}"),
            "log.dirs=data",
            "memory.budget.bytes=16777216",
            "log.durable.acks=false",
            "transaction.state.log.num.partitions=1",
        ] {
            command.args(["--set", option]);
        }
        let process = command
            .current_dir(dir.path())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let mut broker = Self {
            process,
            kafka,
            http,
            _dir: dir,
        };
        while TcpStream::connect(http).is_err()
            || !broker.http("GET /health/ready", "").contains(" 200 ")
        {
            assert!(broker.process.try_wait().unwrap().is_none());
            std::thread::sleep(Duration::from_millis(50));
        }
        broker
    }

    fn http(&self, request: &str, body: &str) -> String {
        let (mut stream, mut response) = (TcpStream::connect(self.http).unwrap(), String::new());
        let length = body.len();
        write!(stream, "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n\r\n{body}").unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    fn assert_finding(&self, text: &str) {
        let run = |arguments: &[&str]| {
            let output = Command::new(BINARY)
                .args(arguments)
                .args(["-b", &self.kafka.to_string()])
                .output();
            String::from_utf8(output.unwrap().stdout).unwrap()
        };
        for output in [
            run(&["explain"]),
            run(&["explain", "memory"]),
            self.http("GET /console/memory", ""),
        ] {
            assert!(output.contains(text), "{output}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn full_state_rejects_only_new_entries_and_is_explained() {
    let broker = SmallBroker::start();
    fill_registry(&broker);
    fill_coordinator(&broker).await;
}

fn fill_registry(broker: &SmallBroker) {
    let register = |subject: usize, schema: &serde_json::Value| {
        let body = json!({"schemaType": "JSON", "schema": schema.to_string()});
        broker.http(
            &format!("POST /subjects/s{subject}/versions"),
            &body.to_string(),
        )
    };
    let complex = json!({"anyOf": vec![json!({"type": "null"}); 30_000]});
    assert!(register(0, &complex).contains("half of memory.budget.bytes"));
    let large = json!({"title": "x".repeat(450_000)});
    assert_eq!(
        (0..20).find(|subject| register(*subject, &large).contains("The registry is full")),
        Some(10)
    );
    assert!(register(0, &large).contains(" 200 "));
    broker.assert_finding("rejects new schemas");
    broker.http("DELETE /subjects/s0", "");
    broker.http("DELETE /subjects/s0?permanent=true", "");
    assert!(register(10, &large).contains(" 200 "));
}

async fn fill_coordinator(broker: &SmallBroker) {
    let options = ClientOptions {
        bootstrap: servers(&broker.kafka.to_string()).unwrap(),
        ..ClientOptions::default()
    };
    let client = Client::new(options, None);
    let init = async |number: usize| {
        let id = TransactionalId(StrBytes::from_string(format!("{number:030000}")));
        let request = InitProducerIdRequest::default()
            .with_transactional_id(Some(id))
            .with_transaction_timeout_ms(1_000);
        client.call(To::Any, &request).await.unwrap().error_code
    };
    let create_topic = FindCoordinatorRequest::default()
        .with_key_type(1)
        .with_key("id".into());
    let loaded = async {
        while init(0).await != 0 {
            client.call(To::Any, &create_topic).await.unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), loaded)
        .await
        .unwrap();
    let mut count = 1;
    while count < 300 && init(count).await == 0 {
        count += 1;
    }
    assert!((200..220).contains(&count), "{count}");
    assert_eq!(init(count).await, ErrorCode::CoordinatorNotAvailable.code());
    assert_eq!(init(0).await, 0);
    broker.assert_finding("rejects new groups and transactional ids");
}
