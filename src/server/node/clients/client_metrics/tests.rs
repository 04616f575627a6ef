use super::*;
use dohle_controller::records::Record;
use dohle_controller::testing::{cluster_of, commit};
use dohle_protocol::otlp::Point;
use dohle_protocol::otlp::testing::pushed;

fn subscribe(image: &mut MetadataImage, name: &str, set: &[(&str, &str)]) {
    let records = set
        .iter()
        .map(|(key, value)| Record::config(ConfigResourceType::ClientMetrics, name, *key, *value));
    commit(image, &records.collect::<Vec<_>>());
}

fn client(number: usize, client_id: &str) -> Client {
    Client {
        id: Uuid::from_u128(100 + number as u128),
        says: [("client_id", client_id.to_owned())].into(),
    }
}

fn push_of(wanted: &Wanted) -> Push {
    Push {
        subscription_id: wanted.subscription_id,
        is_last: false,
    }
}

fn values(names: &[String], wanted: &Wanted) -> Values {
    let points = names.iter().map(|name| Point {
        name,
        attributes: Vec::new(),
        value: 1.0,
        is_counter: false,
    });
    Values::read(&pushed(&points.collect::<Vec<_>>()), wanted).unwrap()
}

#[test]
fn a_client_pushes_what_the_subscriptions_that_match_it_want() {
    let (mut image, metrics) = (cluster_of(&[(1, None)]), ClientMetrics::default());
    subscribe(&mut image, "all", &[(METRICS, "a.")]);
    let some = [
        (METRICS, "b."),
        (INTERVAL_MS, "500"),
        (MATCH, "client_id=x|(?!xy)\\p{Lower}+"),
    ];
    subscribe(&mut image, "some", &some);
    subscribe(
        &mut image,
        "none",
        &[(METRICS, "*"), (MATCH, "client_id=(")],
    );
    for (number, (client_id, prefixes, interval_ms)) in [
        ("yy", &["a.", "b."][..], 500),
        ("xy", &["a."][..], DEFAULT_INTERVAL_MS),
    ]
    .into_iter()
    .enumerate()
    {
        let wanted = metrics
            .get_subscription(&image, &client(number, client_id), Tick(0))
            .unwrap();
        assert!(wanted.prefixes.iter().eq(prefixes), "{wanted:?}");
        assert_eq!(wanted.interval_ms, interval_ms);
        let names = ["a.1", "b.1", "c.1"].map(str::to_owned);
        assert_eq!(values(&names, &wanted).kept.len(), prefixes.len());
    }
}

#[test]
fn a_client_is_limited_to_its_interval_and_notified_of_changes() {
    let (mut image, metrics) = (cluster_of(&[(1, None)]), ClientMetrics::default());
    subscribe(&mut image, "s", &[(METRICS, "*"), (INTERVAL_MS, "1000")]);
    let one = client(1, "one");
    let push = push_of(&metrics.get_subscription(&image, &one, Tick(0)).unwrap());
    let admit = |image: &_, now| metrics.admit(image, &one, &push, Tick(now)).err();
    assert_eq!(admit(&image, 10), None);
    assert_eq!(
        admit(&image, 1_009),
        Some(ErrorCode::ThrottlingQuotaExceeded)
    );
    assert_eq!(admit(&image, 1_010), None);
    subscribe(&mut image, "s", &[(INTERVAL_MS, "2000")]);
    assert_eq!(admit(&image, 1_020), Some(ErrorCode::UnknownSubscriptionId));
    assert_eq!(
        metrics
            .get_subscription(&image, &one, Tick(1_020))
            .unwrap()
            .interval_ms,
        2_000
    );
}

#[test]
fn no_crowd_of_clients_is_kept_whole_and_the_silent_are_forgotten() {
    let (mut image, metrics) = (cluster_of(&[(1, None)]), ClientMetrics::default());
    subscribe(&mut image, "s", &[(METRICS, "*"), (INTERVAL_MS, "1000")]);
    let names: Vec<String> = (0..=MAX_VALUES_OF_A_CLIENT)
        .map(|n| n.to_string())
        .collect();
    let pushing = MAX_VALUES / MAX_VALUES_OF_A_CLIENT + 1;
    let sizes = || {
        let state = metrics.0.lock();
        assert_eq!(state.clients.len(), state.by_end.len());
        (state.clients.len(), state.values)
    };
    for number in 0..pushing {
        let one = client(number, "c");
        let wanted = metrics.get_subscription(&image, &one, Tick(0)).unwrap();
        metrics.keep(&one, values(&names, &wanted));
    }
    assert_eq!(sizes(), (pushing, MAX_VALUES));
    assert_eq!(
        metrics.0.lock().left_out,
        (pushing + MAX_VALUES_OF_A_CLIENT) as u64
    );
    // Another application keeps its values beside the leaked instances.
    let shop = client(1 << 20, "shop");
    let wanted = metrics.get_subscription(&image, &shop, Tick(0)).unwrap();
    metrics.keep(&shop, values(&names[..5], &wanted));
    for number in pushing..pushing + MAX_CLIENTS {
        metrics
            .get_subscription(&image, &client(number, "c"), Tick(1))
            .unwrap();
    }
    assert_eq!(sizes(), (MAX_CLIENTS, 5));
    metrics.collect(&mut Samples::default(), Tick(1).plus_ms(KEPT_MS));
    assert_eq!(sizes(), (0, 0));
}
