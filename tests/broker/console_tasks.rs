//! Everyday tasks in the console: searching, copying, writing with a schema, reading the lists, and working behind a proxy.

use serde_json::json;

use crate::console_actions::{await_state, commit, open, request, start_node};
use crate::console_records::{get, list, start, write};
use crate::http_names::create;
use dohle_client::log_position::before_now;

#[tokio::test(flavor = "multi_thread")]
async fn old_timestamps_do_not_hide_a_partition() {
    let broker = start().await;
    let now = before_now(0);
    let line = |partition: i64, age: i64| {
        format!(
            "{}\n",
            json!({"value": "v", "partition": partition, "timestamp": now - age})
        )
    };
    let recent: String = (0..200).map(|n| line(n % 2, 200 - n)).collect();
    write(
        &broker,
        &(recent + &line(0, 86_400_000) + &line(2, 86_400_000)),
    )
    .await;
    let newest = list(&broker, "").await;
    assert_eq!(
        newest
            .iter()
            .filter(|record| record["partition"] == 0)
            .count(),
        25
    );
    assert!(
        get(&broker, "/console/topics/t")
            .await
            .contains("?partition=2\">2</a>")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn escaped_json_is_searched_and_shown_as_text() {
    let broker = start().await;
    let value = r#"{"name": "J\u00fcrgen", "sum": "\u003d1+1", "tag": "\u003cimg src=x>"}"#;
    write(&broker, &json!({"value": value}).to_string()).await;
    for (query, count) in [
        ("value=J%C3%BCrgen", 1),
        ("filter=value+contains+'J%C3%BCrgen'", 1),
        ("value=J%C3%9CRGEN", 0),
        ("value=J%C3%9CRGEN&case=ignore", 1),
    ] {
        assert_eq!(list(&broker, query).await.len(), count, "{query}");
    }
    let page = get(
        &broker,
        "/console/topics/t?value=J%C3%9CRGEN&columns=value.tag",
    )
    .await;
    assert!(
        page.contains(">&lt;img src=x&gt;</code>") && !page.contains("<img src=x"),
        "{page}"
    );
    let csv = get(
        &broker,
        "/topics/t/messages.csv?all=true&columns=value.name,value.sum",
    )
    .await;
    assert!(csv.contains(",\"Jürgen\",\"'=1+1\"\r\n"), "{csv}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_write_form_uses_the_subject_of_the_topic() {
    let broker = start().await;
    assert_eq!(
        request(
            &broker,
            "POST /subjects/t-value/versions",
            "",
            r#"{"schema":"\"long\""}"#
        )
        .await
        .0,
        200
    );
    for (body, status) in [
        ("value=7", 303),
        ("value=seven", 400),
        ("value=seven&as=text", 303),
    ] {
        assert_eq!(
            request(
                &broker,
                "POST /console/topics/t/produce",
                "",
                &format!("key=k&{body}")
            )
            .await
            .0,
            status,
            "{body}"
        );
    }
    let records = list(&broker, "from=start").await;
    assert_eq!(
        (&records[0]["value_decoded"], &records[1]["value"]),
        (&json!(7), &json!("seven"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_copies_the_previewed_records_unchanged() {
    let broker = start().await;
    let line =
        r#"{"key":"a","value":null,"partition":2,"headers":[{"name":"h","value_base64":"/w=="}]}"#;
    write(
        &broker,
        &format!(
            "{line}\n{}",
            json!({"key": "b", "value": "v", "partition": 2})
        ),
    )
    .await;
    let (post, body) = open(
        &broker,
        "copy-records?name=t&target=t&key=a&partitioning=keep&timestamps=keep&preview=true",
        "",
        "",
    )
    .await;
    write(&broker, line).await;
    assert_eq!(request(&broker, &post, "", &body).await.0, 303);
    let mut records = list(&broker, "from=start").await;
    records[0]["offset"] = json!(3);
    assert_eq!(records[3..], records[..1]);

    let (empty, confirmed) = open(&broker, "empty-topic?name=t", "", "confirm=t").await;
    assert_eq!(request(&broker, &empty, "", &confirmed).await.0, 303);
    assert_eq!(request(&broker, &post, "", &body).await.0, 409);
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_count_sort_and_hide_and_positions_are_checked() {
    let broker = start_node(&[]);
    create(&broker, &["t"]).await;
    write(&broker, &"{\"value\":\"v\"}\n".repeat(3)).await;
    commit(&broker, "ahead", 3).await;
    commit(&broker, "behind", 0).await;
    await_state(&broker, "/groups?sort=lag", "[{\"group\":\"behind\"").await;
    await_state(&broker, "/topics?find=T", "\"records\":3").await;
    assert!(get(&broker, "/topics").await.contains("__consumer"));
    assert!(
        !get(&broker, "/topics?internal=hide")
            .await
            .contains("__consumer")
    );
    for (query, expected) in [
        ("to=offset&value=%2B1", "invalid offset"),
        ("to=offset&value=1798289499000", "past the end"),
        ("to=time&value=2999-01-01", "in the future"),
        (
            "to=time&value=2020-01-01+9:00&zone=UTC-5",
            "2020-01-01 09:00:00 -05:00",
        ),
    ] {
        let page = get(
            &broker,
            &format!("/console/actions/reset-offsets?name=ahead&preview=true&{query}"),
        )
        .await;
        assert!(page.contains(expected), "{page}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_works_under_its_external_url_only() {
    let broker = start_node(&[("http.external.url", "https://tools.example/kafka")]);
    let (host, origin) = (
        "Host: tools.example\r\n",
        "Origin: https://tools.example\r\n",
    );
    for (base, topic) in [("", "stripped"), ("/kafka", "kept")] {
        let (get, post) = (
            format!("GET {base}/console/topics"),
            format!("POST {base}/console/actions/create-topic"),
        );
        let (status, page) = request(&broker, &get, host, "").await;
        assert!(
            status == 200 && page.contains("\"/kafka/console") && !page.contains("\"/console"),
            "{page}"
        );
        let (_, response) = request(&broker, &post, origin, &format!("name={topic}")).await;
        assert!(
            response.contains(&format!("location: /kafka/console/topics/{topic}")),
            "{response}"
        );
        assert_eq!(
            request(&broker, &get, "Host: other.example\r\n", "")
                .await
                .0,
            403
        );
        assert_eq!(
            request(
                &broker,
                &post,
                "Origin: https://other.example\r\n",
                "name=x"
            )
            .await
            .0,
            403
        );
    }
}
