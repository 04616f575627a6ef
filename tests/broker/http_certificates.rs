//! A client certificate is a login on the HTTP port.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use rcgen::{CertificateParams, DnType, KeyPair};
use tempfile::TempDir;

use crate::TestNode;
use crate::http_rights::{AUTHORIZER, LOGINS, bob};

const REQUIRED: &str = "listener.name.http.ssl.client.auth=required";
const REGISTER: &str = "POST /subjects/s/versions";
const PAUSE: &str = "PUT /balance?paused=true";

struct Setup {
    broker: TestNode,
    keys: TempDir,
}

/// The trust store has `admin`, `guest` and `unmapped`, but not `http`, which is the HTTP port's own certificate.
fn start(options: &[&str]) -> Setup {
    let keys = tempfile::tempdir().unwrap();
    let mut trusted = String::new();
    for name in ["admin", "guest", "unmapped", "http"] {
        let key = KeyPair::generate().unwrap();
        let mut parameters = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
        parameters.distinguished_name.push(DnType::CommonName, name);
        let certificate = parameters.self_signed(&key).unwrap().pem();
        std::fs::write(keys.path().join(name), key.serialize_pem() + &certificate).unwrap();
        if name != "http" {
            trusted += &certificate;
        }
    }
    let dir = keys.path().display();
    let common = [
        "http.listen=127.0.0.1:0",
        "http.tls=true",
        "http.metrics.login.required=true",
        "connection.failed.authentication.delay.ms=0",
        "ssl.principal.mapping.rules=RULE:^CN=(admin|guest|http)$/$1/",
        "super.users=User:admin;User:http",
        AUTHORIZER,
        &format!("ssl.truststore.certificates={trusted}"),
        &format!("ssl.keystore.location={dir}/admin"),
        &format!("listener.name.http.ssl.keystore.location={dir}/http"),
    ];
    let options: Vec<_> = common
        .iter()
        .chain(options)
        .map(|pair| pair.split_once('=').unwrap())
        .collect();
    Setup {
        broker: TestNode::start(&options),
        keys,
    }
}

impl Setup {
    fn status(&self, user: &str, request: &str, headers: &str) -> u16 {
        let store = format!(
            "ssl.keystore.location={}",
            self.keys.path().join(user).display()
        );
        let config = dohle_base::config::load(None, &[store]).unwrap();
        let stream = TcpStream::connect(self.broker.http.unwrap()).unwrap();
        let mut stream = dohle::net::https::dial_to_read(&config, stream).unwrap();
        let body = if request == REGISTER {
            r#"{"schema":"\"int\""}"#
        } else {
            ""
        };
        let request = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\n{headers}Content-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        let mut line = [0; "HTTP/1.1 200".len()];
        stream.read_exact(&mut line).unwrap();
        str::from_utf8(&line[9..]).unwrap().parse().unwrap()
    }
}

#[test]
fn the_acls_of_the_certificates_user_apply_on_every_route() {
    let setup = start(&[
        "listeners=SSL://127.0.0.1:0",
        "ssl.client.auth=required",
        REQUIRED,
    ]);
    for (request, for_guest) in [
        (REGISTER, 403),
        (PAUSE, 403),
        ("GET /metrics", 403),
        ("GET /console/topics", 200),
    ] {
        let found = ["admin", "guest", "unmapped", "http", "nobody"]
            .map(|user| setup.status(user, request, ""));
        assert_eq!(found, [200, for_guest, 401, 401, 401], "{request}");
        assert_eq!(
            setup.status("admin", request, "Authorization: Bearer wrong\r\n"),
            401,
            "{request}"
        );
    }
    for request in [REGISTER, PAUSE] {
        assert_eq!(
            setup.status("admin", request, "Origin: https://other.example\r\n"),
            403,
            "{request}"
        );
    }
}

#[test]
fn a_required_certificate_stays_a_second_factor_if_clients_use_sasl() {
    for (options, expected) in [
        (&[REQUIRED][..], 401),
        (
            &[
                REQUIRED,
                "listener.name.http.ssl.principal.mapping.rules=RULE:^CN=(.*)$/$1/",
            ],
            200,
        ),
        (&["listener.name.http.ssl.client.auth=requested"], 200),
    ] {
        let setup = start(&[&LOGINS[..], options].concat());
        assert_eq!(setup.status("admin", PAUSE, ""), expected, "{options:?}");
        assert_eq!(setup.status("admin", PAUSE, &bob()), 403, "{options:?}");
    }
}
