//! The metrics of cluster links.

dohle_base::service_metrics! {
    after TRANSACTION_MARKERS, position 60;
    LINK_LAG: Gauge "dohle_link_lag" ["link", "topic", "partition"] "Records that a mirror partition led by this broker has yet to copy from the source cluster";
    LINK_FAILING: Gauge "dohle_link_failing" ["link"] "1 while the cluster link is failing on this broker";
}
