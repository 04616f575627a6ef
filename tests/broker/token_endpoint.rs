//! The command line logs in with a token that it fetches over HTTPS.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use dohle_testkit::certificates::Identity;
use rustls::{ServerConnection, StreamOwned};

use crate::TestNode;

pub(crate) const UNSECURED: &str = "org.apache.kafka.common.security.oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";
const FORM: &str = "grant_type=client_credentials";

/// Starts a provider of unsigned tokens. Returns its port and its certificate.
fn start_provider() -> (u16, String) {
    let identity = Identity::self_signed("provider", "localhost");
    let config = Arc::new(identity.server_config());
    let parts = [r#"{"alg":"none"}"#, r#"{"sub":"app","exp":4000000000}"#];
    let [header, claims] = parts.map(|part| URL_SAFE_NO_PAD.encode(part));
    let body = format!(r#"{{"access_token":"{header}.{claims}."}}"#);
    let respond = move |stream| -> std::io::Result<()> {
        let session = ServerConnection::new(Arc::clone(&config)).unwrap();
        let mut stream = BufReader::new(StreamOwned::new(session, stream));
        while stream.read_line(&mut String::new())? > 2 {}
        stream.read_exact(&mut [0; FORM.len()])?;
        write!(stream.get_mut(), "HTTP/1.0 200 OK\r\n\r\n{body}")
    };
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let _ = respond(stream.unwrap());
        }
    });
    (port, identity.certificate.pem())
}

#[test]
fn a_command_trusts_the_system_cas_and_bypasses_proxies_for_localhost() {
    let broker = TestNode::start(&[
        ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "OAUTHBEARER"),
        ("sasl.server.callback.handler.class", UNSECURED),
    ]);
    let (port, certificate) = start_provider();
    let silent_proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = format!("http://{}", silent_proxy.local_addr().unwrap());
    let dir = tempfile::tempdir().unwrap();
    let (file, bundle) = (dir.path().join("c.properties"), dir.path().join("ca.pem"));
    let properties = format!(
        "bootstrap.servers={}\nsecurity.protocol=SASL_PLAINTEXT\n\
         sasl.oauthbearer.token.endpoint.url=https://localhost:{port}/token\n\
         sasl.jaas.config=a.OAuthBearerLoginModule required clientId=app clientSecret=hush extension_cluster=one;\n",
        broker.0.bootstrap_servers()
    );
    std::fs::write(&file, properties).unwrap();
    let (_, other_certificate) = start_provider();
    for (trusted, succeeds) in [(certificate, true), (other_certificate, false)] {
        std::fs::write(&bundle, trusted).unwrap();
        let output = Command::new(env!("CARGO_BIN_EXE_dohle"))
            .args(["topics", "list", "--command-config"])
            .arg(&file)
            .env("SSL_CERT_FILE", &bundle)
            .envs(["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"].map(|name| (name, &proxy)))
            .output()
            .unwrap();
        let error = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.success(), succeeds, "{error}");
        assert_eq!(error.contains("server certificate rejected"), !succeeds);
        assert!(!error.contains("hush"), "{error}");
    }
}
