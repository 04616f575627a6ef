//! The metrics of traffic between zones.

dohle_base::service_metrics! {
    after TRANSACTION_MARKERS, position 40;
    ZONE_BYTES: Counter "dohle_zone_bytes_total" ["purpose", "from", "to"] "Record bytes by purpose (produce, replicate, consume or rebalance) and zone, on brokers with a rack. A zone that is no broker's rack is reported as unknown";
    ZONE_BUCKET_REQUESTS: Counter "dohle_zone_bucket_requests_total" ["operation"] "Store requests of the bucket transport: put, get, delete or list";
    ZONE_BUCKET_BYTES: Counter "dohle_zone_bucket_bytes_total" ["operation"] "Bytes in the put and get requests of the bucket transport";
    ZONE_FALLBACK_BYTES: Counter "dohle_zone_fallback_bytes_total" ["reason"] "Produced bytes that were replicated directly despite replication.transport=bucket, by reason: quiet, store, memory, timeout or mixed";
    ZONE_UNRESOLVED_POINTERS: Counter "dohle_zone_unresolved_pointers_total" [] "Times that this broker received a pointer to a batch that was not in its cache, so that the batch was sent again directly";
}
