//! A client certificate is a login on the HTTP port if the operator has chosen that.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use dohle_testkit::certificates::Identity;
use dohle_testkit::{http, wait};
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
        let identity = Identity::self_signed(name, "localhost");
        identity.write(&keys.path().join(name));
        if name != "http" {
            trusted += &identity.certificate.pem();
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
    let broker = TestNode(crate::builder(&common, options).start().unwrap());
    Setup { broker, keys }
}

impl Setup {
    fn status(&self, user: &str, request: &str, headers: &str) -> u16 {
        let store = format!(
            "ssl.keystore.location={}",
            self.keys.path().join(user).display()
        );
        let config = dohle_base::config::load(None, &[store]).unwrap();
        let stream = TcpStream::connect(self.broker.http.unwrap()).unwrap();
        let mut stream = dohle_net::https::dial_to_read(&config, stream).unwrap();
        let body = if request == REGISTER {
            r#"{"schema":"\"int\""}"#
        } else {
            ""
        };
        let request = http::encode(request, headers, body);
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
        "listener.name.http.ssl.principal.mapping.rules=RULE:^CN=(admin|guest|http)$/$1/",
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
        for header in [
            "Authorization: Bearer wrong",
            "Authorization: Unknown",
            "X-Forwarded-For: 127.0.0.2",
            "Via: 1.1 proxy",
        ] {
            let status = setup.status("admin", request, &format!("{header}\r\n"));
            assert_eq!(status, 401, "{request}, {header}");
        }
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

#[test]
fn a_certificate_that_may_belong_to_a_proxy_is_no_login() {
    let mixed = [
        &LOGINS[..],
        &["listeners=SASL_PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0"],
    ]
    .concat();
    let proxied = vec![
        "listeners=SSL://127.0.0.1:0",
        "http.external.url=https://tools.example",
    ];
    for mut options in [mixed, proxied] {
        options.extend(["ssl.client.auth=required", REQUIRED]);
        assert_eq!(
            start(&options).status("admin", PAUSE, ""),
            401,
            "{options:?}"
        );
    }
}

#[test]
fn a_certificate_is_no_login_until_the_operator_names_its_user() {
    const PAGE: &str = "GET /console/topics";
    for (options, expected) in [
        (&["authorizer.class.name="][..], 401),
        (&["listener.name.http.ssl.client.auth=requested"], 401),
        (&["declared.acls=allow User:* read topic/t"], 401),
        (&["declared.acls=deny User:guest read topic/t"], 401),
        (&["declared.acls=allow User:guest read topic/t"], 200),
    ] {
        let common = [
            "listeners=SSL://127.0.0.1:0",
            "ssl.client.auth=required",
            "allow.everyone.if.no.acl.found=true",
            REQUIRED,
        ];
        let setup = start(&[&common, options].concat());
        wait::assert_within("the ACL exists", wait::SOON, &|| {
            let image = setup.broker.node.metadata();
            !options[0].starts_with("declared") || image.security().acls().iter().next().is_some()
        });
        assert_eq!(setup.status("admin", PAGE, ""), 200, "{options:?}");
        assert_eq!(setup.status("guest", PAGE, ""), expected, "{options:?}");
    }
}
