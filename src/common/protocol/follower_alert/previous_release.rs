//! Release 0.6 has no field for an alert. It sends `i64::MAX` less the alert's code instead of the follower's log start offset.

use super::FollowerAlert;
use crate::fetch::FetchPartition;
use dohle_base::types::Offset;

pub fn log_start_offset(alert: FollowerAlert) -> i64 {
    i64::MAX - alert as i64
}

pub(crate) fn read_alert(partition: &mut FetchPartition) {
    let code = i64::MAX.saturating_sub(partition.log_start_offset.0);
    if let Some(alert) = FollowerAlert::from_code(code) {
        (partition.alert, partition.log_start_offset) = (Some(alert), Offset(-1));
    }
}
