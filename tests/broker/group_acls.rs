//! ACLs for `Group:NAME` apply on every path that accepts an OAuth token.

use dohle_security::acl::Permission;
use serde_json::json;

use crate::http_rights::ask;
use crate::single_sign_on::{MockProvider, add_acl, cookie_header, topics_over_kafka};

const CLAIM: &str = "sasl.oauthbearer.groups.claim.name=realm.roles";

#[tokio::test(flavor = "multi_thread")]
async fn groups_apply_to_kafka_http_and_console_sessions() {
    let provider = MockProvider::start().await;
    let broker = provider
        .start_broker(&[CLAIM, "super.users=Group:admin"])
        .await;
    add_acl(&broker, "Group:dev", "*", Permission::Allow).await;
    add_acl(&broker, "Group:intern", "payroll", Permission::Deny).await;
    // One connection re-authenticates with each token.
    let mut client = broker.connect();
    for (roles, expected) in [
        (json!(["dev"]), [true, true]),
        (json!("dev,intern"), [true, false]),
        (json!([]), [false, false]),
        (json!(["admin", "intern"]), [true, true]),
    ] {
        let claims = json!({"realm": {"roles": roles}});
        let token = provider.token(&claims);
        let over_kafka = topics_over_kafka(&mut client, &token).unwrap();
        let bearer = format!("Authorization: Bearer {token}\r\n");
        let (_, over_http) = ask(&broker, "GET /topics", &bearer, "").await;
        let callback = provider.authorize(&broker, "/console", claims).await;
        let session = cookie_header(&callback.send(&broker).await.1);
        let (_, in_console) = ask(&broker, "GET /console/topics", &session, "").await;
        for response in [over_kafka, over_http, in_console] {
            let visible = ["orders", "payroll"].map(|topic| response.contains(topic));
            assert_eq!(visible, expected, "{roles}: {response}");
        }
        let (status, response) =
            ask(&broker, "GET /subjects/payroll-value/versions", &bearer, "").await;
        assert_eq!(status == 403, !expected[1], "{roles}: {response}");
    }

    let malformed = provider.token(&json!({"realm": {"roles": [1]}}));
    let bearer = format!("Authorization: Bearer {malformed}\r\n");
    assert_eq!(ask(&broker, "GET /topics", &bearer, "").await.0, 401);
    assert_eq!(topics_over_kafka(&mut client, &malformed), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delegation_token_cannot_shed_a_users_groups() {
    const DELEGATION_TOKEN_AUTHORIZATION_FAILED: i16 = 65;
    let provider = MockProvider::start().await;
    let options = [
        CLAIM,
        "super.users=Group:admin",
        "allow.everyone.if.no.acl.found=true",
        "delegation.token.secret.key=key",
    ];
    let broker = provider.start_broker(&options).await;
    for (roles, expected) in [
        ("intern", DELEGATION_TOKEN_AUTHORIZATION_FAILED),
        ("admin", 0),
        ("", 0),
    ] {
        let mut client = broker.connect();
        let token = provider.token(&json!({"realm": {"roles": roles}}));
        topics_over_kafka(&mut client, &token).unwrap();
        // CreateDelegationToken v1, with no renewers and the default lifetime.
        assert_eq!(
            client.error_code(38, 1, &[0; 12]),
            Some(expected),
            "{roles}"
        );
    }

    let mut client = broker.connect();
    let token = provider.token(&json!({"realm": {"roles": "intern"}}));
    topics_over_kafka(&mut client, &token).unwrap();
    // CreateDelegationToken v3 for `User:other`. The first byte ends the flexible header.
    let body = [b"\0\x05User\x06other\x01".as_slice(), &[0; 9]].concat();
    let response = client.try_raw(38, 3, &body).unwrap();
    let denied = DELEGATION_TOKEN_AUTHORIZATION_FAILED.to_be_bytes();
    assert_eq!(response[1..3], denied);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_deny_ends_oauth_logins_on_a_broker_without_a_groups_claim() {
    let provider = MockProvider::start().await;
    let broker = provider.start_broker(&["super.users=User:root"]).await;
    add_acl(&broker, "User:alice", "*", Permission::Allow).await;
    add_acl(&broker, "Group:dev", "*", Permission::Allow).await;
    let token = provider.token(&json!({}));
    let bearer = format!("Authorization: Bearer {token}\r\n");
    let callback = provider.authorize(&broker, "/console", json!({})).await;
    let session = cookie_header(&callback.send(&broker).await.1);
    let mut connected = broker.connect();
    topics_over_kafka(&mut connected, &token).unwrap();
    for is_admitted in [true, false] {
        assert_eq!(connected.is_served(), is_admitted);
        let over_kafka = topics_over_kafka(&mut broker.connect(), &token).unwrap_or_default();
        let (_, over_http) = ask(&broker, "GET /topics", &bearer, "").await;
        let (_, in_console) = ask(&broker, "GET /console/topics", &session, "").await;
        for response in [over_kafka, over_http, in_console] {
            assert_eq!(response.contains("payroll"), is_admitted, "{response}");
        }
        add_acl(&broker, "Group:intern", "payroll", Permission::Deny).await;
    }
    let super_user = provider.token(&json!({"sub": "root"}));
    topics_over_kafka(&mut broker.connect(), &super_user).unwrap();
}
